"""The table of the user-space data planes: services, servers, persistence, thresholds, counters.

It picks the server of a connection and counts open connections; it forwards no data. Time is an argument. ``memory`` is
this table alone, and ``proxy`` is this table with sockets::

    assignment = table.open(service, address_number("198.51.100.7"), 40_000, now)   # or a RejectReason
    table.half_close(assignment)                                                    # one side has finished
    table.close(assignment, now)

IPVS is the reference: the conformance suite compares the two for the same operations and connections.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from copy import copy
from weakref import WeakValueDictionary

import msgspec

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.plane_state import ClientOutcomes, Traffic
from relevo.model.port_ranges import MAX_EXPANDED_PORTS
from relevo.model.service_table import (
    AddServer,
    AddService,
    Connection,
    DeleteServer,
    DeleteService,
    EditServer,
    EditService,
    Flow,
    Operation,
    RetainedServers,
    ServerEntry,
    ServerState,
    ServiceEntry,
    ServiceState,
    Trace,
    TraceDecision,
)
from relevo.planes.interface import Refused, RejectReason
from relevo.planes.refusals import Kind, Refusal
from relevo.planes.user_space_persistence import Template, Templates, network_of, to_connection
from relevo.planes.user_space_server import Server, address_number
from relevo.schedulers import SCHEDULERS, Scheduler
from relevo.schedulers.base import Candidate, fold


class Assignment(msgspec.Struct):
    """The assignment of a connection to a server. Pass it to ``close`` when the connection ends."""

    service: Service
    server: Server
    template: Template | None
    inactive: bool = False
    answered: bool = False


class Service(msgspec.Struct):
    """A service and its servers, newest first."""

    entry: ServiceEntry
    scheduler: Scheduler
    servers: list[Server] = []
    templates: Templates = msgspec.field(default_factory=Templates)
    refused: Counter[str] = msgspec.field(default_factory=Counter)
    total: int = 0
    """Total connections. Servers count every attempt, so their sum may be higher."""
    completed: int = 0
    """UDP flows whose first reply was sent to the client, or the successful TCP handshakes of removed servers."""
    udp_replies: int = 0
    removed_bytes_in: int = 0
    """Bytes to and from removed servers, so that the totals of a service never decrease."""
    removed_bytes_out: int = 0
    listen_error: str = ""
    by_endpoint: dict[Endpoint, Server] = {}
    """The same servers by address and port: an operation must not search a list of thousands."""
    retained: dict[Endpoint, Server] = {}
    """Removed servers that still have their connections."""

    def find(self, endpoint: Endpoint) -> Server | None:
        return self.by_endpoint.get(endpoint)

    def server_of(self, template: Template) -> Server | None:
        """Return the server that a template selects. In a group, that is this service's server with the same address."""
        if self.entry.persistence_group is None:
            return template.server
        endpoint = template.server.entry.endpoint
        return self.find(endpoint) or self.find(Endpoint(endpoint.address, self.entry.key.endpoint.port))

    def persistent_server(self, template: Template | None, now: float) -> Server | None:
        """Return the server of a template, unless the template has expired or the server accepts no clients."""
        server = self.server_of(template) if template is not None and template.is_live(now) else None
        # Weight 0 drains a server of its persistent clients too. An overloaded one keeps them (ip_vs_check_template).
        return server if server is not None and server.weight else None


Removed = Callable[[Server], None]


