"""The page of a virtual server, and the page of one of its real servers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from relevo.api import schema
from relevo.model import Endpoint
from relevo.model.active_problem import Problem
from relevo.model.plane_name import PlaneName
from relevo.model.server_states import ServerRole
from relevo.model.service_names import title
from relevo.observe import explain
from relevo.observe.event_history import Event
from relevo.observe.health import health_of
from relevo.observe.resolve_names import resolve
from relevo.observe.sample_history import Metric, SeriesKey
from relevo.observe.snapshot_filter import event_filter, select
from relevo.web.charts import COLOURS, Chart, Curve, Timeline, named_curves, remainder
from relevo.web.daemon_client import natural_key
from relevo.web.flow_diagram import flow
from relevo.web.page_context import Context, NotFound, Page
from relevo.web.rows import ServerRow, ServiceRow, service_rows
from relevo.web.tables import SortKeys, table

MAX_EVENTS: Final = 10
MAX_PROBLEMS: Final = 6
SERVER_CHARTS: Final = {
    Metric.CONNECTIONS: "New connections/s",
    Metric.OPEN: "Open connections",
    Metric.CHECK_DURATION: "Health check duration",
}
"""The metrics that are recorded for each real server, with their labels."""
SORT_KEYS: Final[SortKeys[ServerRow]] = {
    "state": lambda row: row.tone.rank,
    "name": lambda row: natural_key(row.name),
    "duration": lambda row: row.of.check_duration_s,
    "failed": lambda row: row.of.failed_checks,
    "downtime": lambda row: row.of.downtime_s,
    "share": lambda row: row.of.share,
    "rate": lambda row: row.of.rates and row.of.rates.connections,
    "open": lambda row: row.of.established,
    "limit": lambda row: row.of.usage and row.of.usage.fraction,
    "handshakes": lambda row: row.of.failed_handshakes,
}


async def service(context: Context) -> Page:
    snapshot, row = context.snapshot, _service_row(context.view.parameter("name"), context)
    worst = {server.of.endpoint for server in sorted(row.servers, key=SORT_KEYS["state"])[:COLOURS]}
    drawn = [server for server in row.servers if server.of.endpoint in worst]  # in configuration order, for stable colours
    totals = [SeriesKey(metric, row.title) for metric in (Metric.CONNECTIONS, Metric.OPEN, Metric.REFUSED)]
    timeline = await context.timeline([*totals, *_series_of(drawn)])
    charts = [(label, _chart_by_server(metric, timeline, row, drawn, context)) for metric, label in SERVER_CHARTS.items()]
    refused = Curve(row.name, "series-refused", timeline.values(SeriesKey(Metric.REFUSED, row.title)))
    charts.append(("Refused connections/s", timeline.chart(Metric.REFUSED, [refused], stacked=True)))
    text = context.view.parameter("find").lower()
    matching = [server for server in row.servers if not text or text in _searchable(server, context.now)]
    values = {
        "service": row,
        "problems": _problems(row.title, context),
        "sentences": [*explain.service(row.of, snapshot.balancer, context.now), *explain.not_master_here(snapshot, row.of)],
        "flow": flow(snapshot, context.nodes, [(row.of, row.box())], [server.box() for server in row.servers]),
        # The proxy opens its own connections, regardless of ``lb_kind``.
        "methods": ["proxy"]
        if snapshot.balancer.plane == PlaneName.PROXY
        else sorted({real.forwarding for real in row.of.servers}),
        "timeline": timeline,
        "charts": charts,
        "lacks_history": timeline.lacks(_series_of(drawn)),
        "servers": table(matching, context.view, SORT_KEYS),
        "settings": (await context.responses.send(schema.Settings(row.of.name))).blocks,
        "events": _events(row.title, context),
    }
    return Page("service", row.name, values)


async def server(context: Context) -> Page:
    parent, name = _service_row(context.view.parameter("service"), context), context.view.parameter("name")
    named = [real for virtual, real in resolve(context.snapshot, f"{name} of {parent.title}").servers if virtual is parent.of]
    row = next((row for row in parent.servers if named and row.of is named[0]), None)
    if row is None:
        raise NotFound(name)
    timeline = await context.timeline(_series_of([row]))
    subject, endpoint = f"{row.of.endpoint} of {parent.title}", Endpoint(row.of.address, row.of.port)
    values = {
        "server": row,
        "problems": _problems(subject, context),
        "sentences": [*explain.server(row.of, context.now), *explain.not_master_here(context.snapshot, parent.of)],
        "timeline": timeline,
        "charts": [
            (label, timeline.chart(metric, _curves(metric, timeline, [row]), stacked=True))
            for metric, label in SERVER_CHARTS.items()
        ],
        "lacks_history": timeline.lacks(_series_of([row])),
        "settings": ()
        if row.of.role is ServerRole.SORRY
        else (await context.responses.send(schema.Settings(parent.of.name, endpoint))).blocks,
        "events": _events(subject, context),
    }
    return Page("server", row.name, values)


def _service_row(name: str, context: Context) -> ServiceRow:
    services = resolve(context.snapshot.require("balancer"), name).services
    if not services:
        raise NotFound(name)
    # An exact match comes first, because IPv4 and IPv6 services with the same mark share their other names.
    return service_rows(context.snapshot, [min(services, key=lambda each: name not in (each.name, title(each)))])[0]


def _searchable(row: ServerRow, now: float) -> str:
    return f"{row.of.display_name} {row.of.endpoint} {row.state} {row.reason(now)}".lower()


def _problems(subject: str, context: Context) -> list[tuple[Problem, str]]:
    """Return the problems that ``relevo status SUBJECT`` shows, without links."""
    selected = select(context.snapshot, subject, substrings=False)
    return [(problem, "") for problem in health_of(selected, with_names=True).problems[:MAX_PROBLEMS]] if selected else []


def _events(subject: str, context: Context) -> list[Event]:
    return list(filter(event_filter(context.snapshot, [subject], substrings=False), reversed(context.events)))[:MAX_EVENTS]


def _series_of(rows: Sequence[ServerRow]) -> list[SeriesKey]:
    return [SeriesKey(metric, row.service.title, row.of.endpoint) for row in rows for metric in SERVER_CHARTS]


def _curves(metric: Metric, timeline: Timeline, rows: Sequence[ServerRow]) -> list[Curve]:
    return named_curves({row.name: timeline.values(SeriesKey(metric, row.service.title, row.of.endpoint)) for row in rows})


def _chart_by_server(metric: Metric, timeline: Timeline, row: ServiceRow, drawn: Sequence[ServerRow], context: Context) -> Chart:
    curves = _curves(metric, timeline, drawn)
    if metric is Metric.CHECK_DURATION:
        return timeline.chart(metric, curves)
    if len(drawn) < len(row.servers) or timeline.lacks(_series_of(drawn)):
        curves.append(remainder(context.translate("Other servers"), timeline.values(SeriesKey(metric, row.title)), curves))
    return timeline.chart(metric, curves, stacked=True)
