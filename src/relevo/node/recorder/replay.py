"""Replays a recording through a new node, and compares its decisions with the recorded ones (``relevo replay``).

    outcome = replay(segments)
    outcome.events      # the events, in chronological order
    outcome.difference  # the first call with different decisions, or None

A segment may begin with the snapshot of a node that had been running for a while. The new node then needs some time to catch up,
for example until its timers match the original's. Until then the recorded decisions are shown, but not compared.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby, zip_longest
from typing import Any, Final, get_args

import msgspec
from msgspec.structs import replace

from relevo.fsm.events import ServerChanged
from relevo.model.bfd import BfdSession
from relevo.model.reason import Reason
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    EditServer,
    EditService,
    Operation,
    ServerState,
    ServiceState,
)
from relevo.node.balancer.balancer import Balancer
from relevo.node.balancer.inputs import PeerDigests, ProbeFinished
from relevo.node.balancer.select_bgp_routes import RouteChanged
from relevo.node.cluster.peer_table import PeerTable
from relevo.node.recorder.record_balancer import BalancerStart, ServerEnded, ServersRemoved, TableRead, as_observed
from relevo.node.recorder.record_vrrp import VrrpStart
from relevo.node.recorder.recording_file import Call, Decision, Segment
from relevo.node.recorder.records import Gap
from relevo.node.vrrp.bfd_sessions import MAX_DISCRIMINATOR, MAX_TTL
from relevo.node.vrrp.effects import Effect, InstanceChanged, PeerChanged
from relevo.node.vrrp.engine import VrrpEngine, assume_success
from relevo.node.vrrp.inputs import AddressOperationFailed, BfdReceived, HelloReceived, Input, SendFailed, SocketFailed
from relevo.wire.bfd import ControlPacket, SessionState, encode

CATCH_UP_S: Final = 75.0
"""Seconds after which a resumed node has caught up: the longest retry delay plus a takeover, or a probe with its retries."""
_FAILURES: Final = (SocketFailed, SendFailed, AddressOperationFailed)
_DECISIONS: Final = frozenset(get_args(Decision))


class Crashed(msgspec.Struct, frozen=True):
    """A call raised this error, which would have crashed the process."""

    error: str


EventDetail = Decision | Gap | Crashed


class ReplayEvent(msgspec.Struct, frozen=True):
    """An event in a process at ``clock``, in Unix seconds: a decision, a crash, or a gap in the recording."""

    process: str
    clock: float
    what: EventDetail


class Difference(msgspec.Struct, frozen=True):
    """The first call whose decisions in the replay differ from the recorded ones."""

    recorded: list[ReplayEvent]
    replayed: list[ReplayEvent]


class ReplayResult(msgspec.Struct):
    """The result of a replay. ``compared`` counts the recorded decisions that it has reproduced."""

    events: list[ReplayEvent] = []
    compared: int = 0
    difference: Difference | None = None


def replay(segments: Iterable[Segment], *, ignore_wording: bool = False) -> ReplayResult:
    """Replay the segments of a recording, one process after the other.

    Use ``ignore_wording`` for a recording of another release, which may explain the same decision with a different text.
    """
    outcome = ReplayResult()
    for process, of_process in groupby(segments, lambda segment: segment.process):
        _replay(process, list(_joined_calls(of_process)), outcome, ignore_wording)
    outcome.events.sort(key=lambda event: event.clock)
    return outcome


def _replay(process: str, calls: Sequence[Call], outcome: ReplayResult, ignore_wording: bool) -> None:
    player = _Player()
    for call, following in zip_longest(calls, calls[1:]):
        clock, decisions = player.clock(call), player.run(call)
        recorded = [ReplayEvent(process, clock, event) for event in filter(None, (call.gap, *call.decisions))]
        if process == "balancer":  # old recordings have peers here; these events are shown, but not compared
            outcome.events += [event for event in recorded if isinstance(event.what, PeerChanged)]
            recorded = [event for event in recorded if not isinstance(event.what, PeerChanged)]
        if decisions is None:  # no node, or it has not caught up
            outcome.events += recorded
            outcome.events += [
                ReplayEvent(process, gap_call.clock, decision) for gap_call in call.during_gap for decision in gap_call.decisions
            ]
            continue
        replayed = [ReplayEvent(process, clock, decision) for decision in decisions]
        outcome.events += replayed
        # The decisions of a process's last call may be missing: it was still running, or the process died during it.
        is_unfinished = not recorded and (following is None or _start(following) is not None)
        if replayed == recorded or (ignore_wording and _without_wording(replayed) == _without_wording(recorded)):
            outcome.compared += len(recorded)
        elif outcome.difference is None and not is_unfinished:
            outcome.difference = Difference(recorded, replayed)


def _without_wording(events: Iterable[ReplayEvent]) -> list[EventDetail]:
    """Return the decisions without their explanatory text. Of a reason, only the kind remains."""
    decisions: list[EventDetail] = []
    for event in events:
        match event.what:
            case RouteChanged() as changed:
                decisions.append(replace(changed, text=""))
            case (
                InstanceChanged(reason=Reason(kind=kind))
                | ServerChanged(reason=Reason(kind=kind))
                | ServerEnded(reason=Reason(kind=kind))
            ):
                decisions.append(replace(event.what, reason=Reason(kind)))
            case other:
                decisions.append(other)
    return decisions


def _joined_calls(segments: Iterable[Segment]) -> Iterator[Call]:
    """Yield the calls of all segments. A snapshot is skipped where the previous segment leads up to it without a gap."""
    previous: Segment | None = None
    for segment in segments:
        start = _start(segment.calls[0]) if segment.calls else None
        is_adjacent = previous is not None and previous.number + 1 == segment.number and previous.calls[-1].gap is None
        if is_adjacent and start is not None and start.resumed:
            yield from segment.calls[1:]
        else:
            yield from segment.calls
        previous = segment if segment.calls else None


def _start(call: Call) -> VrrpStart | BalancerStart | None:
    """Return the snapshot that a call has as its input, if it has one."""
    first = call.inputs[0] if call.inputs else None
    return first if isinstance(first, VrrpStart | BalancerStart) else None


class _Player:
    """Replays recorded calls on a node, which it creates at each snapshot and discards at each gap."""

    def __init__(self) -> None:
        self._node: ReplayedEngine | ReplayedBalancer | None = None
        self._consumed: deque[float] = deque()
        self._offset = 0.0

    def clock(self, call: Call) -> float:
        """Return the time of a call in Unix seconds. Only calls with a decision have it; the others use the last offset."""
        if call.clock:
            self._offset = call.clock - call.at
        return call.at + self._offset

    def run(self, call: Call) -> tuple[EventDetail, ...] | None:
        """Replay a call and return its decisions; ``None`` if they cannot be compared."""
        start = _start(call)
        if call.gap is not None:
            self._node = None
        elif isinstance(start, VrrpStart):
            self._node = ReplayedEngine(start, self._next_consumed)
        elif isinstance(start, BalancerStart):
            self._node = ReplayedBalancer(start, self._next_consumed)
        if self._node is None:
            return None
        self._consumed = deque(call.taken)
        try:
            effects = self._node.begin(call.at) if start is not None else self._node.call(call.inputs, call.at)
        except (MemoryError, TimeoutError):
            raise  # the caller's limits on a replay
        except Exception as error:  # reproducing a crash is one purpose of a recording
            self._node = None
            return (Crashed(f"{type(error).__name__}: {error}"),)
        decisions: tuple[Any, ...] = tuple(effect for effect in effects if type(effect) in _DECISIONS)
        return decisions if call.at >= self._node.settled_at else None

    def _next_consumed(self) -> float:
        """Return the next recorded random number or time. A replay that has diverged may consume more than were recorded."""
        return self._consumed.popleft() if self._consumed else 0.5


class ReplayedEngine:
    """A VRRP engine whose decisions are compared from ``settled_at`` on. ``next_value`` returns the recorded numbers and times.

    A snapshot has the states but not the timers. The new engine therefore opens sockets and retries at other times than the
    original did, and the recording has no results for these operations. Until ``settled_at``, they are assumed to succeed.
    """

    def __init__(self, start: VrrpStart, next_value: Callable[[], float]) -> None:
        self.settled_at = -math.inf
        self._start = start
        # An engine's first random numbers become its BFD discriminators. These values reproduce those in the recorded packets.
        numbers = iter([(session.discriminator - 0.5) / MAX_DISCRIMINATOR for session in start.sessions])
        self._engine = VrrpEngine(
            start.configuration, start.world, start, draw=lambda: next(numbers, None) or next_value(), utc=next_value
        )

    def begin(self, now: float) -> Sequence[Effect]:
        """Start the engine. A resumed one gets its sockets, the peers' heartbeats and its BFD sessions immediately."""
        effects = self._engine.start(now)
        if not self._start.resumed:
            return effects
        self.settled_at = math.inf if self._start.fails else now + CATCH_UP_S
        assume_success(self._engine, effects, now)
        assume_success(self._engine, self._engine.receive_all(self._start.directors + self._start.unreachable, now), now)
        declared = {session.name: session for session in self._start.configuration.bfd_sessions}
        for session in self._start.sessions:
            if session.up:
                self._engine.receive_all(_handshake(declared[session.name], session.neighbour), now)
        return ()

    def call(self, inputs: Sequence[Input], now: float) -> Sequence[Effect]:
        """Pass inputs to the engine, or run its timers if there are none."""
        effects = self._engine.receive_all(inputs, now) if inputs else self._engine.expire(now)
        if now >= self.settled_at:
            return effects
        if any(isinstance(observed, _FAILURES) for observed in inputs):  # the original and the replay retry at different times
            self.settled_at = max(self.settled_at, now + CATCH_UP_S)
        return assume_success(self._engine, effects, now)


