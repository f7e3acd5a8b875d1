"""The overview: problems, totals, traffic and roles over time, the virtual servers, and the latest incidents."""

from __future__ import annotations

import heapq
from typing import Final, NamedTuple

from relevo.model.snapshot import Usage
from relevo.observe.problem_grouping import truncate_fairly
from relevo.observe.sample_history import MAX_SERVICES, Metric, SeriesKey
from relevo.observe.wording import RESOURCE_LABELS
from relevo.web.charts import COLOURS, Chart, Curve, Timeline, named_curves, remainder
from relevo.web.daemon_client import natural_key
from relevo.web.incidents import incidents
from relevo.web.page_context import Context, Page
from relevo.web.rows import ServiceRow, service_rows, with_links
from relevo.web.tables import SortKeys, table

MAX_PROBLEMS: Final = 6
MAX_INCIDENTS: Final = 5
MAX_SLOWEST: Final = 3
CHARTS: Final = {
    Metric.CONNECTIONS: "New connections/s",
    Metric.OPEN: "Open connections",
    Metric.BYTES_IN: "Traffic in",
    Metric.BYTES_OUT: "Traffic out",
    Metric.REFUSED: "Refused connections/s",
}
"""The metrics that the traffic chart can show, with their labels."""
SORT_KEYS: Final[SortKeys[ServiceRow]] = {
    "state": lambda row: row.tone.rank,
    "name": lambda row: natural_key(row.name),
    "servers": lambda row: row.of.servers_up,
    "rate": lambda row: row.of.rates and row.of.rates.connections,
    "success": lambda row: row.of.success_rate,
    "open": lambda row: row.of.established,
    "traffic": lambda row: row.of.rates and row.of.rates.bytes_in,
    "refused": lambda row: row.of.rates and row.of.rates.refused,
}


class Capacity(NamedTuple):
    """The use of one limit."""

    label: str
    usage: Usage
    link: str


async def overview(context: Context) -> Page:
    services = service_rows(context.snapshot)
    metric = next((metric for metric in CHARTS if metric == context.view.parameter("chart")), Metric.CONNECTIONS)
    timeline = await context.timeline([SeriesKey(metric), *(SeriesKey(metric, row.title) for row in services[:MAX_SERVICES])])
    # The duration of a check that timed out is that of its timeout, not a measure of the server's speed.
    timed = (row for service in services for row in service.servers if row.of.up and row.of.check_duration_s is not None)
    rates = [node.rate for node in context.nodes if node.is_local or node.report]
    values = {
        "problems": with_links(truncate_fairly(context.health.problems, MAX_PROBLEMS), context.snapshot),
        "cluster_rate": sum(filter(None, rates)) if len(rates) > 1 and None not in rates else None,
        "capacity": _nearest_limit(services, context),
        "charts": CHARTS,
        "metric": metric,
        "timeline": timeline,
        "traffic": _traffic_chart(metric, timeline, services, context),
        "bands": timeline.role_bands(context.nodes),
        "slow": [row for service in services for row in service.servers if row.state == "SLOW"],
        "slowest": heapq.nlargest(MAX_SLOWEST, timed, key=lambda row: row.of.check_duration_s or 0.0),
        "services": table(services, context.view, SORT_KEYS),
        "incidents": incidents(context.events, context.failovers)[:MAX_INCIDENTS],
    }
    return Page("overview", context.translate("Overview"), values)


async def problems(context: Context) -> Page:
    page = table(context.health.problems, context.view)
    return Page("problems", context.translate("Problems"), {"page": page, "problems": with_links(page.rows, context.snapshot)})


def _nearest_limit(services: list[ServiceRow], context: Context) -> Capacity | None:
    """Return the limit that is nearest to exhaustion: a resource of the data plane, or the ``uthreshold`` of a server."""
    limits = [
        Capacity(context.translate(RESOURCE_LABELS.get(name, name)), usage, "/cluster#limits")
        for name, usage in context.snapshot.balancer.usage.items()
    ]
    servers = ((row, usage) for service in services for row in service.servers if (usage := row.of.usage) and usage.limit)
    if fullest := max(servers, key=lambda pair: pair[1].fraction or 0.0, default=None):
        row, usage = fullest
        label = context.translate("Open and recently closed connections of {server}").format(server=row.name)
        limits.append(Capacity(label, usage, row.link))
    return max((each for each in limits if each.usage.limit), key=lambda each: each.usage.fraction or 0.0, default=None)


def _traffic_chart(metric: Metric, timeline: Timeline, services: list[ServiceRow], context: Context) -> Chart:
    """Stack the busiest services of this node, the rest of its traffic, and the connection rates that the peers report."""
    by_service = {row: timeline.values(SeriesKey(metric, row.title)) for row in services[:MAX_SERVICES]}
    busiest = set(heapq.nlargest(COLOURS, by_service, key=lambda row: sum(filter(None, by_service[row]))))
    shown = [row for row in by_service if row in busiest]  # in configuration order, so that colours rarely change
    # The members of a group share a name.
    is_unique = len({row.name for row in shown}) == len(shown)
    curves = named_curves({row.name if is_unique else row.title: by_service[row] for row in shown})
    if len(services) > len(shown):
        curves.append(remainder(context.translate("Other services"), timeline.values(SeriesKey(metric)), curves))
    for node in context.nodes[1:]:
        if any(values := timeline.values(SeriesKey(metric, peer=node.address))):
            curves.append(Curve(context.translate("All services on {node}").format(node=node.name), "series-peer", values))
    return timeline.chart(metric, curves, stacked=True)