class ServiceTable:
    """Services by key. ``removed`` is called for every server whose connections must be reset."""

    def __init__(self, removed: Removed = lambda server: None) -> None:
        self.services: dict[ServiceKey, Service] = {}
        self._groups: WeakValueDictionary[tuple[int, bool], Templates] = WeakValueDictionary()  # by number and IP version
        self._on_removed = removed
        self._retained: RetainedServers = frozenset()
        self._batched: dict[ServiceKey, set[Endpoint]] = {}  # the changed servers of which a scheduler has not been notified

    # -- operations --------------------------------------------------------------------------------------------

    def apply(self, operations: Sequence[Operation], retained: RetainedServers | None = None) -> list[Refused]:
        """Apply operations in order; return the rejected ones, which change nothing, with their reasons."""
        retained_before = self._retained
        if retained is not None:
            self._retained = retained
        refused = []
        for operation in operations:
            if reason := self._apply(operation):
                refused.append(Refused(operation, reason))
        for key in list(self._batched):
            self._flush_changes(key)
        for key, endpoint in retained_before - self._retained:  # last, so that a returning server has already been added again
            service = self.services.get(key)
            if service is not None and endpoint in service.retained:
                self._end_connections(service, service.retained.pop(endpoint))
        return refused

    def _apply(self, operation: Operation) -> Refusal | None:
        match operation:
            case AddService(service=entry):
                return self._add_service(entry)
            case EditService(service=entry):
                return self._edit_service(entry)
            case DeleteService(key=key):
                return self._delete_service(key)
            case AddServer(key=key, server=server):
                return self._add_server(key, server)
            case EditServer(key=key, server=server):
                return self._edit_server(key, server)
            case DeleteServer(key=key, endpoint=endpoint):
                return self._delete_server(key, endpoint)

    def _add_service(self, entry: ServiceEntry) -> Refusal | None:
        if entry.key in self.services:
            return Refusal(Kind.SERVICE_EXISTS)
        if entry.key.protocol is Protocol.SCTP:
            return Refusal(Kind.NO_SCTP)
        if entry.key.mark:
            return Refusal(Kind.NO_MARKS)
        if entry.key.endpoint.port == 0:
            return Refusal(Kind.NO_ANY_PORT)
        if entry.key.last_port:
            return Refusal(Kind.NO_PORT_RANGES, limit=MAX_EXPANDED_PORTS)
        self.services[entry.key] = Service(entry, _scheduler(entry), templates=self._templates_for(entry))
        return None

    def _templates_for(self, entry: ServiceEntry) -> Templates:
        group = entry.persistence_group
        return Templates() if group is None else self._groups.setdefault((group.number, entry.key.is_ipv6), Templates())

    def _edit_service(self, entry: ServiceEntry) -> Refusal | None:
        service = self.services.get(entry.key)
        if service is None:
            return Refusal(Kind.NO_SERVICE)
        previous, service.entry = service.entry, entry
        # A new scheduler restarts its round, so keep the scheduler if only other settings have changed.
        if entry.scheduler != previous.scheduler:
            service.scheduler = _scheduler(entry)
            service.scheduler.changed(service.servers)
        service.scheduler.flags = frozenset(entry.scheduler_flags)
        # Networks of different sizes can have the same key, so an old template would match unrelated clients.
        if entry.client_mask != previous.client_mask or not entry.persistence_timeout_s:
            service.templates.clear()
        if _group_number(entry) != _group_number(previous):
            own, service.templates = service.templates, self._templates_for(entry)
            if previous.persistence_group is None:
                service.templates.merge(own)
        return None

    def _delete_service(self, key: ServiceKey) -> Refusal | None:
        service = self.services.pop(key, None)
        if service is None:
            return Refusal(Kind.NO_SERVICE)
        for server in (*service.servers, *service.retained.values()):
            self._on_removed(server)
        return None

    def _add_server(self, key: ServiceKey, entry: ServerEntry) -> Refusal | None:
        service = self.services.get(key)
        if service is None:
            return Refusal(Kind.UNDEFINED_SERVICE)
        if entry.endpoint in service.by_endpoint:
            return Refusal(Kind.DESTINATION_EXISTS)
        retained = service.retained.pop(entry.endpoint, None)
        server = service.by_endpoint[entry.endpoint] = retained or Server(entry)
        server.entry, server.weight = entry, entry.weight
        server.attempts = server.failed = server.refused = 0
        server.update_overload()
        service.servers.insert(0, server)  # at the head, as in __ip_vs_update_dest(): schedulers break ties by order
        self._notify_scheduler(service, server)
        return None

    def _edit_server(self, key: ServiceKey, entry: ServerEntry) -> Refusal | None:
        service = self.services.get(key)
        server = service.find(entry.endpoint) if service else None
        if service is None or server is None:
            return Refusal(Kind.NO_DESTINATION)
        if entry.endpoint in self._batched.get(key, ()):  # mh needs the previous weight if the new one is 0
            self._flush_changes(key)
        server.entry, server.weight = entry, entry.weight
        server.update_overload()
        self._notify_scheduler(service, server)
        return None

    def _delete_server(self, key: ServiceKey, endpoint: Endpoint) -> Refusal | None:
        service = self.services.get(key)
        server = service.find(endpoint) if service else None
        if service is None or server is None:
            return Refusal(Kind.NO_DESTINATION)
        self._notify_scheduler(service, server, removed=True)  # before the removal: round robin continues from its position
        service.servers.remove(server)
        del service.by_endpoint[endpoint]
        if service.entry.persistence_group is None:  # a group may have thousands of members: ``open`` removes its templates
            service.templates.remove_server(server)
        if (key, endpoint) in self._retained:
            service.retained[endpoint] = server
        else:
            self._end_connections(service, server)
        return None

    def _notify_scheduler(self, service: Service, server: Server, *, removed: bool = False) -> None:
        """Report a changed server now, or at the end of ``apply`` if that is slow: each ``mh`` table takes 0.1 s."""
        if len(service.servers) > service.scheduler.batches_above:
            self._batched.setdefault(service.entry.key, set()).add(server.entry.endpoint)
        else:
            service.scheduler.changed(service.servers, removed=server if removed else None)

    def _flush_changes(self, key: ServiceKey) -> None:
        del self._batched[key]
        if service := self.services.get(key):
            service.scheduler.changed(service.servers)

    def _end_connections(self, service: Service, server: Server) -> None:
        self._on_removed(server)  # first, so that its connections add their last bytes
        service.completed += server.handshakes().succeeded
        service.removed_bytes_in += server.bytes_in
        service.removed_bytes_out += server.bytes_out

    # -- connections -------------------------------------------------------------------------------------------

    def open(
        self, service: Service, client: int, port: int, now: float, *, active: bool = True, tried: tuple[Server, ...] = ()
    ) -> Assignment | RejectReason:
        """Pick a server for a new connection and count the connection there.

        ``active`` is False for UDP, whose entries IPVS never counts as active. ``tried`` are servers that refused this
        connection: they are skipped, persistence or not.
        """
        template, network = None, 0
        server: Candidate | None = None
        persistent = service.entry.persistence_timeout_s
        if persistent:
            network = network_of(client, service.entry)
            template = service.templates.get(network)
            server = service.persistent_server(template, now)
            if template is not None and (server is None or server in tried):
                service.templates.remove(network)
                template = server = None
        if server is None and tried:
            server = _pick_another(service, fold(client), port, tried)
        elif server is None:
            server = service.scheduler.pick(service.servers, fold(client), port)
        if not isinstance(server, Server):
            if not tried:  # otherwise the caller counts the real reason: the servers exist but refuse connections
                service.refused[RejectReason.NO_DESTINATION] += 1
            return RejectReason.NO_DESTINATION
        if persistent:
            template = template or service.templates.add(network, server)
            if template is not None:
                template.expires_at = now + persistent
                template.controlled += 1
        if not tried:  # a redispatched client is still one connection
            service.total += 1
        server.total += 1
        if active:
            server.active += 1
        else:
            server.inactive += 1
        if server.entry.upper_threshold:
            server.update_overload()
        return Assignment(service, server, template, not active)

    def trace(self, flow: Flow, connections: Iterable[Connection], now: float) -> Trace:
        """Return where ``open`` would assign a connection, unless it is one of ``connections``. Nothing changes."""
        key = ServiceKey(flow.protocol, flow.virtual)
        service = self.services.get(key)
        if (entry := find_connection(flow, connections)) is not None:
            return Trace(
                by=TraceDecision.CONNECTION, service=key if service else None, server=entry.server, expires_s=entry.expires_s
            )
        if service is None:
            return Trace(by=TraceDecision.NO_SERVICE)
        client = address_number(flow.client.address)
        template = service.templates.get(network_of(client, service.entry))
        if template is not None and (server := service.persistent_server(template, now)):
            expires_s = max(0.0, template.expires_at - now)
            return Trace(by=TraceDecision.TEMPLATE, service=key, server=server.entry.endpoint, expires_s=expires_s)
        # A pick rebinds the scheduler's attributes and never mutates them, so a shallow copy protects the original.
        picked = copy(service.scheduler).pick(service.servers, fold(client), flow.client.port)
        if picked is None:
            return Trace(by=TraceDecision.NO_SERVER, service=key)
        assert isinstance(picked, Server)
        return Trace(by=TraceDecision.SCHEDULER, service=key, server=picked.entry.endpoint)

    @staticmethod
    def half_close(assignment: Assignment) -> None:
        """Count the connection as inactive: one side has finished (FIN_WAIT in IPVS)."""
        if not assignment.inactive:
            assignment.inactive = True
            assignment.server.active -= 1
            assignment.server.inactive += 1

    @staticmethod
    def set_answered(assignment: Assignment, *, answered: bool) -> None:
        """Mark a UDP session as answered, which excludes it from the thresholds, or as unanswered again."""
        server = assignment.server
        server.answered += answered - assignment.answered
        assignment.answered = answered
        if server.entry.upper_threshold:
            server.update_overload()

    @staticmethod
    def close(assignment: Assignment, ended_at: float) -> None:
        """Remove the connection from the counters of its server and its template, whose timeout restarts at ``ended_at``."""
        server = assignment.server
        if assignment.inactive:
            server.inactive -= 1
        else:
            server.active -= 1
        if assignment.answered:
            server.answered -= 1
        if (template := assignment.template) is not None:
            template.controlled -= 1
            template.expires_at = max(template.expires_at, ended_at + assignment.service.entry.persistence_timeout_s)
        if server.entry.upper_threshold:
            server.update_overload()

    def expire(self, now: float) -> None:
        for service in self._template_owners():
            service.templates.expire(now)

    def _template_owners(self) -> Iterable[Service]:
        """Return one service for each set of templates: for a group, its oldest member."""
        return reversed({id(service.templates): service for service in reversed(self.services.values())}.values())

    # -- observation -------------------------------------------------------------------------------------------

    def observe(self) -> list[ServiceState]:
        """Return every service, its servers in the order in which they were added."""
        return [_service_state(service) for service in self.services.values()]

    def templates(self, now: float) -> list[Connection]:
        """Return the persistence templates as connections from port 0."""
        return [
            to_connection(service.entry, network, template, now)
            for service in self._template_owners()
            for network, template in service.templates.items()
            if service.server_of(template) is not None
        ]

    def drop_templates(self, matches: Callable[[Connection], bool], now: float) -> int:
        """Remove the templates that match, unless they control an open connection; return how many."""
        dropped = 0
        for service in self._template_owners():
            for network, template in list(service.templates.items()):
                if not template.controlled and matches(to_connection(service.entry, network, template, now)):
                    service.templates.remove(network)
                    dropped += 1
        return dropped


