"""The cluster page: the nodes, the traffic flow through them, VRRP instances, BGP routes, and the limits of this node."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final
from urllib.parse import urlencode

from relevo.observe import explain
from relevo.observe.wording import RESOURCE_LABELS
from relevo.web.flow_diagram import Box, flow
from relevo.web.page_context import Context, Page
from relevo.web.rows import ServerRow, ServiceRow, service_rows
from relevo.web.tables import table

MAX_ROUTES: Final = 100
"""Maximum number of BGP routes that are listed, those that are withheld first."""


async def cluster(context: Context) -> Page:
    snapshot = context.snapshot
    services, instances = service_rows(snapshot), table(snapshot.vrrp.instances, context.view)
    routes = sorted(snapshot.bgp.routes, key=lambda route: route.announced)[:MAX_ROUTES]
    values = {
        "flow": flow(snapshot, context.nodes, [(row.of, row.box()) for row in services], _hosts(services)) if services else None,
        "page": instances,
        # The first sentence is omitted, because the table has columns for the state and its reason.
        "instances": [(instance, list(explain.instance(instance, snapshot))[1:]) for instance in instances.rows],
        "routes": [(route, list(explain.route(route, context.now))[1:]) for route in routes],
        "limits": [(RESOURCE_LABELS.get(name, name), usage) for name, usage in snapshot.balancer.usage.items()],
    }
    return Page("cluster", context.translate("Cluster"), values)


def _hosts(services: Sequence[ServiceRow]) -> list[Box]:
    """Return a box for each address of a real server, with its worst state in any service."""
    by_address: dict[str, list[ServerRow]] = {}
    for service in services:
        for row in service.servers:
            by_address.setdefault(row.of.address, []).append(row)
    rates = {address: sum(row.of.rates.connections for row in rows if row.of.rates) for address, rows in by_address.items()}
    total = sum(rates.values())
    boxes = []
    for address, rows in by_address.items():
        worst, name = min(rows, key=lambda row: row.tone.rank), rows[0].of.display_name
        share, in_use = rates[address] / total if total else None, any(row.of.gets_connections for row in rows)
        link = f"/search?{urlencode({'find': address})}"
        boxes.append(Box(name or address, address if name else "", worst.state, worst.tone, link, share, in_use))
    return boxes
