"""Paginated API lists of virtual and real servers, and their counts. A full snapshot would take 1 kB per server.

    GET /api/v1/servers?state=DOWN&limit=2    {"total": 3, "next": "TCP 192.0.2.80:80 10.0.0.7:80", "servers": [{…}, {…}]}
    GET /api/v1/servers?state=DOWN&limit=2&after=TCP+192.0.2.80%3A80+10.0.0.7%3A80

While the state is unchanged, a response must stay the same byte for byte, so that its ``ETag`` avoids the transfer. Rows
therefore contain no ages, and counters are included only on request. The field docstrings appear in the OpenAPI document.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TypeVar

import msgspec
from msgspec import UNSET, UnsetType

from relevo.model.plane_state import Handshakes
from relevo.model.problem_kinds import Level
from relevo.model.server_states import ServerStatus
from relevo.model.snapshot import BalancerSnapshot, ServerSnapshot, ServiceSnapshot, TrafficRates, Usage
from relevo.observe.health import health_of, worst_check
from relevo.observe.range_ports import RangePorts
from relevo.observe.resolve_names import ServerIndex, resolve_services
from relevo.web.api.arguments import PageArguments, ServerListArguments, ServiceListArguments, ServiceStatus, SummaryArguments
from relevo.web.daemon_client import CachedSnapshot, Server, Service, natural_key

Row = TypeVar("Row", Service, Server)


class Counters(msgspec.Struct, frozen=True, kw_only=True):
    """Counters since the data plane started."""

    active: int
    """Number of active connections."""
    connections: int
    """Total number of connections."""
    bytes_in: int
    """Bytes received from clients."""
    bytes_out: int
    """Bytes sent to clients, without the replies of DR and TUN servers."""
    rates: TrafficRates | None
    """Current traffic; ``None`` if it is unknown."""
    usage: Usage | None
    """Connections that count towards ``uthreshold``, or the entries of a node's connection table; ``None`` if unknown."""


class NodeCounters(Counters, frozen=True, kw_only=True):
    """Counters and rates of a node."""

    resources: dict[str, Usage]
    """Use of the data plane's limited resources, by resource."""


class ServerCounters(Counters, frozen=True, kw_only=True):
    """Counters, rates and health check statistics of a real server."""

    share: float | None
    """The server's part of the recent new connections, from 0 to 1; ``None`` if there were none."""
    expected_share: float | None
    """The share that follows from the weights; ``None`` if the scheduler has no fixed proportions."""
    handshakes: Handshakes | None
    """Results of the TCP handshakes; ``None`` if the data plane cannot count them."""
    check_duration_s: float | None
    """Longest duration of the last probe of any health check; ``None`` before the first result."""
    failed_checks: int
    """Total failed health checks, including those that were retried."""
    state_changes: int
    """Total changes between up and down."""
    downtime_s: float
    """Total time for which the server was down or in maintenance."""


class ServiceRow(msgspec.Struct, frozen=True, kw_only=True):
    """Summary of a virtual server."""

    name: str
    """Protocol, address and port, or firewall mark."""
    display_name: str
    """The optional ``name`` of the virtual server; empty if it has none."""
    group: str
    """Name of its ``virtual_server_group``; empty if it has none."""
    state: ServiceStatus
    """State of the virtual server."""
    critical_problem: str = ""
    """Kind of the critical problem that affects its clients; empty if it has none."""
    port_range: str = ""
    """For one port of a port range: the name of the range, whose row has the counters; else empty."""
    since_at: float
    """When the virtual server last gained or lost quorum."""
    servers: int
    """Number of real servers."""
    servers_up: int
    """Number of real servers that receive new connections: they are in the data plane with a weight above 0."""
    counters: Counters | UnsetType = UNSET
    """Included only if ``counters`` is requested."""


class ServerRow(msgspec.Struct, frozen=True, kw_only=True):
    """Summary of a real server in one virtual server."""

    service: str
    """Name of the virtual server."""
    name: str
    """Address and port of the real server."""
    display_name: str
    """The optional ``name`` of the real server; empty if it has none."""
    state: ServerStatus
    """State of the real server."""
    since_at: float
    """When its health check status last changed."""
    weight: int
    """Weight in the data plane. A server with weight 0 receives no new connections."""
    reason: str
    """The override with its author and reason, or why the server is unused, or the result of a failing check; else empty."""
    counters: ServerCounters | UnsetType = UNSET
    """Included only if ``counters`` is requested."""


class ServiceList(msgspec.Struct, frozen=True, kw_only=True):
    """A page of virtual servers, sorted by name."""

    total: int
    """Number of matches on all pages."""
    next: str
    """The ``after`` value for the next page; empty on the last page."""
    services: list[ServiceRow]
    """The virtual servers on this page."""


class ServerList(msgspec.Struct, frozen=True, kw_only=True):
    """A page of real servers, sorted by virtual server and then by name."""

    total: int
    """Number of matches on all pages."""
    next: str
    """The ``after`` value for the next page; empty on the last page."""
    servers: list[ServerRow]
    """The real servers on this page."""


class Summary(msgspec.Struct, frozen=True, kw_only=True):
    """Summary of a node's state."""

    router_id: str
    """Name of the node."""
    level: Level
    """Level of the most severe problem."""
    problems: int
    """Number of problems."""
    instances: dict[str, int]
    """Number of VRRP instances in each state."""
    services: dict[str, int]
    """Number of virtual servers in each state."""
    servers: dict[str, int]
    """Number of real servers in each state. A server is counted once for each of its virtual servers."""
    incomplete: str = ""
    """Why the counts omit the instances or the servers; empty if they are complete."""
    counters: NodeCounters | UnsetType = UNSET
    """Included only if ``counters`` is requested."""


