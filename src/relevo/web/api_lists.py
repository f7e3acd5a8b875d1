"""The API's lists of virtual and real servers, in short rows and pages, and their counts. A whole snapshot has 1 kB a server.

    GET /api/v1/servers?state=DOWN&limit=2    {"total": 3, "next": "TCP 192.0.2.80:80 10.0.0.7:80", "servers": [{…}, {…}]}
    GET /api/v1/servers?state=DOWN&limit=2&after=TCP+192.0.2.80%3A80+10.0.0.7%3A80

As long as nothing changes, an answer must stay the same byte for byte, so that its ``ETag`` saves the transfer. So no row has an
age, and counters come on request only. The docstrings of the fields are the text of the OpenAPI document.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

import msgspec
from msgspec import UNSET, UnsetType

from relevo.model.problems import Level
from relevo.observe.explain import state_of_server, state_of_service, worst_check
from relevo.observe.health import verdict
from relevo.observe.service_names import is_named, is_part, is_same, names_of_server, names_of_service
from relevo.observe.snapshot import ServerSnapshot, ServiceSnapshot
from relevo.web.api_arguments import Counted, Paged, SomeServers, SomeServices
from relevo.web.snapshot_cache import Seen, Server, ServerStatus, Service, ServiceStatus, in_order

Row = TypeVar("Row", Service, Server)


class Counters(msgspec.Struct, frozen=True, kw_only=True):
    """Counters since the data plane began."""

    active: int
    """Connections that are open."""
    connections: int
    """Connections so far."""
    bytes_in: int
    """Bytes from clients."""
    bytes_out: int
    """Bytes to clients."""


class ServiceRow(msgspec.Struct, frozen=True, kw_only=True):
    """A virtual server in short."""

    name: str
    """Its protocol, address and port, or its firewall mark."""
    group: str
    """The ``virtual_server_group`` that it belongs to; empty without one."""
    state: ServiceStatus
    """Whether it serves its clients."""
    since_at: float
    """Since when it is up, or down."""
    servers: int
    """How many real servers it has."""
    servers_up: int
    """How many of them get new connections."""
    counters: Counters | UnsetType = UNSET
    """On request."""


class ServerRow(msgspec.Struct, frozen=True, kw_only=True):
    """A real server of one virtual server in short."""

    service: str
    """The name of its virtual server."""
    name: str
    """Its address and port."""
    state: ServerStatus
    """Whether it serves clients."""
    since_at: float
    """Since when its checks succeed, or fail."""
    weight: int
    """Its weight in the data plane; 0 gets no new connections."""
    reason: str
    """Who ordered that, and why; why it is not used; or the last result of a check that fails; else empty."""
    counters: Counters | UnsetType = UNSET
    """On request."""


class ServiceList(msgspec.Struct, frozen=True, kw_only=True):
    """A page of virtual servers, in the order of their names."""

    total: int
    """How many match, on all pages."""
    next: str
    """``after`` of the next page; empty on the last one."""
    services: list[ServiceRow]
    """Those of this page."""


class ServerList(msgspec.Struct, frozen=True, kw_only=True):
    """A page of real servers, in the order of their virtual servers and their names."""

    total: int
    """How many match, on all pages."""
    next: str
    """``after`` of the next page; empty on the last one."""
    servers: list[ServerRow]
    """Those of this page."""


class Summary(msgspec.Struct, frozen=True, kw_only=True):
    """A node in a few numbers."""

    router_id: str
    """Name of the node."""
    level: Level
    """That of the worst problem."""
    problems: int
    """How many problems there are."""
    instances: dict[str, int]
    """VRRP instances by state."""
    services: dict[str, int]
    """Virtual servers by state."""
    servers: dict[str, int]
    """Real servers by state, once for each of their virtual servers."""
    counters: Counters | UnsetType = UNSET
    """On request."""


def services(seen: Seen, query: SomeServices) -> ServiceList:
    """Return a page of virtual servers."""
    matching = _named(query.name, seen.services, _names_of_service)
    matching = [service for service in matching if query.state in (None, service.state)]
    page, following = _page(matching, query)
    return ServiceList(total=len(matching), next=following, services=[_service_row(service, query) for service in page])


def servers(seen: Seen, query: SomeServers) -> ServerList:
    """Return a page of real servers."""
    matching = seen.servers
    if query.service:
        chosen = {service.name for service in _named(query.service, seen.services, _names_of_service)}
        matching = [server for server in matching if server.service.name in chosen]
    matching = _named(query.name, matching, lambda server: names_of_server(server.of, server.service.of))
    matching = [server for server in matching if query.state in (None, server.state)]
    page, following = _page(matching, query)
    return ServerList(total=len(matching), next=following, servers=[_server_row(server, query) for server in page])


def summary(seen: Seen, query: Counted) -> Summary:
    """Return the counts of a node."""
    health = verdict(seen.snapshot)
    routers, services = seen.snapshot.director.instances, seen.snapshot.balancer.services
    return Summary(
        router_id=seen.snapshot.router_id,
        level=health.level,
        problems=len(health.problems),
        instances=_count((router.state for router in routers), always=("MASTER", "BACKUP", "FAULT")),
        services=_count(map(state_of_service, services), always=ServiceStatus),
        servers=_count(map(state_of_server, seen.snapshot.balancer.servers), always=ServerStatus),
        counters=_counters(services) if query.counters else UNSET,
    )


def _count(states: Iterable[str], always: Iterable[str]) -> dict[str, int]:
    """Count states. Those of ``always`` are there with 0 if nothing has them, so that a client needs no case for that."""
    return dict.fromkeys(always, 0) | Counter(states)


def _names_of_service(service: Service) -> Iterable[str]:
    return names_of_service(service.of)


def _named(subject: str, rows: list[Row], names: Callable[[Row], Iterable[str]]) -> list[Row]:
    """Return the rows that are called ``subject``; if there are none, those that have it as a part of a name."""
    if not subject:
        return rows
    for match in is_same, is_part:
        if matching := [row for row in rows if is_named(match, subject, *names(row))]:
            return matching
    return []


def _page(rows: Sequence[Row], query: Paged) -> tuple[Sequence[Row], str]:
    """Return the rows of a page, and the name with which the next one is asked for.

    A page begins after a name, even if that is gone: nothing that stays is left out, or told twice, when others come and go.
    """
    first = bisect_right(rows, in_order(query.after), key=lambda row: in_order(row.name)) if query.after else 0
    last = min(first + query.limit, len(rows))
    # A firewall mark of IPv4 and the same of IPv6 have one name. The next page begins after it, so both are on this one.
    while 0 < last < len(rows) and rows[last].name == rows[last - 1].name:
        last += 1
    return rows[first:last], rows[last - 1].name if last < len(rows) else ""


def _service_row(service: Service, query: Counted) -> ServiceRow:
    servers = service.of.real_servers
    return ServiceRow(
        name=service.name,
        group=service.of.group,
        state=service.state,
        since_at=service.of.since_at,
        servers=len(servers),
        servers_up=sum(real.gets_connections for real in servers),
        counters=_counters([service.of]) if query.counters else UNSET,
    )


def _counters(services: Sequence[ServiceSnapshot]) -> Counters:
    return Counters(
        active=sum(real.active for service in services for real in service.servers),
        connections=sum(service.connections for service in services),
        bytes_in=sum(service.bytes_in for service in services),
        bytes_out=sum(service.bytes_out for service in services),
    )


def _server_row(server: Server, query: Counted) -> ServerRow:
    real = server.of
    counters = Counters(active=real.active, connections=real.connections, bytes_in=real.bytes_in, bytes_out=real.bytes_out)
    return ServerRow(
        service=server.service.name,
        name=real.endpoint,
        state=server.state,
        since_at=real.since_at,
        weight=real.weight,
        reason=_why(real),
        counters=counters if query.counters else UNSET,
    )


def _why(real: ServerSnapshot) -> str:
    """Return who ordered the state of a server, and why, or what a check says: without ages, which would change each answer."""
    if real.order:
        by = f" by {real.ordered_by}" if real.ordered_by else ""
        reason = f": {real.order_reason}" if real.order_reason else ""
        return f"{real.order}{by}{reason}"
    if real.unused:
        return str(real.unused)
    return "" if all(check.up for check in real.checks) else str(worst_check(real) or "")
