"""The recent outcomes of the clients of each address, port and protocol, in the same form for every data plane.

The problems, the success rate and the traffic rates are functions of this history, and a verified reload compares those.

A data plane has only totals, and subtracting the previous reading is not always right, because a counter can wrap or restart. If
only the successes have wrapped, the difference shows an outage. Taking it as 0 shows a service that has lost its clients. The
history therefore omits an interval in which any counter of the service has decreased.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple

import msgspec

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.plane_state import ClientOutcomes, Handshakes, Traffic, increase
from relevo.model.scheduling import ANY_HASH, has_trait
from relevo.model.service_table import ServerKey, ServerState, ServiceState
from relevo.node.balancer.inputs import CountersRead

MIN_INTERVAL_S: Final = 4.0
"""Minimum length of an interval. The table is read every five seconds, and also after every change."""
SHORT_INTERVAL_S: Final = 2.0
"""The minimum after a diagnosis or a replacement of the servers. IPVS updates its counters no more often."""
KEPT_INTERVALS: Final = 6
"""They cover 20 to 30 s."""
RECENT_INTERVALS: Final = 2
"""The intervals that a rate covers."""
NEARLY_ALL: Final = 0.8
"""The share of connections without data that is a fault. A connection can begin in one interval and end in the next."""
MIN_OTHER_CONNECTIONS: Final = 2
"""One connection without data may merely end in the next interval."""
HALF_OPEN_S: Final = 60.0
"""The minimum time for which an unanswered handshake counts as an active connection: the timeout of ``SYN_RECV``."""
MIN_REFUSALS: Final = 3
"""Fewer attempts that were not forwarded may be those of a banned client, or may be waiting for a server's MAC address."""

_NO_HANDSHAKES: Final = Handshakes()


class ServerInterval(NamedTuple):
    """The increase of a server's counters. ``traffic`` is unknown if the server is new, or if its counters have restarted."""

    traffic: Traffic | None = Traffic()
    handshakes: Handshakes = _NO_HANDSHAKES
    ended_without_data: int = 0
    icmp_errors: int = 0


_IDLE_SERVER: Final = ServerInterval()


class Interval(NamedTuple):
    """The outcomes of a service's clients between two readings."""

    started_at: float
    ended_at: float
    traffic: Traffic | None = Traffic()
    """``None`` if no rate may be derived from this interval or from earlier ones."""
    servers: Mapping[Endpoint, ServerInterval] = {}
    """The servers that were not idle. Only the recent intervals have them, which saves memory."""
    attempts: int = 0
    forwarded: int = 0
    completed: int = 0
    known_failed: int = 0
    carries_data: bool = False
    refused: Mapping[str, int] = {}
    """Further clients that the data plane has refused, by reason."""
    is_full: bool = False
    """Whether all servers were at their ``uthreshold`` at the end."""
    handshakes: Handshakes = _NO_HANDSHAKES
    ended_without_data: int = 0
    silent_servers: Mapping[Endpoint, int] = {}
    """The servers that have sent no data on nearly all of their new connections, with the number of those."""

    def server(self, endpoint: Endpoint) -> ServerInterval:
        return self.servers.get(endpoint, _IDLE_SERVER)

    @property
    def seconds(self) -> float:
        return self.ended_at - self.started_at

    @property
    def failed(self) -> int:
        return max(0, self.attempts - self.completed)

    @property
    def unanswered(self) -> int:
        """The forwarded attempts that were neither completed nor refused."""
        return max(0, self.forwarded - self.completed - self.handshakes.refused)

    @property
    def completed_per_s(self) -> float:
        return self.completed / self.seconds

    @property
    def serves_clients(self) -> bool:
        return self.completed > 0 or self.carries_data


