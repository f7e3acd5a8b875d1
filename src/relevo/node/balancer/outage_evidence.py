"""Collects the evidence that one TCP service serves no client, and derives a cause and a level from it.

An outage is critical only with evidence that forged packets alone cannot produce:

- The path check fails with every server that it tests.
- A setting of this node stops clients, whatever their address.
- Clients retransmit their SYNs, and the service was serving steadily until then, or has never served a client.

Failing clients without such evidence are a warning.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

import msgspec

from relevo.model import Forwarding
from relevo.model.path_check import TIMEOUT_CAUSES, ClientSample, PathResult, PathStatus
from relevo.model.problem_kinds import Level
from relevo.model.reason import ReasonKind
from relevo.model.service_table import ClientHandshakes, Handshakes, ServiceState
from relevo.node.balancer.inputs import CountersRead, Diagnosed
from relevo.node.balancer.traffic_problems import MIN_HANDSHAKES, mostly_fail

REPEAT_S: Final = 9.0
"""Minimum time between two path checks of a service, because clients can cause a suspicion at any time."""
STEADY_CLIENTS: Final = 10
STEADY_S: Final = 20.0
"""For this long after two intervals with that many successes, the absence of successes is evidence."""
LIFETIME_S: Final = 30.0
"""Evidence expires unless it is renewed within this time, for example because the clients have given up."""
RETRANSMISSIONS_S: Final = 10.0
"""For this long, a retransmitted SYN may belong to a connection that the data plane has already counted."""
FEW_ADDRESSES, MANY_ADDRESSES = 3, 10
"""If a setting may be a ban, fewer than a few dropped clients are no problem, and many at once are critical."""
MAX_SYNS: Final = 8
SYN_BYTES: Final = {False: (57, 64), True: (77, 84)}
"""The packets per connection, and their mean size by whether they are IPv6, if clients send nothing but SYNs."""

_TRANSLATING: Final = frozenset((Forwarding.NAT, Forwarding.FULLNAT))
_NONE: Final = Handshakes()


class Verdict(NamedTuple):
    """The likely cause and the level of an outage."""

    cause: ReasonKind
    level: Level
    by_path_check: bool = False


class _Interval(NamedTuple):
    """The increase of a service's counters between two readings."""

    connections: int
    handshakes: Handshakes | None
    succeeded: int
    """At most this many clients have connected."""
    has_only_syns: bool = False
    """Whether the packets have the size of SYNs. This is used only beside a count of half-open connections."""
    has_other_traffic: bool = False
    """Whether there are more packets than the failing handshakes explain."""

    @classmethod
    def between(cls, earlier: ServiceState | None, state: ServiceState) -> _Interval:
        earlier = earlier or ServiceState(service=state.service)
        before = {server.server.endpoint: server for server in earlier.servers}
        pairs = [(server, before.get(server.server.endpoint)) for server in state.servers]
        handshakes = [new.handshakes.since((old and old.handshakes) or _NONE) for new, old in pairs if new.handshakes]
        total = sum(handshakes, _NONE) if len(handshakes) == len(pairs) else None
        if state.clients is not None:
            if state.clients.arrived:
                return cls._of_clients(state.clients.since(earlier.clients or ClientHandshakes()), total, earlier, state)
            total = None  # the clients may use an interface that is not observed
        half_open = [new.half_open - ((old and old.half_open) or 0) for new, old in pairs if new.half_open is not None]
        connections = max(0, state.traffic.connections - earlier.traffic.connections)
        packets, size = state.traffic.packets_in - earlier.traffic.packets_in, state.traffic.bytes_in - earlier.traffic.bytes_in
        smallest, largest = SYN_BYTES[state.service.key.is_ipv6]
        has_only_syns = 0 < packets <= MAX_SYNS * connections and smallest * packets <= size <= largest * packets
        succeeded = connections if total is None else total.succeeded
        # NAT counts a success at the server's reply, even if that never reaches the client.
        if packets > 0 and all(server.server.forwarding in _TRANSLATING for server in state.servers):
            succeeded = min(succeeded, max(0, state.traffic.packets_out - earlier.traffic.packets_out))
            if 0 < sum(half_open) <= connections:
                succeeded = min(succeeded, connections - sum(half_open))
        return cls(connections, total, succeeded, has_only_syns=has_only_syns and bool(half_open))

    @classmethod
    def _of_clients(
        cls, new: ClientHandshakes, total: Handshakes | None, earlier: ServiceState, state: ServiceState
    ) -> _Interval:
        """Use the observed handshakes. The traffic counters of IPVS are up to two seconds older, so they only supplement them."""
        connections = new.forwarded
        if new.arrived and not new.forwarded:  # IPVS also counts the SYNs that it could not send
            connections = max(0, state.traffic.connections - earlier.traffic.connections)
        answered = connections if total is None else total.succeeded + total.refused
        has_requests = state.traffic.packets_in - earlier.traffic.packets_in > MAX_SYNS * connections
        has_replies = state.traffic.packets_out - earlier.traffic.packets_out > MAX_SYNS * answered
        return cls(connections, total, new.completed, has_other_traffic=has_requests or has_replies)


