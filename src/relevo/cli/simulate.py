"""``relevo simulate`` takes the cluster of some files through random troubles, and says what the worst of them cost."""

from __future__ import annotations

import math
import signal
import sys
import textwrap
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import zip_longest
from pathlib import PurePath
from typing import Final

import click

from relevo.cli.load_config import compiled_or_exit
from relevo.cli.options import PATH
from relevo.cli.output import echo, json_of
from relevo.config import STATUS_UNREADABLE, Severity
from relevo.daemon.config.configuration import blocking_problem
from relevo.errors import ConfigurationError, RelevoError
from relevo.model import Configuration
from relevo.sim.build_cluster import cluster_of
from relevo.sim.cluster import Cluster
from relevo.sim.events import WORDS
from relevo.sim.generator import HISTORY_S
from relevo.sim.outages import Masters
from relevo.sim.scenario import Moment
from relevo.sim.worst_case import SEVERAL, Cost, Survey, not_known

TIMELINE: Final = 12
"""Lines of a timeline that are shown; ``--seed`` shows all."""
WIDTH: Final = 100
"""Columns at which paragraphs are wrapped."""
_SPELLS: Final = {Masters.NONE: "without a master", Masters.TWO: "with two masters"}


@click.command()
@click.argument("files", metavar="FILE...", nargs=-1, required=True, type=PATH)
@click.option("--hours", type=click.IntRange(min=1), default=10_000, show_default=True, help="To simulate, in histories of ten.")
@click.option("--timeout", type=click.IntRange(1, 86_400), default=60, show_default=True, help="Seconds after which it ends.")
@click.option("--seed", type=click.IntRange(min=0), help="Repeat the history of this seed, and show all of it.")
@click.option("-j", "--json", "as_json", is_flag=True, help="As JSON.")
@click.option("-i", "--config-id", "ids", multiple=True, metavar="ID", help="For @ID lines: once for each node, in their order.")
def simulate(files: tuple[str, ...], hours: int, timeout: int, seed: int | None, as_json: bool, ids: tuple[str, ...]) -> None:
    """Simulate failures: how long a cluster has no master, or two.

    Each FILE is that of one node; one FILE with several --config-id is that of all. Relevo's own VRRP runs on a virtual clock
    through crashes, pauses, cuts and failing trackers. Nothing runs or changes on this machine, and it needs no privileges.

    Exit 1 when the cluster does not do what VRRP promises, 4 when the files cannot be read or are no cluster.
    """
    if len(ids) > len(files) > 1:
        raise click.UsageError("there are more ids than files")
    if len(files) == 1 and ids:
        files *= len(ids)
    try:
        cluster = cluster_of(_read(files, ids))
    except ConfigurationError as error:  # not left to the caller: status 1 says that the cluster is wrong
        echo(f"relevo: {error}" + (f"\n  hint: {error.hint}" if error.hint else ""), err=True)
        sys.exit(STATUS_UNREADABLE)
    seeds = range(math.ceil(hours * 3600 / HISTORY_S)) if seed is None else range(seed, seed + 1)
    survey = _survey(cluster, seeds, timeout, whole=seed is not None)
    if survey.timeline and not as_json:
        echo("\n".join((f"The history of seed {seed}:", *_timeline(survey.timeline, len(survey.timeline)), "")))
    echo(json_of(survey) if as_json else "\n".join(_report(survey, len(seeds))))
    sys.exit(1 if survey.violations else 0)


def _read(files: tuple[str, ...], ids: tuple[str, ...]) -> dict[str, Configuration]:
    """Return the configurations by the names of their nodes. The first files have the ``ids``."""
    nodes: list[tuple[str, str | None]] = list(zip_longest(files, ids))
    configurations = {}
    for name, (file, config_id) in zip(_names(nodes), nodes, strict=True):
        compiled = compiled_or_exit(file, config_id)
        for finding in compiled.findings.in_order():
            if finding.severity is Severity.ERROR:  # the daemon goes on without that part, and so does the simulation
                echo(f"{finding.place}: error: {finding.message}", err=True)
        if problem := blocking_problem(compiled, strict=False):
            raise ConfigurationError(problem, hint=f"relevo check {file} says more")
        configurations[name] = compiled.configuration
    return configurations


def _names(nodes: list[tuple[str, str | None]]) -> list[str]:
    """Return the shortest names that tell the nodes apart: lb1/keepalived.conf and lb2/keepalived.conf need their folders."""
    short = [config_id or PurePath(file).name for file, config_id in nodes]
    long = [config_id or file for file, config_id in nodes]
    for names in (short, long):
        if len(set(names)) == len(nodes):
            return names
    raise ConfigurationError("a node is named twice", hint="name the file of each node once, or give each its --config-id")


