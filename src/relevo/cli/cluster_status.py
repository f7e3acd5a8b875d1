"""``relevo cluster status``: the nodes of a cluster, as seen from this node.

::

    node                 address          routes  share    new/s  config     table      last seen
    lb1                  -                     2   33 %     1200  3f9a0c11   77ab01de   this node
    lb2                  192.0.2.2             2   33 %     1198  3f9a0c11   90c2217f!  0.4 s ago
    lb3                  192.0.2.3             2   33 %     1202  3f9a0c11   77ab01de   0.4 s ago

``config`` and ``table`` are digests of each node's configured services and of its data plane table. The command cannot determine
which node is correct, so it marks each digest that differs from the most common one. ``routes`` needs a ``bgp`` block, and the
four columns after it need a virtual server.
"""

from __future__ import annotations

from collections import Counter

import click

from relevo.api import schema
from relevo.api.client import request_daemon
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo, json_of, state_text
from relevo.errors import ControlError
from relevo.model.snapshot import DirectorPeerSnapshot, Snapshot
from relevo.non_utf8 import escape_unprintable
from relevo.observe.wording import format_duration

EXIT_DIFFERENT = 1
"""Exit status if the nodes differ, or if one is unreachable or could not take over."""
_COMPARE_FILES = "configurations differ; compare them with relevo pair"
_ADVICE = {
    "access": "the entries of deny_file or allow_file differ; copy the lists to every node, and reload",
    "keys": "keys differ; repeat relevo cluster rotate-key, or copy the key files to every node",
    "overrides": "overrides differ; repeat the relevo server command with --all-nodes",
}


@click.command()
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the nodes as JSON.")
@run_dir_option
def status(as_json: bool, run_dir: str | None) -> None:
    """Show each node's health. With BGP, also show its announced routes; with virtual servers, its share of new connections, and
    whether its configuration and data plane table match those of its peers.

    The sections in which a peer differs are named below it. Exit 1 if the nodes differ, or if one is unreachable or could not
    take over.
    """
    snapshot = request_daemon(run_dir, schema.Status()).require("vrrp")
    nodes = snapshot.balancer.directors
    if not nodes:
        raise ControlError(
            "this node has no known peers", hint="list the addresses of all nodes under `directors` in global_defs"
        )
    differing = {section for node in nodes[1:] for section in node.differences_from(nodes[0])}
    if as_json:
        echo(json_of(nodes))
    else:
        for line in _lines(snapshot):
            echo(line, styled=True)
        for unreachable in snapshot.balancer.unreachable_directors:
            state = f"{state_text('UNREACHABLE')} for {format_duration(snapshot.taken_at - unreachable.since_at)}"
            echo(f"{unreachable.name or '-':<20} {unreachable.address:<16} {state}", styled=True)
        for advice in sorted({_ADVICE.get(section, _COMPARE_FILES) for section in differing}):
            echo(f"! {advice}", err=True)
        if not differing and len({node.table for node in nodes}) > 1:
            echo(
                "! server state differs between nodes: a health check fails, or an override is set, on only some of them",
                err=True,
            )
    has_failed_node = snapshot.balancer.unreachable_directors or any(node.takeover_obstacle for node in nodes)
    if differing or has_failed_node or len({(node.services, node.table) for node in nodes}) > 1:
        raise SystemExit(EXIT_DIFFERENT)


def _lines(snapshot: Snapshot) -> list[str]:
    def row(name: str, address: str, routes: str, balancing: str, last_seen: str) -> str:
        cells = (f"{routes:>6} " if snapshot.bgp.routes else "") + (f"{balancing} " if snapshot.balancer.services else "")
        return f"{name:<20} {address:<16} {cells}{last_seen}"

    nodes, now = snapshot.balancer.directors, snapshot.taken_at
    total = sum(node.rate for node in nodes) if all(node.rate_known for node in nodes) else 0
    [(common_config, _)] = Counter(node.services for node in nodes).most_common(1)
    [(common_table, _)] = Counter(node.table for node in nodes).most_common(1)
    out = [row("node", "address", "routes", f"{'share':>6} {'new/s':>8}  {'config':<10} {'table':<10}", "last seen")]
    for node in nodes:
        share = f"{100 * node.rate / total:.0f} %" if total else "-"
        rate = f"{node.rate:.0f}" if node.rate_known else "-"
        file = _marked(node.services, different=node.services != common_config)
        table = _marked(node.table, different=node.table != common_table)
        last_seen = "this node" if not node.address else f"{format_duration(now - node.heard_at)} ago"
        out.append(row(node.name, node.address or "-", str(node.routes), f"{share:>6} {rate:>8}  {file} {table}", last_seen))
        if health := _health_line(node):
            out.append(f"  {health}")
        if sections := node.differences_from(nodes[0]):
            out.append(f"  differs from this node in: {', '.join(sections)}")
        elif node.address and node.differs_in is None:
            out.append("  only its virtual servers and weights are compared: it does not report its other settings")
    return out


def _health_line(node: DirectorPeerSnapshot) -> str:
    """Format the health that a node reports: the instances for which it is master, and its worst problem."""
    parts = [f"master of {escape_unprintable(', '.join(node.masters))}"] if node.masters else []
    if node.maintenance:
        parts.append(f"in maintenance: {escape_unprintable(', '.join(node.maintenance))}")
    if node.problems:
        more = f" (and {node.problems - 1} more)" if node.problems > 1 else ""
        parts.append(f"{state_text(node.level.upper())} {escape_unprintable(node.worst)}{more}")
    elif node.level:  # it is empty until the node knows its health
        parts.append("all is well")
    return "; ".join(parts)


def _marked(digest: str, *, different: bool) -> str:
    """Pad a digest to ten columns. A differing digest is marked with "!", which is also visible without colour."""
    text = f"{digest}{'!' if different else ''}"
    return (state_text("DIFFERENT").replace("DIFFERENT", text) if different else text) + " " * (10 - len(text))
