"""Lays out the diagram of the traffic flow, which ``flow.html`` draws.

    shop ─┬─ lb1 MASTER ─┬━ web-1     The width of a line is the server's share of the new connections.
          └┄ lb2 BACKUP  └─ web-2

The boxes of a column are HTML elements of equal height, so that their text can wrap. The lines between two columns are an SVG
image of 100 by 100 units that is stretched to the same height.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from relevo.model.snapshot import ServiceSnapshot, Snapshot
from relevo.node.cluster.backup_readiness import vips_of
from relevo.observe.cluster_nodes import Node, Role
from relevo.web.formatting import Tone, tone_of

MAX_BOXES: Final = 10
"""Maximum number of boxes in a column. If there are more, those with the worst state are drawn."""
MIN_LINE, MAX_LINE = 1.5, 12.0
"""Width in pixels of the line to a server without traffic, and to one with all traffic."""


class Box(NamedTuple):
    title: str
    detail: str
    state: str
    tone: Tone
    link: str
    share: float | None = None
    """For a server, its part of the new connections, if that is known."""
    in_use: bool = True
    """For a server, whether it receives new connections."""


class Line(NamedTuple):
    path: str
    width: float
    tone: Tone
    in_use: bool


class Column(NamedTuple):
    boxes: list[Box]
    omitted: int


class Flow(NamedTuple):
    services: Column
    to_nodes: list[Line]
    nodes: Column
    to_servers: list[Line]
    servers: Column


def flow(snapshot: Snapshot, nodes: Sequence[Node], services: Sequence[tuple[ServiceSnapshot, Box]], servers: list[Box]) -> Flow:
    """Connect virtual servers to the nodes that hold their VIPs, and those nodes to the real servers."""
    shown_services = _worst([box for _, box in services])
    shown_nodes = sorted(nodes[:MAX_BOXES], key=lambda node: node.name)
    shown_servers = _worst(servers)
    to_nodes, active = [], set()
    for row, (service, _) in enumerate(services[index] for index in shown_services):
        for node_row, node in enumerate(shown_nodes):
            in_use = _serves(node, service, snapshot)
            if in_use:
                active.add(node_row)
            path = _curve(row, len(shown_services), node_row, len(shown_nodes))
            to_nodes.append(Line(path, 2 * MIN_LINE if in_use else MIN_LINE, Tone.GOOD if in_use else Tone.NEUTRAL, in_use))
    to_servers = [
        Line(_curve(node_row, len(shown_nodes), row, len(shown_servers)), _width(box), box.tone, box.in_use)
        for node_row in sorted(active)
        for row, box in enumerate(servers[index] for index in shown_servers)
    ]
    node_boxes = [
        Box(node.name, "", node.role, tone_of(node.role), "/cluster", in_use=row in active)
        for row, node in enumerate(shown_nodes)
    ]
    return Flow(
        Column([services[index][1] for index in shown_services], len(services) - len(shown_services)),
        to_nodes,
        Column(node_boxes, len(nodes) - len(shown_nodes)),
        to_servers,
        Column([servers[index] for index in shown_servers], len(servers) - len(shown_servers)),
    )


def _worst(boxes: Sequence[Box]) -> list[int]:
    """Return the indexes of the boxes to draw, in their original order."""
    return sorted(sorted(range(len(boxes)), key=lambda index: boxes[index].tone.rank)[:MAX_BOXES])


def _serves(node: Node, service: ServiceSnapshot, snapshot: Snapshot) -> bool:
    """Whether a node receives the traffic of a service. One without a VIP of its own is attributed to every master."""
    for instance in snapshot.vrrp.instances:
        if service.address in vips_of((instance,)):
            return node.is_master_of(instance.name)
    return node.role in (Role.MASTER, Role.ACTIVE)


def _width(server: Box) -> float:
    return round(MIN_LINE + (MAX_LINE - MIN_LINE) * (server.share or 0.0), 1)


def _curve(left_row: int, left_rows: int, right_row: int, right_rows: int) -> str:
    start, end = round(100 * (left_row + 0.5) / left_rows, 1), round(100 * (right_row + 0.5) / right_rows, 1)
    return f"M0,{start}C50,{start} 50,{end} 100,{end}"
