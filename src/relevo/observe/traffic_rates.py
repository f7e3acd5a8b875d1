"""The traffic rates of real servers, services and the node, from the recent intervals of ``node.balancer.clients.history``."""

from __future__ import annotations

import functools
import operator
from collections.abc import Iterable, Sequence
from itertools import takewhile
from typing import TYPE_CHECKING, Final

from relevo.model.endpoint import Endpoint, ServiceKey
from relevo.model.plane_state import Traffic
from relevo.model.snapshot import TrafficRates

if TYPE_CHECKING:  # ``relevo status`` imports this module, and must start quickly
    from relevo.node.balancer.clients.history import ClientHistory, Interval, ServiceHistory

MAX_AGE_S: Final = 15.0
"""Seconds without a reading after which the rates are unknown."""


def current_rates(history: ClientHistory, now: float) -> RecentRates:
    return _rates_of_reading(history, history.read_at, is_stale=now - history.read_at > MAX_AGE_S)


@functools.lru_cache(maxsize=1)
def _rates_of_reading(history: ClientHistory, read_at: float, *, is_stale: bool) -> RecentRates:
    """Every snapshot and every hello has rates, so they are calculated once for each reading."""
    return RecentRates(history, is_stale=is_stale)


class RecentRates:
    """The rates that are known. Those of real servers are calculated on request, because most readings are never displayed."""

    def __init__(self, history: ClientHistory, *, is_stale: bool) -> None:
        self._reading = history.reading
        self._known = {} if is_stale else {key: each for key, each in history.services.items() if _recent(each)}
        self._servers: dict[ServiceKey, dict[Endpoint, TrafficRates]] = {}
        self.services = {key: self._of_service(each) for key, each in self._known.items()}
        self.node = total(self.services.values()) if history.services or is_stale else TrafficRates(connections=0.0)

    def servers(self, key: ServiceKey) -> dict[Endpoint, TrafficRates]:
        if key not in self._servers:
            self._servers[key] = self._of_servers(self._known[key]) if key in self._known else {}
        return self._servers[key]

    def _of_service(self, history: ServiceHistory) -> TrafficRates:
        intervals, state = _recent(history), history.state
        replies = [server.traffic.includes_replies(server.server.forwarding) for server in state.servers]
        refused = sum(sum(each.refused.values()) for each in intervals) if self._reading.counts_refusals else None
        traffic = [each.traffic for each in intervals]
        return self._divide(traffic, intervals, refused, has_replies=all(replies) if replies else state.traffic.bytes_out > 0)

    def _of_servers(self, history: ServiceHistory) -> dict[Endpoint, TrafficRates]:
        intervals, rates = _recent(history), {}
        for state in history.state.servers:
            server = state.server
            if traffic := list(takewhile(bool, (each.server(server.endpoint).traffic for each in intervals))):
                has_replies = state.traffic.includes_replies(server.forwarding)
                rates[server.endpoint] = self._divide(traffic, intervals[: len(traffic)], None, has_replies=has_replies)
        return rates

    def _divide(
        self, traffic: Sequence[Traffic | None], intervals: Sequence[Interval], refused: int | None, *, has_replies: bool
    ) -> TrafficRates:
        seconds = sum(each.seconds for each in intervals)
        counts = {name: sum(getattr(each, name) for each in traffic) for name in Traffic.__struct_fields__}
        if refused is not None:
            counts["refused"] = refused
        if self._reading.terminates:  # the proxy sees all replies, but counts no packets
            del counts["packets_in"], counts["packets_out"]
        elif not has_replies:
            del counts["packets_out"], counts["bytes_out"]
        # ``round`` is slow, and many counters are constant.
        return TrafficRates(**{name: round(count / seconds, 3) if count else 0.0 for name, count in counts.items()})


def total(parts: Iterable[TrafficRates]) -> TrafficRates | None:
    """Add rates. Each total covers the parts in which that rate is measured; the result is ``None`` without any part."""
    parts = list(parts)
    sums = {}
    for name in TrafficRates.__struct_fields__:
        if measured := [rate for rate in map(operator.attrgetter(name), parts) if rate is not None]:
            sums[name] = round(sum(measured), 3)
    return TrafficRates(**sums) if parts else None


def _recent(history: ServiceHistory) -> list[Interval]:
    """Return the intervals that the rates cover, the newest first."""
    return list(takewhile(lambda each: each.traffic is not None and each.seconds <= MAX_AGE_S, reversed(history.recent)))
