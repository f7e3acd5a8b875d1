"""The proxy engine: it owns the listeners and the connections, picks a server for each client, and times them out.

The event loop is in ``event_loop``; ``relay`` and ``udp`` forward the data. A TCP connection passes through these
methods::

    accepted ─▶ _connect ─▶ half_closed, or lingering after an error ─▶ relay_closed
                 ▲   │
                 │   ▼
            _retry ◀─ connect_failed     rejected after MAX_TRIES; without a source port it may wait in ``PortQueue``
"""

from __future__ import annotations

import errno
import math
import select
import socket
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from ipaddress import ip_address
from typing import Final

from relevo.host.processes.privileges import raise_descriptor_limit
from relevo.model import Endpoint, PlaneTimeouts, Protocol, ServiceKey
from relevo.model.connection_log import EndReason
from relevo.model.service_table import Connection, ConnectionFilter, Flow, Operation, RetainedServers, ServiceState, Trace
from relevo.planes.interface import Refused, RejectReason
from relevo.planes.proxy.connection_log import LogBuffer
from relevo.planes.proxy.detect_keepalive_probes import Keepalives
from relevo.planes.proxy.event_loop import Loop
from relevo.planes.proxy.failure_reports import SLOW_CONNECT_S, FailureReports
from relevo.planes.proxy.lingering import LingeringRelays
from relevo.planes.proxy.listener import REBIND_S, TcpListener
from relevo.planes.proxy.relay import MAX_TRIES, PipePool, Relay
from relevo.planes.proxy.resource_exhaustion import ExhaustionLog, reason_for_errno
from relevo.planes.proxy.udp import UdpListener
from relevo.planes.proxy.udp_sessions import Address, Session, Sessions
from relevo.planes.user_space import DEFAULT_TIMEOUTS
from relevo.planes.user_space_server import Server, client_address
from relevo.planes.user_space_table import Assignment, Service, ServiceTable
from relevo.wire.proxy_protocol import header

CONNECT_TIMEOUT_S: Final = 5.0
"""If a connection to a server is not established within this time, another server is tried."""
CONNECT_SCAN_S: Final = 0.1
"""Minimum interval between two scans for such connections."""
MOVED_VIP_IDLE_S: Final = 30.0
"""Idle timeout after the VIP has moved. The new master resets connections in use; idle ones continue if the VIP returns."""
SWEEP_S: Final = 5.0
"""Seconds between two scans for idle connections and expired persistence templates."""
SPARE_DESCRIPTORS: Final = 256
"""Descriptors kept free for the control socket, pipes and reconnects."""
_AWAITING_FIN: Final = (4, 5)
"""TCP_FIN_WAIT1 and TCP_FIN_WAIT2 in ``tcpi_state``: the socket has been shut down, and its peer has not closed."""


