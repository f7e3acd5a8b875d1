"""Derives the outcomes of a service's clients from two readings of its counters, in the same way for every data plane."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Final, NamedTuple

from relevo.model import Endpoint, Protocol
from relevo.model.service_table import TRANSLATING, ClientOutcomes, Handshakes, ServerState, ServiceState

NEARLY_ALL: Final = 0.8
"""The share of connections without data that is a fault. A connection can begin in one interval and end in the next."""
STEADY_SUCCESSES: Final = 4
"""Successes in each of two consecutive intervals that give a service a usual rate. A pool that opens at once has none."""
MIN_REPLY_SHARE: Final = 0.1
"""IPVS counts ICMP errors as replies, so a few of them do not show that a UDP service replies."""

_NONE: Final = Handshakes()


class Interval(NamedTuple):
    """The outcomes between two readings."""

    seconds: float
    attempts: int = 0
    forwarded: int = 0
    completed: int = 0
    known_failed: int = 0
    carries_data: bool = False
    refused: int = 0
    """Further clients, for which the data plane had no server."""
    handshakes: Handshakes = _NONE
    ended_without_data: int = 0
    silent_servers: dict[Endpoint, int] = {}
    """The servers that have sent no data on nearly all of their new connections, with the number of those."""

    @property
    def failed(self) -> int:
        return max(0, self.attempts - self.completed)

    @property
    def completed_per_s(self) -> float:
        return self.completed / self.seconds


class Successes(NamedTuple):
    """The recent attempts of a service, and the share that succeeded. Both are ``None`` if they are not measured."""

    attempts: int | None = None
    rate: float | None = None


def measure(earlier: ServiceState | None, state: ServiceState, seconds: float) -> Interval:
    """Return the outcomes since an ``earlier`` reading, or since the counters were 0."""
    earlier = earlier or ServiceState(service=state.service)
    is_udp = state.service.key.protocol is Protocol.UDP
    if state.clients is not None and is_counted(state):
        clients = state.clients.since(earlier.clients or ClientOutcomes())
    else:
        clients = _estimate(earlier, state)
    attempts = clients.arrived
    has_replies = clients.replies or state.traffic.bytes_out != earlier.traffic.bytes_out
    if is_udp and not has_replies and state.traffic.bytes_in > earlier.traffic.bytes_in:
        # The replies on established flows have stopped too. The proxy counts no packets.
        attempts = max(attempts, state.traffic.packets_in - earlier.traffic.packets_in, 1)
    handshakes = _NONE
    ended_without_data = 0
    silent = {}
    before = {server.server.endpoint: server for server in earlier.servers}
    for server in state.servers:
        old = before.get(server.server.endpoint) or ServerState(server=server.server)
        new = (server.handshakes or _NONE).since(old.handshakes or _NONE)
        ended = max(0, (server.ended_without_data or 0) - (old.ended_without_data or 0))
        flows = server.traffic.connections - old.traffic.connections
        handshakes += new
        ended_without_data += ended
        if ended >= NEARLY_ALL * new.succeeded > 0:
            silent[server.server.endpoint] = ended
        elif is_udp and flows > 0 and server.traffic.bytes_out == old.traffic.bytes_out:
            silent[server.server.endpoint] = flows
    return Interval(
        seconds,
        attempts=attempts,
        forwarded=clients.forwarded,
        completed=clients.completed,
        known_failed=clients.known_failed,
        carries_data=clients.replies > 0,
        refused=max(0, state.refused.get("no_destination", 0) - earlier.refused.get("no_destination", 0)),
        handshakes=handshakes,
        ended_without_data=ended_without_data,
        silent_servers=silent,
    )


def _estimate(earlier: ServiceState, state: ServiceState) -> ClientOutcomes:
    """Return an upper limit of the successes, from the traffic counters: each needs a reply."""
    connections = max(0, state.traffic.connections - earlier.traffic.connections)
    if not is_translated(state) or state.service.key.mark:  # a mark may also select one-way UDP
        return ClientOutcomes(connections, connections, connections)
    packets = max(0, state.traffic.packets_out - earlier.traffic.packets_out)
    replies = packets if state.service.key.protocol is Protocol.UDP else 0
    return ClientOutcomes(connections, connections, min(connections, packets), replies=replies)


def is_counted(state: ServiceState) -> bool:
    """Whether the data plane counts the outcomes. On ``ipvs``, the clients may use an interface that is not observed."""
    if state.clients is None:
        return False
    return state.clients.arrived > 0 or not state.traffic.connections


def is_translated(state: ServiceState) -> bool:
    return all(server.server.forwarding in TRANSLATING for server in state.servers)


def has_replied(state: ServiceState) -> bool:
    """Whether a UDP service has sent replies, unlike a one-way service such as syslog."""
    if state.clients is not None and is_counted(state):
        return state.clients.completed > 0
    return state.traffic.packets_out > MIN_REPLY_SHARE * state.traffic.packets_in


def usual_rate(intervals: Sequence[Interval]) -> float:
    """Return the highest successes per second that two consecutive intervals have reached; 0 without steady traffic."""
    steady = (pair for pair in itertools.pairwise(intervals) if min(each.completed for each in pair) >= STEADY_SUCCESSES)
    return max((min(each.completed_per_s for each in pair) for pair in steady), default=0.0)


def successes_in(intervals: Sequence[Interval]) -> Successes:
    attempts = sum(each.attempts + each.refused for each in intervals)
    if not attempts:
        return Successes(0)
    succeeded = sum(each.completed - each.ended_without_data for each in intervals)
    return Successes(attempts, round(min(max(succeeded / attempts, 0.0), 1.0), 4))