def _group_number(entry: ServiceEntry) -> int | None:
    return None if entry.persistence_group is None else entry.persistence_group.number


def find_connection(flow: Flow, connections: Iterable[Connection]) -> Connection | None:
    """Return the connection that a packet belongs to, among ``connections``."""
    ends = (flow.protocol, flow.client, flow.virtual)
    for connection in connections:
        if (connection.protocol, connection.client, connection.virtual) == ends and not connection.template:
            return connection
    return None


def _pick_another(service: Service, client: int, port: int, tried: tuple[Server, ...]) -> Candidate | None:
    """Pick a server that was not tried, by temporarily marking the tried ones as overloaded, which all schedulers skip.

    The hash schedulers pick a substitute only with their fallback flag, which is therefore set for this pick.
    """
    scheduler = service.scheduler
    overloaded, flags = [server.overloaded for server in tried], scheduler.flags
    for server in tried:
        server.overloaded = True
    scheduler.flags |= {"sh-fallback", "mh-fallback"}
    picked = scheduler.pick(service.servers, client, port)
    scheduler.flags = flags
    for server, before in zip(tried, overloaded, strict=True):
        server.overloaded = before
    return picked


def _scheduler(entry: ServiceEntry) -> Scheduler:
    """Return a new scheduler. An unsupported one is replaced by wlc, as ``unsupported_features`` has reported."""
    return SCHEDULERS.get(entry.scheduler, SCHEDULERS["wlc"])(entry.scheduler_flags)


