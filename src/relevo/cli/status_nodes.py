"""The first lines of ``relevo status`` in a cluster: one for each node, in 80 columns.

::

    lb1  MASTER               this node      haproxy: up
    lb2  BACKUP, maintenance  heartbeats ok  haproxy: down (connection refused)
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from typing import Final

import click

from relevo.cli.output import aligned, state_text
from relevo.model.plane_state import SyncRole, SyncState
from relevo.model.snapshot import Snapshot
from relevo.non_utf8 import escape_unprintable
from relevo.observe.cluster_nodes import Node, Role, cluster_nodes

WIDTH: Final = 80
MAX_NAME: Final = 20
_CLAUSE_END: Final = re.compile(r"(?<=[;,:]) | (?=\()")


def node_table(snapshot: Snapshot) -> list[str]:
    """Return the lines for a node with ``directors`` and VRRP instances; none for any other."""
    if not (snapshot.balancer.directors and snapshot.vrrp.instances):
        return []
    nodes, sync = cluster_nodes(snapshot), snapshot.balancer.sync
    rows = []
    for node in nodes:
        role = f"{node.role}, maintenance" if node.maintenance else node.role.value
        row = [_shortened(escape_unprintable(node.name), MAX_NAME), role, _heartbeats(node)]
        if sync is not None and sync.roles:
            row.append(f"sync {_sync_state(node, sync)}")
        rows.append([*row, escape_unprintable(_service(node))])
    lines = []
    for node, (name, *_), line in zip(nodes, rows, aligned(rows), strict=True):
        rest = _shortened(line, WIDTH).removeprefix(name)
        lines.append(name + rest.replace(node.role, state_text(node.role), 1))
    return lines


def _heartbeats(node: Node) -> str:
    if node.is_local:
        return "this node"
    state = node.report.heartbeat_state if node.report else ""
    return f"heartbeats {state}" if state else "no heartbeats"


def _sync_state(node: Node, sync: SyncState) -> str:
    if not node.is_local:
        return next((peer.state for peer in sync.directors if peer.address == node.address), "unknown")
    if sync.problem:
        return "failing"
    if SyncRole.MASTER in sync.roles and node.role is Role.MASTER:
        return "sending"
    return {True: "in sync", False: "incomplete", None: "receiving"}[sync.in_sync]


def _service(node: Node) -> str:
    service = node.service
    if service is None:
        return ""
    return f"{service.name}: {service.state}" + (f" ({service.reason})" if service.reason else "")


def _shortened(text: str, width: int) -> str:
    return text if len(text) <= width else f"{text[: width - 1]}…"


def wrapped(line: str) -> Iterator[str]:
    """Break a long line between its clauses, so that a search for a phrase still finds it; within a clause only if necessary."""
    indent = " " * (len(line) - len(line.lstrip()))
    command, _, advice = line.partition("    # ")
    if _length(line) <= WIDTH or (line.lstrip().startswith("relevo ") and not advice):
        yield line
        return
    if advice:  # the lines must remain valid for a shell
        yield command
        yield from textwrap.wrap(advice, WIDTH, initial_indent=f"{indent}# ", subsequent_indent=f"{indent}# ")
        return
    room = WIDTH - len(indent) - 4
    clauses = _CLAUSE_END.split(line.lstrip())
    first, *parts = (part for clause in clauses for part in (clause.split(" ") if _length(clause) > room else (clause,)))
    current = indent + first
    for part in parts:
        if _length(f"{current} {part}") <= WIDTH:
            current += f" {part}"
        else:
            yield current
            current = f"{indent}    {part}"
    yield current


def _length(text: str) -> int:
    return len(click.unstyle(text))