def connection_limit() -> int:
    """Return how many connections the descriptor limit allows: each relay takes two descriptors."""
    return max(16, (raise_descriptor_limit() - SPARE_DESCRIPTORS) // 2)


class Engine(Loop):
    """The proxy's event loop with its timers."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__(clock)
        self.table = ServiceTable(self._reset_server)
        self.pipes = PipePool()
        self.log = LogBuffer()
        self._end_reason = EndReason.CLOSED  # of a relay without a failed side; ``_abort`` overrides it
        self.sessions = Sessions(self, self.table, self.log)
        # Called for datagrams that get no server.
        self.on_unserved: Callable[[Address, Endpoint], None] = lambda client, virtual: None
        self.exhaustion = ExhaustionLog()
        self.failures = FailureReports()
        self._half_open: Counter[Server] = Counter()  # at the last ``observe``
        self._ports = PortQueue()
        self._keepalives = Keepalives()
        self._lingering = LingeringRelays()
        self.local: frozenset[str] | None = None
        self._elsewhere: frozenset[str] = frozenset()
        self.timeouts = DEFAULT_TIMEOUTS
        self._vip_left_at: dict[str, float] = {}  # when each VIP left this node
        self.max_connections = connection_limit()
        self._relays: set[Relay] = set()
        self._listeners: dict[ServiceKey, TcpListener | UdpListener] = {}
        self._next_overdue = self.now + CONNECT_TIMEOUT_S
        self._next_sweep = self.now + SWEEP_S
        self._next_bind = math.inf
        self._paused: list[TcpListener] = []

    # -- data plane operations ---------------------------------------------------------------------------------

    def apply(self, operations: Sequence[Operation], retained: RetainedServers | None = None) -> list[Refused]:
        """Change the table, then open and close listeners to match."""
        refused = self.table.apply(operations, retained)
        self._reconcile_listeners()
        return refused

    def set_local(self, addresses: frozenset[str], elsewhere: frozenset[str]) -> None:
        """Set the VIPs that are on this node, and those that VRRP has placed on another one.

        No listener is opened on a loopback address that is ``elsewhere``: two daemons on one host both have that address.
        """
        departed = dict.fromkeys((self.local or frozenset()) - addresses, self.clock())
        self._vip_left_at = {address: at for address, at in (self._vip_left_at | departed).items() if address in elsewhere}
        self.local, self._elsewhere = addresses, elsewhere
        self._reconcile_listeners()

    def set_timeouts(self, timeouts: PlaneTimeouts) -> None:
        """Set the idle timeouts, also for existing connections and sessions."""
        self.timeouts = timeouts
        self._next_sweep = self.now
        self.sessions.idle_s = timeouts.udp_s

    def observe(self) -> list[ServiceState]:
        """Return the table with counters that include open connections."""
        for relay in self._relays:
            relay.update_counters()
        self._count_half_open()
        self.table.expire(self.clock())
        return self.table.observe()

    def _count_half_open(self) -> None:
        previous = self._half_open
        self._half_open = Counter(relay.assignment.server for relay in self._relays if not relay.connected)
        for server in (*previous, *self._half_open):
            server.half_open = self._half_open[server]

    def connections(self) -> list[Connection]:
        return [*self._open_connections(), *self.table.templates(self.clock())]

    def _open_connections(self) -> Iterator[Connection]:
        yield from map(self._to_connection, self._relays)
        for listener in self._listeners.values():
            if isinstance(listener, UdpListener):
                yield from listener.connections()

    def trace(self, flow: Flow) -> Trace:
        return self.table.trace(flow, self._open_connections(), self.clock())

    def drop(self, selection: ConnectionFilter) -> int:
        matches = selection.predicate()
        chosen = [relay for relay in self._relays if matches(self._to_connection(relay))]
        for relay in chosen:
            self._abort(relay, EndReason.DROPPED)
        dropped = len(chosen)
        for listener in self._listeners.values():
            if isinstance(listener, UdpListener):
                dropped += listener.drop(matches)
        return dropped + self.table.drop_templates(matches, self.clock())

    def _to_connection(self, relay: Relay) -> Connection:
        state = "SYN_SENT"
        if relay.connected:
            state = _half_closed_state(relay) if relay.assignment.inactive else "ESTABLISHED"
        return Connection(
            protocol=Protocol.TCP,
            client=_client_of(relay),
            virtual=relay.assignment.service.entry.key.endpoint,
            server=relay.assignment.server.entry.endpoint,
            state=state,
            expires_s=max(0.0, self._expires_at(relay) - self.now),
        )

    # -- timers ------------------------------------------------------------------------------------------------

    def _wait_s(self, timeout_s: float | None) -> float:
        if self._deferred:
            return 0.0
        due_at = min(self._next_sweep, self._next_overdue, self._next_bind, self._ports.retry_at, self._lingering.poll_at)
        wait = max(0.0, due_at - self.clock())
        return wait if timeout_s is None else min(wait, timeout_s)

    def _timers(self) -> None:
        if self._ports.retry_at <= self.now:
            for relay in self._ports.due():
                self._resume(relay)
        if self._next_overdue <= self.now:
            self._expire_connect_attempts()
        if self._lingering.poll_at <= self.now:
            self._lingering.poll(self.now)
        if self._next_bind <= self.now:
            self._reconcile_listeners()
        if self._next_sweep <= self.now:
            self._next_sweep = self.now + min(SWEEP_S, self.timeouts.tcp_s / 4)  # ``Keepalives`` needs sweeps within a timeout
            self._sweep()

    def _expire_connect_attempts(self) -> None:
        """Report slow connection attempts, and fail overdue ones. Nearly all succeed at once, so none has its own timer."""
        earliest = self.now + CONNECT_TIMEOUT_S  # deadline of attempts that start after this scan
        for relay in [relay for relay in self._relays if not relay.connected]:
            slow_at = relay.connect_by - CONNECT_TIMEOUT_S + SLOW_CONNECT_S
            if relay.connect_by <= self.now:
                relay.disconnect()
                self.connect_failed(relay, errno.ETIMEDOUT)
            elif slow_at <= self.now:
                self.failures.add(relay.assignment)
                earliest = min(earliest, relay.connect_by)
            else:
                earliest = min(earliest, slow_at)
        self._next_overdue = max(earliest, self.now + CONNECT_SCAN_S)

    def _sweep(self) -> None:
        self._keepalives.review(self._relays, self.timeouts, self.now)
        for relay in [relay for relay in self._relays if self._expires_at(relay) <= self.now]:
            self._abort(relay, EndReason.TIMEOUT)  # this removes it from ``_relays``, hence the copy
        self.sessions.expire(self.now)
        for listener in self._listeners.values():
            if isinstance(listener, UdpListener):
                listener.count_dropped()
        self.table.expire(self.now)

    def _expires_at(self, relay: Relay) -> float:
        """Return when a connection is reset if it stays idle."""
        left_at = self._vip_left_at.get(relay.assignment.service.entry.key.endpoint.address)
        timeout_s = self.timeouts.tcp_fin_s if relay.assignment.inactive else self.timeouts.tcp_s
        expires_at = min(self._keepalives.last_activity(relay) + timeout_s, self._lingering.deadline(relay))
        return expires_at if left_at is None else min(expires_at, max(relay.seen, left_at) + MOVED_VIP_IDLE_S)

    def close(self) -> None:
        self.sessions.close_all()
        for listener in self._listeners.values():
            listener.close()
        for relay in list(self._relays):
            self._abort(relay, EndReason.SHUTDOWN)
        for relay in self._ports.due():
            self.refuse(relay, relay.assignment.service, EndReason.SHUTDOWN)
        self.pipes.close()
        super().close()

    # -- listeners ---------------------------------------------------------------------------------------------

    def _needs_listener(self, service: Service) -> bool:
        address = service.entry.key.endpoint.address
        if address in self._elsewhere and ip_address(address).is_loopback:
            return False
        return bool(service.servers)

    def pause(self, listener: TcpListener, pause_s: float) -> None:
        """Stop watching a listener that cannot accept now, or its event would recur. ``_reconcile_listeners`` resumes it."""
        assert listener.socket is not None
        self.unwatch(listener.socket.fileno())
        self._paused.append(listener)
        self._next_bind = min(self._next_bind, self.now + pause_s)

    def _reconcile_listeners(self) -> None:
        """Resume paused listeners, and give each service with servers a listener. A failed bind is retried after ``REBIND_S``."""
        self._next_bind = math.inf
        for paused in self._paused:
            if paused.socket is not None:
                self.watch(paused.socket.fileno(), select.EPOLLIN, paused.on_event)
        self._paused.clear()
        for key in self._listeners.keys() - self.table.services.keys():
            self._listeners.pop(key).close()
        for key, service in self.table.services.items():
            listener, wanted = self._listeners.get(key), self._needs_listener(service)
            # A service that was deleted and added again has the same key, but its listener belongs to the old object.
            if listener is not None and (listener.service is not service or not wanted):
                self._listeners.pop(key).close()
                listener = None
            if not wanted:
                service.listen_error = "" if service.servers else "no server"
            elif listener is None:
                self._open_listener(key, service)

    def _open_listener(self, key: ServiceKey, service: Service) -> None:
        listener = TcpListener(self, self, service) if key.protocol is Protocol.TCP else UdpListener(self, self, service)
        try:
            listener.open()
        except (OSError, OverflowError) as error:  # OverflowError: the port is above 65535
            service.listen_error = f"cannot listen on {key.endpoint}: {getattr(error, 'strerror', None) or error}"
            self._next_bind = self.now + REBIND_S
            return
        service.listen_error = ""
        self._listeners[key] = listener

    # -- connections -------------------------------------------------------------------------------------------

    def free_connections(self) -> int:
        """Return how many more connections the free descriptors allow. If there are none, UDP sessions are evicted."""
        limit = self.session_capacity()
        while self.sessions.count >= limit and self.sessions.evict():
            self.sessions.close_spare()
        return (limit - self.sessions.count + 1) // 2

    def session_capacity(self) -> int:
        """Return the number of descriptors not used by connections and listeners."""
        return 2 * (self.max_connections - len(self._relays) - len(self._ports.waiting)) - len(self._listeners)

    def accepted(self, service: Service, relays: Iterable[Relay]) -> None:
        """Connect new clients to servers, or reset them."""
        self._next_overdue = min(self._next_overdue, self.now + SLOW_CONNECT_S)
        for relay in relays:
            assignment = self.table.open(service, relay.address, relay.port, self.now)
            if isinstance(assignment, Assignment):
                relay.assignment = assignment
                self._connect(relay)
            else:
                self.refuse(relay, service)  # the table has counted it

    def _connect(self, relay: Relay) -> None:
        server = relay.assignment.server
        entry = server.entry
        if self._ports.exhausted and entry.endpoint in self._ports.exhausted:
            self._handle_failed_attempt(relay, RejectReason.NO_PORT)
            return
        preface = b""
        if entry.proxy_protocol:
            preface = header(entry.proxy_protocol, _client_of(relay), relay.assignment.service.entry.key.endpoint)
        server.attempts += 1
        server.connections.add(relay)
        self._relays.add(relay)
        relay.connect_by = self.now + CONNECT_TIMEOUT_S
        relay.connect(server, preface)

    def connect_failed(self, relay: Relay, error: int = 0) -> None:
        """Handle a failed connection attempt; none of the client's data has been sent yet."""
        server, reason = relay.assignment.server, reason_for_errno(error)
        server.connections.discard(relay)
        self._relays.discard(relay)
        if reason is RejectReason.CONNECT_FAILED:
            server.failed += error == errno.ETIMEDOUT
            server.refused += error != errno.ETIMEDOUT
            self.failures.add(relay.assignment)
        else:
            server.attempts -= 1  # a local error: no SYN was sent
        self._handle_failed_attempt(relay, reason)

    def _handle_failed_attempt(self, relay: Relay, reason: RejectReason) -> None:
        """Queue a client whose attempt failed until a source port is free, or else try another server.

        The retry is deferred, because this is also called in the middle of a table change and from the relay's callbacks.
        At that moment, the scheduler could still select a server that is being removed.
        """
        server = relay.assignment.server
        self.exhaustion.record(reason, server.entry.endpoint, refused=False)
        if reason is not RejectReason.NO_PORT or not self._ports.enqueue(relay, self.now):
            self.table.close(relay.assignment, self.now)
            relay.tried = (*relay.tried, server)
            self.defer(lambda: self._retry(relay, reason))

    def _resume(self, relay: Relay) -> None:
        """Connect a client that was queued for a source port, unless its server has been removed."""
        service, server = relay.assignment.service, relay.assignment.server
        if self._serves(service) and service.find(server.entry.endpoint) is server:
            self._connect(relay)
        else:
            self._handle_failed_attempt(relay, RejectReason.CONNECT_FAILED)

    def _retry(self, relay: Relay, reason: RejectReason) -> None:
        previous = relay.assignment
        # Another server may still have free ports. But local resource exhaustion must not move a persistent client.
        may_move = reason in (RejectReason.CONNECT_FAILED, RejectReason.NO_ROUTE) or (
            reason is RejectReason.NO_PORT and previous.template is None
        )
        assignment: Assignment | RejectReason = reason
        if may_move and len(relay.tried) < MAX_TRIES and self._serves(previous.service):
            assignment = self.table.open(previous.service, relay.address, relay.port, self.clock(), tried=relay.tried)
        if isinstance(assignment, RejectReason):
            self.reject(previous.service, reason, previous.server.entry.endpoint)
            self.refuse(relay, previous.service, EndReason.CONNECT_FAILED, previous.server)
            return
        relay.assignment = assignment
        self._connect(relay)

    def _serves(self, service: Service) -> bool:
        return self.table.services.get(service.entry.key) is service

    def reject(self, service: Service, reason: RejectReason, endpoint: Endpoint) -> None:
        """Count a client that gets no server. ``endpoint`` is the server or service where the reason arose."""
        service.refused[reason] += 1
        self.exhaustion.record(reason, endpoint, refused=True)

    def refuse(self, relay: Relay, service: Service, reason: EndReason = EndReason.REFUSED, server: Server | None = None) -> None:
        """Reset a client that has no connection to a server. ``server`` is the last one that was tried."""
        relay.reject()
        if self.log.enabled:
            self.log.add((relay.address, relay.port), service, server, self.now - relay.started, (reason, 0, 0))

    def _abort(self, relay: Relay, reason: EndReason) -> None:
        self._end_reason = reason
        relay.abort()
        self._end_reason = EndReason.CLOSED

    def half_closed(self, relay: Relay) -> None:
        self.table.half_close(relay.assignment)

    def lingering(self, relay: Relay) -> None:
        self.table.half_close(relay.assignment)
        self._lingering.add(relay, self.now)

    def relay_closed(self, relay: Relay) -> None:
        if self._lingering.since:
            self._lingering.since.pop(relay, None)
        server = relay.assignment.server
        server.connections.discard(relay)
        server.ended_at = self.now
        if self.log.enabled:
            outcome = (relay.outcome[0] or self._end_reason, *relay.outcome[1:])
            self.log.add((relay.address, relay.port), relay.assignment.service, server, self.now - relay.started, outcome)
        self._relays.discard(relay)
        self.table.close(relay.assignment, self.now)

    def _reset_server(self, server: Server) -> None:
        """Reset every connection to a removed server. A client that is still connecting is sent to another server."""
        self.sessions.close_spare()
        relays: list[Relay] = []
        for connection in list(server.connections):
            if isinstance(connection, Session):
                self.sessions.close(connection, EndReason.SERVER_REMOVED)
            else:
                relays.append(connection)  # type: ignore[arg-type]
        for relay in relays:
            if relay.connected or not self._serves(relay.assignment.service):
                self._abort(relay, EndReason.SERVER_REMOVED)
            else:
                relay.disconnect()
                server.connections.discard(relay)
                self._relays.discard(relay)
                self._handle_failed_attempt(relay, RejectReason.CONNECT_FAILED)


def _half_closed_state(relay: Relay) -> str:
    """Return the state that IPVS would show with NAT: CLOSE_WAIT if only the client has closed its side, otherwise FIN_WAIT."""
    (state,) = relay.server.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)
    return "CLOSE_WAIT" if state in _AWAITING_FIN else "FIN_WAIT"