class ServiceHistory(msgspec.Struct, gc=False):
    """The history of one service. ``state`` is the reading at ``read_at``, with which the next interval begins."""

    state: ServiceState
    read_at: float
    intervals: tuple[Interval, ...] = ()
    has_served: bool = False
    has_sent_data: bool = False
    """Whether an interval has had several TCP connections that the servers did not end without data."""
    unserved_s: float = math.inf
    """The total length of the intervals since the last one that served a client."""
    _period_start: float = -math.inf
    _unanswered: tuple[tuple[float, int], ...] = ()
    """The end and the number of unanswered handshakes of each interval that has some, for ``HALF_OPEN_S``."""

    @property
    def latest(self) -> Interval:
        return self.intervals[-1]

    @property
    def recent(self) -> tuple[Interval, ...]:
        """The intervals that a rate covers. They are from the current period as soon as it has one."""
        last = self.intervals[-RECENT_INTERVALS:]
        return tuple(each for each in last if each.started_at >= self._period_start) or last

    def add(self, state: ServiceState, now: float, *, counts_refusals: bool = True) -> None:
        """End the current interval with this reading."""
        self._unanswered = tuple((ended_at, count) for ended_at, count in self._unanswered if now - ended_at < HALF_OPEN_S)
        half_open = sum(count for _, count in self._unanswered)
        new = _measure(self.state, state, self.read_at, now, half_open)
        if new is not None and not counts_refusals:
            new = _with_refusals_of_hash(new, state)
        self.state = state
        self.read_at = now
        if new is None:
            self.invalidate_rates()
            return
        intervals = [*self.intervals, new][-KEPT_INTERVALS:]
        if len(intervals) > RECENT_INTERVALS and (older := intervals[-RECENT_INTERVALS - 1]).servers:
            intervals[-RECENT_INTERVALS - 1] = older._replace(servers={})
        self.intervals = tuple(intervals)
        if new.unanswered:
            self._unanswered += ((now, new.unanswered),)
        self.unserved_s = 0.0 if new.serves_clients else self.unserved_s + new.seconds
        if NEARLY_ALL * new.handshakes.succeeded - new.ended_without_data >= MIN_OTHER_CONNECTIONS:
            self.has_sent_data = True
        if not self.has_served:
            is_measured = state.counts_clients or state.is_translated  # with DR, an estimate counts every attempt as a success
            self.has_served = (is_measured and new.serves_clients) or _has_inherited_connections(state)

    def invalidate_rates(self) -> None:
        if self.intervals:
            self.intervals = (*self.intervals[:-1], self.latest._replace(traffic=None))

    def begin_period(self, state: ServiceState, now: float) -> None:
        """Discard the current interval, so that the next one has only the clients after this reading."""
        self.state = state
        self.read_at = self._period_start = now
        if state.clients is not None and state.clients.completed:
            self.has_served = True

    def forget_outcomes(self) -> None:
        """Keep only the traffic and the successes of the past intervals. New servers must serve as many clients."""
        self.intervals = tuple(
            Interval(each.started_at, each.ended_at, each.traffic, each.servers, completed=each.completed)
            for each in self.intervals
        )


class ClientHistory:
    """The histories of all services in ``reading``, which is from ``read_at``. A service that disappears loses its history."""

    def __init__(self) -> None:
        self.services: dict[ServiceKey, ServiceHistory] = {}
        self.reading = CountersRead(())
        self.read_at = -math.inf
        self.discarded = 0
        """The packets that the host has dropped in the last interval."""
        self.discarded_at: float | None = None
        """When that counter last increased. Its first value has no time, because a data plane can survive a restart."""

    def add(self, reading: CountersRead, now: float, *, begins_period: bool = False) -> None:
        """End the current interval of every service. With ``begins_period``, it is discarded."""
        self.discarded = abs(reading.discarded - self.reading.discarded)
        if reading.discarded > self.reading.discarded and self.read_at > -math.inf:
            self.discarded_at = now
        if not reading.counts_refusals:  # the host also counts the packets that IPVS has forwarded
            self.discarded = min(self.discarded, 1)
        previous, self.services = self.services, {}
        for state in reading.observed:
            key = state.service.key
            history = self.services[key] = previous.get(key) or ServiceHistory(ServiceState(service=state.service), self.read_at)
            if begins_period:
                history.begin_period(state, now)
            elif now - history.read_at >= SHORT_INTERVAL_S:
                history.add(state, now, counts_refusals=reading.counts_refusals)
            if key not in previous:  # its outcomes count from 0, but it has existed for an unknown part of the interval
                history.invalidate_rates()
        self.reading = reading
        self.read_at = now


