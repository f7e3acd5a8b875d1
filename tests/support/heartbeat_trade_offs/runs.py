"""The measurements of one run. Times are seconds since its start."""

from __future__ import annotations

import enum
import math
from collections.abc import Callable, Iterator
from itertools import groupby, pairwise
from typing import NamedTuple

User = tuple[str, str]
"""A client and a VIP."""
Period = tuple[float, float]


class Cost(enum.StrEnum):
    OUTAGE = "seconds without service"
    MOVES = "VIP moves"
    LOST = "lost connections"


class Connectivity(NamedTuple):
    """The state of the hosts and the network. It follows from the injected faults, never from what a daemon reports."""

    reaches: set[tuple[str, str, str]]
    """Each client with a node whose service it can use, and their link."""
    reaches_witness: set[str]
    reaches_neighbour: set[str]
    """The nodes that reach a client in their ARP cache on the witness's link."""
    eligible: set[str]
    """The nodes whose daemon runs, and that have no fault of a link, an address or a tracker."""
    heartbeat_s: dict[tuple[str, str], float]
    """The delay by sender and receiver, which is infinite if no packet arrives."""
    advert_s: dict[tuple[str, str, str], float]
    """The delay by sender, receiver and link."""
    arp_s: dict[tuple[str, str, str], float]
    """The time in which the sender's kernel replies to the receiver. It is infinite too if the sender's daemon has exited."""


class State(NamedTuple):
    at: float
    holders: dict[str, str]
    """The nodes that have each VIP."""
    network: Connectivity


class Run(NamedTuple):
    tick_s: float
    states: list[State]
    responders: dict[User, list[str]]
    """The node that has served a client at each tick, or an empty string."""
    moves: dict[User, list[float]]
    lost: dict[User, list[float]]
    fenced: list[tuple[float, str]]
    """The times at which the fence script has powered a node off."""

    def before(self, time: float) -> State:
        return next((state for state in reversed(self.states) if state.at < time), self.states[0])

    def spans(self) -> Iterator[tuple[State, float]]:
        """Yield each state with its end."""
        return zip(self.states, [*(state.at for state in self.states[1:]), math.inf], strict=True)

    def periods(self, holds: Callable[[State], object]) -> list[Period]:
        groups = (list(spans) for is_true, spans in groupby(self.spans(), lambda span: bool(holds(span[0]))) if is_true)
        return [(spans[0][0].at, spans[-1][1]) for spans in groups]

    def silences(self, delay_s: Callable[[Connectivity], float]) -> list[Period]:
        """Return the periods in which nothing arrives, although packets are sent continuously."""
        delays = ((state.at, end, delay_s(state.network)) for state, end in self.spans())
        arrivals = sorted((start + delay, end + delay) for start, end, delay in delays if delay < math.inf)
        gaps, last = [], 0.0
        for start, end in (*arrivals, (math.inf, math.inf)):
            gaps += [(last, start)] * (start > last)
            last = max(last, end)
        return gaps

    def takeovers(self, vip: str, start: float = 0.0, end: float = math.inf) -> list[tuple[float, str]]:
        changes = ((state.at, state.holders[vip], previous.holders[vip]) for previous, state in pairwise(self.states))
        return [(at, node) for at, nodes, previous in changes for node in nodes if node not in previous and start <= at <= end]

    def holders(self, vip: str, start: float, end: float) -> set[str]:
        """Return the nodes that have a VIP at any time of a period."""
        return {*self.before(start).holders[vip], *(node for _, node in self.takeovers(vip, start, end))}

    def outages(self, user: User) -> list[Period]:
        served = (tick for tick, node in enumerate([*self.responders.get(user, ()), "end"]) if node)
        return [((last + 1) * self.tick_s, tick * self.tick_s) for last, tick in pairwise((-1, *served)) if tick > last + 1]