def _client_of(relay: Relay) -> Endpoint:
    return Endpoint(client_address(relay.address, relay.assignment.service.entry.key), relay.port)


# -- source port exhaustion ----------------------------------------------------------------------------------------------


RETRY_S: Final = 0.25
"""Delay between two attempts."""
PORT_REUSE_S: Final = 2.0
"""With net.ipv4.tcp_tw_reuse, a port is reusable at most this long after its connection ends (tcp_twsk_unique())."""


class PortQueue:
    """Servers with no free source port, and the queued clients. Call ``due`` at ``retry_at``, which is normally infinite.

    Each connection to a server needs a local port, which stays in TIME_WAIT afterwards, so a burst of short connections can use
    them all. Refusing the next clients would be premature, because the ports are reusable within ``PORT_REUSE_S``. Trying each
    client at once would stall all forwarding, because each failed ``connect`` scans the whole range.
    """

    def __init__(self) -> None:
        self.exhausted: set[Endpoint] = set()
        self.retry_at = math.inf
        self.waiting: dict[Relay, float] = {}  # the time at which each was queued
        self._retried: dict[Relay, float] = {}

    def enqueue(self, relay: Relay, now: float) -> bool:
        """Record that a relay found no source port; queue it and return True if a port will soon be free."""
        server = relay.assignment.server
        self.exhausted.add(server.entry.endpoint)
        self.retry_at = min(self.retry_at, now + RETRY_S)
        since = self._retried.get(relay, now)
        if now - min(since, server.ended_at) >= PORT_REUSE_S:
            return False
        self.waiting[relay] = since
        return True

    def due(self) -> list[Relay]:
        """Allow all servers to be tried again; return the queued relays, oldest first."""
        self.exhausted.clear()
        self._retried, self.waiting, self.retry_at = self.waiting, {}, math.inf
        return list(self._retried)