def services(cached: CachedSnapshot, query: ServiceListArguments) -> ServiceList:
    cached.snapshot.require("balancer")
    matching = _services_named(query.name, cached)
    matching = [service for service in matching if query.state in (None, _state(service.snapshot))]
    page, cursor = _page(matching, query)
    return ServiceList(total=len(matching), next=cursor, services=[_service_row(service, query) for service in page])


def servers(cached: CachedSnapshot, query: ServerListArguments) -> ServerList:
    cached.snapshot.require("balancer")
    matching = cached.servers
    if query.service:
        chosen = {service.name for service in _services_named(query.service, cached)}
        matching = [server for server in matching if server.service.name in chosen]
    if query.name:
        ranges = RangePorts(cached.snapshot.balancer.services, query.name)
        services = [service.snapshot for service in _with_ports(_services_named(query.service, cached), ranges)]
        named = {(id(virtual), id(real)) for virtual, real in ServerIndex(services).resolve(query.name, substrings=True)}
        matching = [server for server in matching if (id(server.service.snapshot), id(server.snapshot)) in named]
    matching = [server for server in matching if query.state in (None, server.snapshot.state)]
    page, cursor = _page(matching, query)
    return ServerList(total=len(matching), next=cursor, servers=[_server_row(server, query) for server in page])


def summary(cached: CachedSnapshot, query: SummaryArguments) -> Summary:
    health = health_of(cached.snapshot, every_subject=True)
    balancer = cached.snapshot.balancer
    return Summary(
        router_id=cached.snapshot.router_id,
        level=health.level,
        problems=len(health.problems),
        instances=_count((router.state for router in cached.snapshot.vrrp.instances), always=("MASTER", "BACKUP", "FAULT")),
        services=_count(map(_state, balancer.services), always=ServiceStatus),
        servers=_count((server.state for server in balancer.servers), always=ServerStatus),
        incomplete=cached.snapshot.missing_reason("vrrp", "balancer"),
        counters=_node_counters(balancer) if query.counters else UNSET,
    )


def _count(states: Iterable[str], always: Iterable[str]) -> dict[str, int]:
    """Count states. The states in ``always`` are included even with a count of 0, so clients need no special case."""
    return dict.fromkeys(always, 0) | Counter(states)


def _services_named(name: str, cached: CachedSnapshot) -> list[Service]:
    """Return the services with this name; if there are none, those whose name contains it. An empty name matches all."""
    if not name:
        return cached.services
    virtuals = cached.snapshot.balancer.services
    named = set(map(id, resolve_services(virtuals, name, substrings=True)))
    candidates = [service for service in cached.services if id(service.snapshot) in named or service.snapshot.port_range]
    return _with_ports(candidates, RangePorts(virtuals, name))


def _with_ports(services: Sequence[Service], ranges: RangePorts) -> list[Service]:
    """Keep the row of a port only if its range is among the services, and is listed with its ports."""
    listed = {service.name for service in services if ranges.ports(service.snapshot)}
    return [service for service in services if not service.snapshot.port_range or service.snapshot.port_range in listed]


def _state(service: ServiceSnapshot) -> ServiceStatus:
    return ServiceStatus.__members__.get(service.state, ServiceStatus.DOWN)


def _page(rows: Sequence[Row], query: PageArguments) -> tuple[Sequence[Row], str]:
    """Return the rows of a page, and the cursor for the next page.

    A page begins after a name, even one that no longer exists, so adding or removing rows never skips or repeats another.
    """
    first = bisect_right(rows, natural_key(query.after), key=lambda row: natural_key(row.name)) if query.after else 0
    last = min(first + query.limit, len(rows))
    # IPv4 and IPv6 services with the same firewall mark share a name. The next page begins after it, so include both here.
    while 0 < last < len(rows) and rows[last].name == rows[last - 1].name:
        last += 1
    return rows[first:last], rows[last - 1].name if last < len(rows) else ""


def _service_row(service: Service, query: SummaryArguments) -> ServiceRow:
    return ServiceRow(
        name=service.name,
        display_name=service.snapshot.display_name,
        group=service.snapshot.group,
        state=_state(service.snapshot),
        critical_problem=service.snapshot.critical_problem,
        port_range=service.snapshot.port_range,
        since_at=service.snapshot.since_at,
        servers=service.snapshot.server_count,
        servers_up=service.snapshot.servers_up,
        counters=msgspec.convert(service.snapshot, Counters, from_attributes=True) if query.counters else UNSET,
    )


def _node_counters(balancer: BalancerSnapshot) -> NodeCounters:
    totals = {name: balancer.total(name) for name in Counters.__struct_fields__ if name not in ("rates", "usage")}
    return NodeCounters(**totals, rates=balancer.rates, usage=balancer.usage.get("connections"), resources=balancer.usage)


def _server_row(server: Server, query: SummaryArguments) -> ServerRow:
    real = server.snapshot
    return ServerRow(
        service=server.service.name,
        name=real.endpoint,
        display_name=real.display_name,
        state=real.state,
        since_at=real.since_at,
        weight=real.weight,
        reason=_reason(real),
        counters=msgspec.convert(real, ServerCounters, from_attributes=True) if query.counters else UNSET,
    )


def _reason(real: ServerSnapshot) -> str:
    """Return the ``reason`` of a row. It contains no ages, which would change every response."""
    if real.override:
        by = f" by {real.overridden_by}" if real.overridden_by else ""
        reason = f": {real.override_reason}" if real.override_reason else ""
        return f"{real.override}{by}{reason}"
    if real.unused:
        return str(real.unused)
    return "" if all(check.up or (check.other_role and real.up) for check in real.checks) else str(worst_check(real) or "")