def _survey(cluster: Cluster, seeds: range, timeout_s: int, *, whole: bool) -> Survey:
    """Run histories until the time is over or somebody interrupts; return what they show, with ``whole`` all of the last."""
    survey = Survey(list(cluster.nodes), not_known(cluster))
    # The timeout acts as Ctrl-C does. A look at the clock between histories would not do: one of a large cluster takes minutes.
    former = signal.signal(signal.SIGALRM, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        signal.alarm(timeout_s)
        for seed in seeds:
            moments = survey.add(cluster, seed).moments
            survey.timeline = moments if whole else []
            if survey.violated is not None and not survey.violated.events:
                break  # it takes no event, so every history would end there
    signal.alarm(0)
    signal.signal(signal.SIGALRM, former)
    if not survey.histories:
        raise RelevoError("not one history was finished", hint="many instances and short intervals need a longer --timeout")
    return survey


def _report(survey: Survey, planned: int) -> Iterator[str]:
    """Yield the lines of the report, the gravest first. ``planned`` is the number of histories that were asked for."""
    violated = survey.violated
    if violated is not None and not violated.events:
        yield f"These files do not work together even while nothing fails: {violated.violation.text}."
        yield from _timeline(violated.timeline)
        yield "relevo pair FILE OTHER says what does not agree."
        return
    hours = (survey.simulated_s + survey.skipped_s) / 3600
    yield f"{', '.join(survey.nodes)}: {hours:.0f} hours with {survey.events} random troubles"
    if survey.histories < planned:
        yield f"Ended early, after {survey.histories} of {planned} histories: a longer --timeout gives more."
    if violated is not None:
        yield f"\nWRONG in {survey.violations} of {survey.histories} histories: {violated.violation.text}."
        yield f"Of the troubles of --seed {violated.seed} it takes these:"
        yield from _timeline(violated.timeline)
    yield from _longest_spells(survey)
    yield from _table_of_costs(survey)
    yield from _reservations(survey)


def _longest_spells(survey: Survey) -> Iterator[str]:
    for masters in Masters:
        if not any(longest.masters is masters for longest in survey.longest):
            yield f"\nNo moment {_SPELLS[masters]} was seen."  # "seen": a random search proves nothing
    for longest in survey.longest:
        where = "where adverts are lost" if longest.adverts_lost else "while adverts arrive"
        lasted = _seconds(longest.lasts_s) + (", until the trouble was mended" if longest.until_mended else "")
        yield f"\nLongest {_SPELLS[longest.masters]} {where}: {lasted} ({longest.instance}, --seed {longest.seed})"
        yield from _timeline(longest.timeline)


def _table_of_costs(survey: Survey) -> Iterator[str]:
    yield "\n" + _row("The longest that was seen when", _SPELLS.values())
    causes = {trouble.value: words.in_general for trouble, words in WORDS.items()} | {SEVERAL: "several come together"}
    for cause, words in causes.items():
        if cause in survey.costs:
            yield _row(f"  {words}", map(_cost, survey.costs[cause].values()))


def _row(head: str, cells: Iterable[str]) -> str:
    return (head.ljust(32) + "".join(cell.ljust(18) for cell in cells)).rstrip()


def _reservations(survey: Survey) -> Iterator[str]:
    """Yield what keeps the figures from being those of real machines."""
    skipped = survey.skipped_s / (survey.simulated_s + survey.skipped_s)
    yield ""
    yield textwrap.fill(
        f"{_seconds(survey.simulated_s)} were simulated packet by packet, and {skipped:.2%} of the time was "
        "skipped: once a round of adverts leaves every state and timer as it was, each further round does. The clocks of the "
        "nodes stand meanwhile, so the silences that they report leave it out, and what they forget after minutes of calm they "
        "may still know.",
        WIDTH,
    )
    yield "\nThe simulation does not know"
    yield from (textwrap.fill(text, WIDTH, initial_indent="  - ", subsequent_indent="    ") for text in survey.not_known)


def _timeline(moments: list[Moment], most: int = TIMELINE) -> Iterator[str]:
    """Yield the last lines of a timeline, such as ``  2:46:07.250  lb1: crashes``."""
    if len(moments) > most:
        yield f"  … {len(moments) - most} lines before these"
    for moment in moments[max(0, len(moments) - most) :]:
        minutes, milliseconds = divmod(round(moment.at * 1000), 60_000)
        yield f"  {minutes // 60}:{minutes % 60:02}:{milliseconds / 1000:06.3f}  {moment.node}: {moment.text}"


def _cost(cost: Cost) -> str:
    if cost.until_mended:  # its length would be that of the trouble, which was drawn by lot
        return "until mended"
    return _seconds(cost.longest_s) if cost.longest_s else "-"


def _seconds(seconds: float) -> str:
    if seconds >= 120:
        return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.1f} hours"
    return f"{seconds * 1000:.0f} ms" if seconds < 0.1 else f"{seconds:.2f} s"