def _handshake(session: BfdSession, neighbour: int) -> list[Input]:
    """Return the packets that a neighbour sends until both ends are up. An established session does not repeat them."""
    down = ControlPacket(SessionState.DOWN, session.multiplier, neighbour, 0, session.min_tx_s, session.min_rx_s)
    packets = down, replace(down, state=SessionState.UP)
    return [BfdReceived(session.neighbour, MAX_TTL, encode(packet), session.multihop) for packet in packets]


class ReplayedBalancer:
    """A balancer whose decisions are compared from ``settled_at`` on. ``next_value`` returns the recorded random numbers."""

    def __init__(self, start: BalancerStart, next_value: Callable[[], float]) -> None:
        self.settled_at = -math.inf
        self._start = start
        self._balancer = Balancer(next_value)
        self._peers = PeerTable()  # for recordings of releases whose balancer received the hellos

    def begin(self, now: float) -> Sequence[Any]:
        """Bring the balancer to the state of the recorded one."""
        self._balancer.resume(self._start, now)
        if self._start.resumed:
            self.settled_at = max(now, self._start.slow_starts_end_at) + CATCH_UP_S
        return ()

    def call(self, inputs: Sequence[Any], now: float) -> Sequence[Any]:
        """Pass an input to the balancer, or run its timers if there is none; return effects or table operations."""
        if not inputs:
            return self._balancer.expire(now)
        (observed,) = inputs
        match observed:
            case TableRead(deviation=deviation, shared=shared):
                reconciler = self._balancer.reconciler
                return reconciler.differences(_apply_operations(as_observed(reconciler.desired()), deviation), shared=shared)
            case ServersRemoved():
                return observed.decisions(self._balancer.services)
            case ProbeFinished():
                return self._finish(observed, now)
            case HelloReceived():
                self._peers.receive(observed, now)
        if self._peers.rows:
            self._balancer.receive(PeerDigests.of(self._peers.hellos(now).values()), now)
        return self._balancer.receive(observed, now)

    def _finish(self, finished: ProbeFinished, now: float) -> Sequence[Any]:
        """Pass a result to its check. The replay may have chosen another leader, which would change the order of the events.

        The probe is marked as running first: without the results that changed nothing, the replay may not have started it.
        """
        runner = self._balancer.services.checks.runners.get(finished.key)
        if runner is None:
            return ()
        if runner.leader is not None:
            self._balancer.services.checks.promote(runner)
        runner.running = True
        return self._balancer.receive(finished, now)


def _apply_operations(table: Sequence[ServiceState], operations: Iterable[Operation]) -> list[ServiceState]:
    services = {state.service.key: state.service for state in table}
    servers = {state.service.key: {server.server.endpoint: server for server in state.servers} for state in table}
    for operation in operations:
        match operation:
            case AddService(service=service) | EditService(service=service):
                services[service.key] = service
                servers.setdefault(service.key, {})
            case DeleteService(key=key):
                del services[key], servers[key]
            case AddServer(key=key, server=server) | EditServer(key=key, server=server):
                servers[key][server.endpoint] = ServerState(server=server)
            case DeleteServer(key=key, endpoint=endpoint):
                del servers[key][endpoint]
    return [ServiceState(service=service, servers=tuple(servers[key].values())) for key, service in services.items()]