class _Failures(msgspec.Struct):
    """The connections of a service since its last successful client."""

    last_at: float
    connections: int = 0
    handshakes: Handshakes = _NONE
    is_estimate: bool = False
    """Whether only the size of their packets suggests that they have failed."""
    has_other_traffic: bool = False
    """Whether established connections carried data when the latest of them began."""


class ServiceEvidence(msgspec.Struct, gc=False):
    """The findings about one service. ``verdict`` is set while it has an outage."""

    verdict: Verdict | None = None
    diagnosed_at: float = -math.inf
    has_served: bool = False

    _state: ServiceState | None = None  # at the last reading; ``None`` until there is traffic, which saves memory
    _checked_at: float = -math.inf
    _served_at: float = -math.inf
    _last_succeeded: int = 0
    _steady_at: float = -math.inf
    _refused_at: float = -math.inf
    _verdict_at: float = -math.inf
    _failures: _Failures | None = None
    _is_suspect: bool = False
    # Some servers drop the path check although they serve clients. A check beside successful clients finds that out.
    _check_passes: bool | None = None
    _needs_calibration: bool = False
    _is_flooded: bool = False

    @classmethod
    def starting_at(cls, state: ServiceState) -> ServiceEvidence:
        has_served = any(server.handshakes and server.handshakes.succeeded for server in state.servers)
        return cls(has_served=has_served, _state=state if _has_had_clients(state) else None)

    @property
    def needs_diagnosis(self) -> bool:
        return self._is_suspect or self._needs_calibration or self.verdict is not None

    @property
    def needs_path_check(self) -> bool:
        return self._failures is not None or self._needs_calibration

    def is_due(self, now: float, *, even_if_idle: bool) -> bool:
        """Whether to start a diagnosis after the reading at ``now``."""
        if not (self.needs_diagnosis or (even_if_idle and self._served_at < now)):
            return False
        return now - (self._checked_at if self.needs_path_check else self.diagnosed_at) >= REPEAT_S

    def begin_diagnosis(self, now: float) -> None:
        self._checked_at = now if self.needs_path_check else self._checked_at
        self.diagnosed_at, self._is_suspect = now, False

    def reset(self) -> None:
        """Discard the evidence of an outage."""
        self.verdict, self._failures, self._is_suspect = None, None, False

    # -- counters ----------------------------------------------------------------------------------------------

    def update(self, state: ServiceState, now: float) -> None:
        """Record a reading of the counters."""
        if self._state is None and not _has_had_clients(state) and not state.refused and self.verdict is None:
            return
        earlier, self._state = self._state, state
        if state.refused != (earlier.refused if earlier else {}):
            self._refused_at = now
        has_changed = earlier is None or (earlier.traffic, earlier.clients) != (state.traffic, state.clients)
        if has_changed or self._failures is not None:
            self._count(_Interval.between(earlier, state), now)
        if self.diagnosed_at <= self._served_at < now and self._was_steady(now):
            self._is_suspect = True  # the clients of a busy service have just stopped succeeding, or arriving
        if now - max(self._verdict_at, self._failures.last_at if self._failures else -math.inf) > LIFETIME_S:
            self.verdict = self._failures = None

    def _count(self, new: _Interval, now: float) -> None:
        succeeded = new.succeeded
        # The half-open connections stop growing when the first ones expire, so an outage then continues by this estimate.
        is_estimate = bool(succeeded) and new.has_only_syns and self.verdict is not None
        if succeeded and not is_estimate:
            was_flooded, self._is_flooded = self._is_flooded, new.handshakes is not None and new.handshakes.failed > succeeded
            if self.verdict is not None and self.verdict.by_path_check:
                self._check_passes, self._needs_calibration = None, True
            elif self._check_passes is None and was_flooded and self._is_flooded:  # one such interval also begins an outage
                self._needs_calibration = True
            if succeeded + (self._last_succeeded if now - self._served_at < REPEAT_S else 0) >= STEADY_CLIENTS:
                self._steady_at = now
            self.has_served, self._served_at, self._last_succeeded = True, now, succeeded
            self.reset()
            return
        if new.connections:
            self._failures = self._failures or _Failures(now)
            self._failures.last_at, self._failures.is_estimate, self._is_suspect = now, is_estimate, True
            self._failures.has_other_traffic = new.has_other_traffic
        if self._failures is not None:
            self._failures.connections += new.connections
            self._failures.handshakes += new.handshakes or _NONE

    # -- diagnosis ---------------------------------------------------------------------------------------------

    def conclude(self, state: ServiceState, result: Diagnosed, read: CountersRead, now: float) -> None:
        """Evaluate a diagnosis. The counters must have been read after it ended."""
        key = state.service.key
        paths = [path for path in result.paths if path.service == key]
        sample = next((sample for sample in result.samples if sample.service == key), None)
        statuses = {path.status for path in paths}
        if PathStatus.VERIFIED in statuses:
            self._check_passes = True
        if self._served_at >= self.diagnosed_at:
            if statuses == {PathStatus.FAILED} and self._served_at == now and self._needs_calibration:
                self._check_passes = False
            self._needs_calibration &= not paths
            return
        self._needs_calibration = False
        if self._failures is not None and not paths:  # the first clients have arrived meanwhile, and the path check is due
            return
        verdict = self._by_path_check(paths, sample, now) if statuses == {PathStatus.FAILED} else None
        if verdict is None and self._failures is not None and now - self._failures.last_at <= RETRANSMISSIONS_S:
            verdict = self._of_forwarded_clients(self._failures, state, paths, sample, read, now)
        elif verdict is None and sample is not None and now - self._refused_at > STEADY_S:
            protection = state.flood_protection
            is_restricted = read.denies_clients or bool(protection and (protection.up or protection.limited_sources))
            verdict = self._of_dropped_clients(sample, now, is_restricted=is_restricted)
        if verdict is not None and not self._is_ban(sample, statuses):
            self.verdict, self._verdict_at = verdict, now
        elif self.verdict is not None and (
            self.verdict.by_path_check or (sample and sample.addresses and not sample.are_failing)
        ):
            self.reset()

    def _is_ban(self, sample: ClientSample | None, statuses: set[PathStatus]) -> bool:
        """Whether the servers may only be rejecting a few addresses, while they serve others on established connections."""
        if self._failures is None or not self._failures.has_other_traffic:
            return False
        if self._check_passes and PathStatus.FAILED in statuses:
            return False
        return sample is None or (sample.fault is None and sample.addresses < FEW_ADDRESSES)

    def _by_path_check(self, paths: Sequence[PathResult], sample: ClientSample | None, now: float) -> Verdict | None:
        """Return the verdict for a check that has failed with all servers, unless they may only be dropping the check."""
        if self._failures is None or self._check_passes is False:
            return None
        are_real = mostly_fail(self._failures.handshakes) or not self.has_served
        if sample is not None:
            are_real = sample.are_failing or (sample.addresses > 0 and (are_real or self._was_steady(now)))
        is_renewed = self.verdict is not None and self.verdict.by_path_check
        if not (are_real or is_renewed or self._check_passes):
            return None
        return Verdict(_most_common_cause(paths), Level.CRITICAL, by_path_check=True)

    def _of_forwarded_clients(
        self,
        failures: _Failures,
        state: ServiceState,
        paths: Sequence[PathResult],
        sample: ClientSample | None,
        read: CountersRead,
        now: float,
    ) -> Verdict | None:
        """Return the verdict for clients that reach a server, if the path check does not explain their failure."""
        if failures.connections < MIN_HANDSHAKES:
            return None
        methods = {Forwarding.FULLNAT if read.terminates else server.server.forwarding for server in state.servers}
        statuses = {path.status for path in paths}
        if PathStatus.FAILED in statuses:
            cause = _most_common_cause(paths)
        elif PathStatus.VERIFIED in statuses:
            cause = ReasonKind.REPLIES_LOST if failures.handshakes.succeeded else ReasonKind.SERVERS_IGNORE_CLIENTS
        else:
            cause = TIMEOUT_CAUSES[min(methods)]
        if sample is None or read.terminates:  # XDP hides clients from a capture, and those of a proxy have connected to it
            is_failing = mostly_fail(failures.handshakes) and failures.handshakes.confirmed >= MIN_HANDSHAKES
            return Verdict(cause, self._level(now) if read.terminates else Level.WARNING) if is_failing else None
        if not sample.are_failing:
            return None
        if sample.fault is ReasonKind.NO_ROUTE_TO_CLIENTS and methods <= _TRANSLATING:
            return Verdict(sample.fault, self._level(now, may_be_ban=True) if sample.may_be_ban else Level.CRITICAL)
        if methods == {Forwarding.NAT} and _shares_subnet(sample, state):
            return Verdict(ReasonKind.CLIENTS_IN_SERVER_SUBNET, Level.CRITICAL)
        if failures.is_estimate:
            return Verdict(cause, self.verdict.level if self.verdict else Level.WARNING)
        is_confirmed = statuses >= {PathStatus.FAILED, PathStatus.VERIFIED}  # all clients are hashed to the failing servers
        return Verdict(cause, Level.CRITICAL if is_confirmed else self._level(now))

    def _of_dropped_clients(self, sample: ClientSample, now: float, *, is_restricted: bool) -> Verdict | None:
        """Return the verdict for clients whose SYNs arrive but open no connection."""
        if not sample.are_failing or (is_restricted and sample.fault is None):
            return None
        if sample.fault is None:
            return Verdict(ReasonKind.REPLIES_LOST if sample.are_answered else ReasonKind.CLIENTS_UNANSWERED, self._level(now))
        if sample.addresses >= MANY_ADDRESSES or not (sample.may_be_ban or is_restricted):
            return Verdict(sample.fault, Level.CRITICAL)
        is_ban = sample.addresses < FEW_ADDRESSES and sample.fault is not ReasonKind.NO_ROUTE_TO_CLIENTS
        return None if is_ban else Verdict(sample.fault, self._level(now, may_be_ban=True))

    def _level(self, now: float, *, may_be_ban: bool = False) -> Level:
        """Return the level for failing clients that might be forged, or banned from a service that is otherwise idle."""
        has_never_worked = not self.has_served and not may_be_ban
        stays_critical = self.verdict is not None and self.verdict.level is Level.CRITICAL
        return Level.CRITICAL if stays_critical or has_never_worked or self._was_steady(now) else Level.WARNING

    def _was_steady(self, now: float) -> bool:
        return now - self._steady_at <= STEADY_S


def _has_had_clients(state: ServiceState) -> bool:
    return bool(state.traffic.connections or (state.clients and state.clients.arrived))


def _most_common_cause(paths: Sequence[PathResult]) -> ReasonKind:
    causes = [path.reason.kind for path in paths if path.status is PathStatus.FAILED and path.reason is not None]
    return max(ReasonKind, key=causes.count)


def _shares_subnet(sample: ClientSample, state: ServiceState) -> bool:
    """Whether the servers reply to the clients directly, because both are in one subnet."""
    addresses = (ip_address(server.server.endpoint.address) for server in state.servers)
    return bool(sample.subnet) and all(address in ip_network(sample.subnet) for address in addresses)
