"""The traffic rates of real servers, services and the node, from successive readings of the data plane's counters.

A rate covers the last two intervals between readings. An interval counts only if the server or service was present at both of its
ends and none of its counters decreased, so a reset, a removal or an adopted table causes no spike. Times are monotonic.
"""

from __future__ import annotations

import operator
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

from relevo.model import Endpoint, ServiceKey
from relevo.model.service_table import Traffic
from relevo.observe.snapshot import TrafficRates

if TYPE_CHECKING:  # ``relevo status`` imports this module, and must start quickly
    from relevo.node.balancer.inputs import CountersRead

MIN_INTERVAL_S: Final = 4.0
"""Minimum time between two readings, which normally arrive every 5 s. Changes of the table cause additional ones."""
MAX_AGE_S: Final = 15.0
"""Seconds without a reading after which the rates are unknown."""
INTERVALS: Final = 2

_Counters = tuple[int | None, ...]
"""One counter for each field of ``TrafficRates``, in the same order; ``None`` if it is not measured."""


class _Reading(NamedTuple):
    at: float
    services: dict[ServiceKey, _Counters]
    servers: dict[ServiceKey, dict[Endpoint, _Counters]]


class RateMeter:
    """The rates of real servers are computed on request, because most readings are never displayed."""

    def __init__(self) -> None:
        self._readings: deque[_Reading] = deque(maxlen=INTERVALS + 1)  # the newest first
        self._services: dict[ServiceKey, TrafficRates] = {}
        self._servers: dict[ServiceKey, dict[Endpoint, TrafficRates]] = {}
        self._node: TrafficRates | None = None

    def sample(self, read: CountersRead, now: float) -> None:
        """Record a reading of the counters."""
        if self._readings and now - self._readings[0].at < MIN_INTERVAL_S:
            return
        if self._is_stale(now):
            self._readings.clear()
        reading, packets = _Reading(now, {}, {}), not read.terminates
        for state in read.observed:
            replies = [read.terminates or server.traffic.includes_replies(server.server.forwarding) for server in state.servers]
            reading.servers[state.service.key] = {
                server.server.endpoint: _counters(server.traffic, None, packets=packets, replies=measured)
                for server, measured in zip(state.servers, replies, strict=True)
            }
            refused = sum(state.refused.values()) if read.counts_refusals else None
            measured = all(replies) if replies else read.terminates or state.traffic.bytes_out > 0
            reading.services[state.service.key] = _counters(state.traffic, refused, packets=packets, replies=measured)
        self._readings.appendleft(reading)
        self._servers = {}
        self._services = {
            key: rates
            for key in reading.services
            if (rates := _rates([(each.at, each.services.get(key)) for each in self._readings]))
        }
        self._node = total(self._services.values()) if reading.services else TrafficRates(connections=0.0)

    def node(self, now: float) -> TrafficRates | None:
        """Return the total of all services; ``None`` if it is unknown."""
        return None if self._is_stale(now) else self._node

    def service(self, key: ServiceKey, now: float) -> TrafficRates | None:
        return None if self._is_stale(now) else self._services.get(key)

    def servers(self, key: ServiceKey, now: float) -> dict[Endpoint, TrafficRates]:
        """Return the rates of a service's servers, as far as they are known."""
        if self._is_stale(now):
            return {}
        if key not in self._servers:
            readings = [(reading.at, reading.servers.get(key, {})) for reading in self._readings]
            self._servers[key] = {
                endpoint: rates
                for endpoint in readings[0][1]
                if (rates := _rates([(at, servers.get(endpoint)) for at, servers in readings]))
            }
        return self._servers[key]

    def _is_stale(self, now: float) -> bool:
        return not self._readings or now - self._readings[0].at > MAX_AGE_S


def total(parts: Iterable[TrafficRates]) -> TrafficRates | None:
    """Add rates. Each total covers the parts in which that rate is measured; the result is ``None`` without any part."""
    parts = list(parts)
    sums = {}
    for name in TrafficRates.__struct_fields__:
        if measured := [rate for rate in map(operator.attrgetter(name), parts) if rate is not None]:
            sums[name] = round(sum(measured), 3)
    return TrafficRates(**sums) if parts else None


def rates_between(earlier: Traffic, later: Traffic, seconds: float) -> TrafficRates | None:
    """Return the rates between two readings; ``None`` if a counter was reset."""
    return _rates([(seconds, _counters(later)), (0.0, _counters(earlier))])


def _counters(traffic: Traffic, refused: int | None = None, *, packets: bool = True, replies: bool = True) -> _Counters:
    return (
        traffic.connections,
        refused,
        traffic.packets_in if packets else None,
        traffic.packets_out if packets and replies else None,
        traffic.bytes_in,
        traffic.bytes_out if replies else None,
    )


def _rates(readings: Sequence[tuple[float, _Counters | None]]) -> TrafficRates | None:
    """Return the rates over the newest run of readings without a gap or a reset; ``None`` if it has only one reading."""
    start = None
    for (_, newer), (at, older) in pairwise(readings):
        if newer is None or older is None or _has_decreased(newer, older):
            break
        start = at, older
    end_at, last = readings[0]
    if start is None or last is None:
        return None
    seconds = end_at - start[0]
    return TrafficRates(
        **{
            name: 0.0 if new == old else round((new - old) / seconds, 3)  # ``round`` is slow, and many counters are constant
            for name, new, old in zip(TrafficRates.__struct_fields__, last, start[1], strict=True)
            if new is not None and old is not None
        }
    )


def _has_decreased(newer: _Counters, older: _Counters) -> bool:
    return newer != older and any(new < old for new, old in zip(newer, older, strict=True) if old and new is not None)