class HandshakeTotals:
    """The handshakes of each server. The data plane discards them with a server, seconds after they show its failure."""

    def __init__(self) -> None:
        self._latest: dict[ServiceKey, dict[Endpoint, Handshakes]] = {}
        self._removed: dict[ServerKey, Handshakes] = {}

    def record(self, table: Iterable[ServiceState], is_configured: Callable[[ServerKey], object]) -> None:
        """Record every reading, because a server can be removed and return within one interval."""
        previous = self._latest
        self._latest = {
            state.service.key: {server.server.endpoint: server.handshakes for server in state.servers if server.handshakes}
            for state in table
        }
        for key, servers in previous.items():
            for endpoint in servers.keys() - self._latest.get(key, {}).keys():
                self._removed[key, endpoint] = self._removed.get((key, endpoint), _NO_HANDSHAKES) + servers[endpoint]
        self._removed = {server: counted for server, counted in self._removed.items() if is_configured(server)}

    def of(self, key: ServiceKey, endpoint: Endpoint, current: Handshakes | None) -> Handshakes | None:
        """Return a server's totals, given its ``current`` counters in the data plane."""
        if current is None:
            current = self._latest.get(key, {}).get(endpoint)
        earlier = self._removed.get((key, endpoint)) if self._removed else None
        return current if earlier is None else earlier + (current or _NO_HANDSHAKES)


class Successes(NamedTuple):
    """The recent attempts of a service, and the share that succeeded. Both are ``None`` if they are not measured."""

    attempts: int | None = None
    rate: float | None = None

    @classmethod
    def of(cls, history: ServiceHistory, *, expects_data: bool = True) -> Successes:
        recent = history.recent
        attempts = sum(each.attempts + each.refused.get("no_destination", 0) for each in recent)
        if not attempts:
            return cls(0)
        succeeded = sum(each.completed for each in recent)
        if expects_data:
            succeeded -= sum(each.ended_without_data for each in recent)
        return cls(attempts, round(min(max(succeeded / attempts, 0.0), 1.0), 4))


def _measure(earlier: ServiceState, state: ServiceState, started_at: float, now: float, half_open: int) -> Interval | None:
    """Return the outcomes between two readings; ``None`` if a counter of the service has wrapped or restarted."""
    if state == earlier and not state.is_full:
        return _idle_interval(started_at, now)
    traffic = increase(earlier.traffic, state.traffic)
    refused = {
        reason: state.refused.get(reason, 0) - earlier.refused.get(reason, 0) for reason in state.refused | earlier.refused
    }
    if traffic is None or min(refused.values(), default=0) < 0:
        return None
    if state.clients is not None and state.counts_clients:
        clients = increase(earlier.clients or ClientOutcomes(), state.clients)
    else:
        clients = _estimate(state, traffic)
    if clients is None:
        return None
    is_udp = state.service.key.protocol is Protocol.UDP
    attempts = clients.arrived
    if is_udp and traffic.bytes_in and not (clients.replies or traffic.bytes_out):
        # The replies on established flows have stopped too. The proxy counts no packets.
        attempts = max(attempts, traffic.packets_in, 1)
    servers = _measure_servers(earlier, state, half_open)
    return Interval(
        started_at,
        now,
        traffic=traffic,
        servers=servers,
        attempts=attempts,
        forwarded=clients.forwarded,
        completed=clients.completed,
        known_failed=clients.known_failed,
        carries_data=clients.replies > 0,
        refused={reason: count for reason, count in refused.items() if count},
        is_full=state.is_full,
        handshakes=sum((server.handshakes for server in servers.values()), _NO_HANDSHAKES),
        ended_without_data=sum(server.ended_without_data for server in servers.values()),
        silent_servers={endpoint: count for endpoint, server in servers.items() if (count := _silent(server, is_udp=is_udp))},
    )


