"""``relevo cluster``: the directors that work at the same time, as one of them sees them.

::

    director             address          routes  share    new/s  file       table      heard
    lb1                  -                     2   33 %     1200  3f9a0c11   77ab01de   this one
    lb2                  192.0.2.2             2   33 %     1198  3f9a0c11   90c2217f!  0.4 s ago
    lb3                  192.0.2.3             2   33 %     1202  3f9a0c11   77ab01de   0.4 s ago

``file`` and ``table`` are digests of what each declares, and of what its data plane has. Nobody knows which director is right: a
digest gets its mark for being another one than most have.
"""

from __future__ import annotations

from collections import Counter

import click

from relevo.api import schema
from relevo.api.client import ask_daemon
from relevo.cli.colours import state_text
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo, json_of
from relevo.errors import ControlError
from relevo.non_utf8 import visible
from relevo.observe.explain import span
from relevo.observe.snapshot import DirectorPeerSnapshot

EXIT_DIFFERENT = 1
"""Exit status if the directors have not all the same virtual servers and the same table."""


@click.group()
def cluster() -> None:
    """Compare the directors of this cluster (`directors` of global_defs, or of the bgp block)."""


@cluster.command()
@click.option("-j", "--json", "as_json", is_flag=True, help="The directors as JSON.")
@run_dir_option
def status(as_json: bool, run_dir: str | None) -> None:
    """Show every director: what it announces, its share of new connections, and whether its table is that of the others.

    Exit 1 if the tables are not all the same.
    """
    snapshot = ask_daemon(run_dir, schema.Status())
    directors = snapshot.balancer.directors
    if not directors:
        raise ControlError("this node knows no other directors", hint="write `directors` and their addresses into global_defs")
    if as_json:
        echo(json_of(directors))
    else:
        for line in _lines(directors, snapshot.taken_at):
            echo(line, styled=True)
        for silent in snapshot.balancer.silent_directors:
            state = f"{state_text('SILENT')} for {span(snapshot.taken_at - silent.since_at)}"
            echo(f"{silent.name or '-':<20} {silent.address:<16} {state}", styled=True)
        if len({director.services for director in directors}) > 1:
            echo("! their files have other virtual servers, servers or weights: relevo pair compares them", err=True)
        elif len({director.table for director in directors}) > 1:
            echo("! they send clients to other servers: a check fails on one alone, or one alone has an order", err=True)
    if len({(director.services, director.table) for director in directors}) > 1:
        raise SystemExit(EXIT_DIFFERENT)


def _lines(directors: tuple[DirectorPeerSnapshot, ...], now: float) -> list[str]:
    total = sum(director.rate for director in directors)
    [(usual_file, _)] = Counter(director.services for director in directors).most_common(1)
    [(usual_table, _)] = Counter(director.table for director in directors).most_common(1)
    out = [f"{'director':<20} {'address':<16} {'routes':>6} {'share':>6} {'new/s':>8}  {'file':<10} {'table':<10} heard"]
    for director in directors:
        share = f"{100 * director.rate / total:.0f} %" if total else "-"
        numbers = f"{director.routes:>6} {share:>6} {director.rate:>8.0f}"
        file = _marked(director.services, different=director.services != usual_file)
        table = _marked(director.table, different=director.table != usual_table)
        heard = "this one" if not director.address else f"{span(now - director.heard_at)} ago"
        out.append(f"{director.name:<20} {director.address or '-':<16} {numbers}  {file} {table} {heard}")
        if standing := _standing(director):
            out.append(f"  {standing}")
    return out


def _standing(director: DirectorPeerSnapshot) -> str:
    """Return what a director says of itself: what it is master of, and its worst problem."""
    parts = [f"master of {visible(', '.join(director.masters))}"] if director.masters else []
    if director.problems:
        more = f" (and {director.problems - 1} more)" if director.problems > 1 else ""
        parts.append(f"{state_text(director.level.upper())} {visible(director.worst)}{more}")
    elif director.level:  # a director of a former release says neither
        parts.append("all is well")
    return "; ".join(parts)


def _marked(digest: str, *, different: bool) -> str:
    """Return a digest in a column of ten characters; one that others do not have stands out without colours too."""
    text = f"{digest}{'!' if different else ''}"
    return (state_text("DIFFERENT").replace("DIFFERENT", text) if different else text) + " " * (10 - len(text))