def _service_state(service: Service) -> ServiceState:
    is_tcp = service.entry.key.protocol is Protocol.TCP
    servers = tuple(
        ServerState(
            server=server.entry,
            active=server.active,
            inactive=server.inactive,
            answered=server.answered,
            persistent=server.templates,
            overloaded=server.overloaded,
            half_open=server.half_open,
            handshakes=server.handshakes() if is_tcp else None,
            ended_without_data=server.ended_without_data if is_tcp else None,
            traffic=Traffic(connections=server.total, bytes_in=server.bytes_in, bytes_out=server.bytes_out),
        )
        for server in reversed(service.servers)
    )
    counted = (*service.servers, *service.retained.values())
    traffic = Traffic(
        connections=service.total,
        bytes_in=service.removed_bytes_in + sum(server.bytes_in for server in counted),
        bytes_out=service.removed_bytes_out + sum(server.bytes_out for server in counted),
    )
    completed = service.completed + sum(server.handshakes().succeeded for server in counted if server.attempts)
    replies = traffic.bytes_out if is_tcp else service.udp_replies
    return ServiceState(
        service=service.entry,
        servers=servers,
        traffic=traffic,
        refused=dict(service.refused),
        listen_error=service.listen_error,
        clients=ClientOutcomes(service.total, service.total, completed, replies=replies),
    )