def _with_refusals_of_hash(new: Interval, state: ServiceState) -> Interval:
    """Count the attempts that IPVS has not forwarded as refused, if its scheduler hashes clients to a server that it cannot use.

    IPVS has no counter for them. Otherwise such attempts have another cause, such as the firewall, which the diagnosis finds.
    """
    refused = new.attempts - new.forwarded
    if refused < MIN_REFUSALS or state.service.key.protocol is not Protocol.TCP:
        return new
    scheduler = state.service.scheduler
    if not has_trait(scheduler, ANY_HASH) or f"{scheduler}-fallback" in state.service.scheduler_flags:
        return new
    if all(server.server.weight and not server.overloaded for server in state.servers):
        return new
    return new._replace(attempts=new.forwarded, refused={"no_destination": refused})


@functools.lru_cache(maxsize=1)
def _idle_interval(started_at: float, now: float) -> Interval:
    """Thousands of idle services share one object."""
    return Interval(started_at, now)


def _measure_servers(earlier: ServiceState, state: ServiceState, half_open: int) -> dict[Endpoint, ServerInterval]:
    active = sum(server.active for server in state.servers)
    open_share = 1 - half_open / active if active > half_open else 0.0  # only the service counts its unanswered handshakes
    before = {server.server.endpoint: server for server in earlier.servers}
    servers = {}
    for server in state.servers:
        endpoint = server.server.endpoint
        old = before.get(endpoint) or ServerState(server=server.server)
        new = ServerInterval(
            # IPVS restores the traffic counters of a server that returns, whereas its handshakes begin at 0.
            traffic=increase(old.traffic, server.traffic) if endpoint in before else None,
            handshakes=increase(old.handshakes or _NO_HANDSHAKES, server.handshakes or _NO_HANDSHAKES) or _NO_HANDSHAKES,
            ended_without_data=_rejected_connections(old, server, open_share),
            icmp_errors=max(0, server.icmp_errors - old.icmp_errors),
        )
        if new != _IDLE_SERVER:
            servers[endpoint] = new
    return servers


def _rejected_connections(earlier: ServerState, server: ServerState, open_share: float) -> int:
    """Return the connections that a server has ended without data, unless they may all be idle ones that a pool has replaced.

    ``open_share`` is the share of the active connections that are not half-open. Only those can belong to a pool.
    """
    ended = (server.ended_without_data or 0) - (earlier.ended_without_data or 0)
    pooled = round(open_share * min(earlier.active, server.active))
    return ended if ended > pooled else 0


def _silent(server: ServerInterval, *, is_udp: bool) -> int:
    """Return the new connections on which a server has sent no data, if those are nearly all of them; otherwise 0."""
    if is_udp:
        if server.traffic is None:
            return 0
        # IPVS updates its counters up to 2 s later than the errors are counted, so the numbers are not equal.
        sends_only_errors = server.icmp_errors > server.traffic.packets_out / 2
        return server.traffic.connections if sends_only_errors or not server.traffic.bytes_out else 0
    succeeded = server.handshakes.succeeded
    return server.ended_without_data if succeeded and server.ended_without_data >= NEARLY_ALL * succeeded else 0


def _estimate(state: ServiceState, traffic: Traffic) -> ClientOutcomes:
    """Return an upper limit of the successes, from the increase of the traffic counters: each needs a reply."""
    connections = traffic.connections
    if not state.is_translated or state.service.key.mark:  # a mark may also select one-way UDP
        return ClientOutcomes(connections, connections, connections)
    replies = traffic.packets_out if state.service.key.protocol is Protocol.UDP else 0
    return ClientOutcomes(connections, connections, min(connections, traffic.packets_out), replies=replies)


def _has_inherited_connections(state: ServiceState) -> bool:
    """Whether some connections are from a peer or from a previous daemon."""
    return state.clients is not None and sum(server.active for server in state.servers) > state.clients.arrived
