"""The history of periodic samples: the values of the dashboard's charts, and the counters of ``GET /api/v1/rates``.

Every sample is kept for an hour, and the charts also have five-minute summaries for a day. They draw the rates of the snapshot,
not differences between counters, and their times are monotonic. Neither a counter reset nor a step of the system clock can
therefore draw a spike. An unknown value is stored as NaN, and leaves a gap in the chart.
"""

from __future__ import annotations

import enum
import math
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final, Generic, NamedTuple, TypeVar

import msgspec

from relevo.model.service_names import title
from relevo.model.snapshot import Snapshot, TrafficRates
from relevo.observe.cluster_nodes import Role, cluster_nodes

INTERVAL_S: Final = 10.0
"""Seconds between samples, unless sampling is too expensive."""
RECENT_S: Final = 3600
"""The period for which every sample is kept."""
MAX_SAMPLES: Final = 361
"""Number of samples kept: one hour, plus one baseline sample."""
SUMMARY_S: Final = 300
MAX_SUMMARIES: Final = 24 * 3600 // SUMMARY_S + 1
MAX_SERVICES: Final = 200
"""Maximum number of virtual servers with their own series; the totals include all of them."""
MAX_SERVERS: Final = 1000
"""Maximum number of real servers with their own series, in configuration order."""
MAX_PEERS: Final = 16
"""Maximum number of peers with their own series. Any host that sends adverts can appear as a peer."""
MAX_BYTES: Final = 16 << 20
"""The memory that follows from these limits: about 4,000 series of 650 values."""
K = TypeVar("K")


class Metric(enum.StrEnum):
    CONNECTIONS = "connections"
    REFUSED = "refused"
    BYTES_IN = "bytes_in"
    BYTES_OUT = "bytes_out"
    OPEN = "open"
    CHECK_DURATION = "check_duration"
    MASTER = "master"
    """The part of the VRRP instances of which a node is master, from 0 to 1."""
    FAILED = "failed"
    """1 while a node is unreachable or in FAULT state, otherwise 0."""


class SeriesKey(NamedTuple):
    """Identifies a series. With only a metric, it is that of this node as a whole."""

    metric: Metric
    service: str = ""
    """The ``title`` of a virtual server."""
    server: str = ""
    """The endpoint of one of that service's real servers."""
    peer: str = ""
    """The address of another node."""


class Series(msgspec.Struct, frozen=True, array_like=True):
    key: SeriesKey
    values: list[float | None]


class ChartSamples(msgspec.Struct, frozen=True):
    """Samples for the dashboard's charts."""

    times: list[float] = []
    """When each sample was taken, in Unix seconds by the current clock."""
    series: list[Series] = []
    """The requested series that exist, and those of the nodes. Each has one value for each time."""


class Sample(msgspec.Struct, frozen=True, array_like=True):
    """Traffic counters at one point in time."""

    at: float
    """Time of the sample."""
    connections: int = 0
    """Total connections since the data plane started."""
    bytes_in: int = 0
    """Total bytes from clients since the data plane started."""
    bytes_out: int = 0
    """Total bytes to clients since the data plane started."""
    active: int = 0
    """Number of open connections."""


_COUNTERS: Final = Sample.__struct_fields__[1:]


class _Samples(Generic[K]):
    """A limited number of samples at one resolution. A series that began later is shorter, and ends at the same time."""

    def __init__(self, limit: int, typecode: str = "f") -> None:
        self.times: array[float] = array("d")
        self.series: dict[K, array[float]] = {}
        self._limit = limit
        self._typecode = typecode

    def append(self, at: float, values: dict[K, float]) -> None:
        """Add a sample. Series without a value are discarded."""
        self.series = {key: self.series.get(key) or array(self._typecode) for key in values}
        self.times.append(at)
        del self.times[: -self._limit]
        for key, series in self.series.items():
            series.append(values[key])
            del series[: -self._limit]

    def last(self, key: K, count: int) -> list[float]:
        stored = self.series[key][-count:].tolist() if count and key in self.series else []
        return [math.nan] * (count - len(stored)) + stored

    def count_since(self, at: float) -> int:
        return len(self.times) - bisect_left(self.times, at)


class SampleHistory:
    def __init__(self) -> None:
        self._recent = _Samples[SeriesKey](MAX_SAMPLES)
        self._summaries = _Samples[SeriesKey](MAX_SUMMARIES)
        self._counters = _Samples[tuple[str, str]](MAX_SAMPLES, "d")  # by title and field; a byte count needs all digits
        self._unsummarised = 0  # the number of recent samples since the last summary
        self._peers: dict[str, None] = {}  # the least recently seen first

    def add(self, snapshot: Snapshot, now: float) -> None:
        """Add a sample, and discard the series of removed services and servers. ``now`` is monotonic."""
        values = dict(self._node_values(snapshot))
        is_known = not snapshot.counters_error
        if is_known:
            values.update(_traffic_values(snapshot))
            self._counters.append(snapshot.taken_at, dict(_counter_values(snapshot)))
        kept = (key for key in self._recent.series if (key.peer in self._peers if key.peer else not is_known))
        known = {key: math.nan if value is None else value for key, value in values.items()}
        self._recent.append(now, dict.fromkeys(kept, math.nan) | known)
        self._unsummarised += 1
        if now - (self._summaries.times[-1] if self._summaries.times else self._recent.times[0]) >= SUMMARY_S:
            summaries = {key: summarise(key.metric, self._recent.last(key, self._unsummarised)) for key in self._recent.series}
            self._summaries.append(now, summaries)
            self._unsummarised = 0

    def query(self, keys: Iterable[SeriesKey], range_s: float, now: float, offset: float) -> ChartSamples:
        """Return the last ``range_s`` seconds of some series and of all nodes. ``offset`` converts to Unix seconds."""
        start = now - range_s
        if range_s <= RECENT_S:
            summarised, recent = 0, self._recent.count_since(start)
        else:
            summarised, recent = self._summaries.count_since(start), self._unsummarised
        nodes = (key for key in self._recent.series if key.peer or key.metric in (Metric.MASTER, Metric.FAILED))
        series = [
            Series(key, [_or_none(value) for value in self._summaries.last(key, summarised) + self._recent.last(key, recent)])
            for key in dict.fromkeys((*keys, *nodes))
            if key in self._recent.series
        ]
        times = [*_last(self._summaries.times, summarised), *_last(self._recent.times, recent)]
        return ChartSamples([at + offset for at in times], series)

    def counters(self) -> dict[str, list[Sample]]:
        """Return the samples by ``title`` of a virtual server, oldest first. The empty name has the totals."""
        samples = {}
        for name in dict.fromkeys(name for name, _ in self._counters.series):
            columns = [list(map(int, self._counters.series[name, field])) for field in _COUNTERS]
            times = _last(self._counters.times, len(columns[0]))
            samples[name] = list(map(Sample, times, *columns))
        return samples

    def _node_values(self, snapshot: Snapshot) -> Iterator[tuple[SeriesKey, float | None]]:
        instances = snapshot.vrrp.instances
        for node in cluster_nodes(snapshot)[: MAX_PEERS + 1]:
            peer, is_known = node.address, node.role is not Role.UNKNOWN
            if peer:
                self._peers[peer] = self._peers.pop(peer, None)
                yield SeriesKey(Metric.CONNECTIONS, peer=peer), node.rate
            master = min(1.0, len(node.masters) / len(instances)) if instances else float(node.role is Role.ACTIVE)
            yield SeriesKey(Metric.MASTER, peer=peer), master if is_known else None
            yield SeriesKey(Metric.FAILED, peer=peer), float(node.role in (Role.FAULT, Role.UNREACHABLE)) if is_known else None
        self._peers = dict.fromkeys(list(self._peers)[-MAX_PEERS:])


def summarise(metric: Metric, values: Iterable[float]) -> float:
    """Combine successive values into their mean. For check durations the maximum is used, so that a slow check stays visible."""
    known = [value for value in values if not math.isnan(value)]
    if not known:
        return math.nan
    return max(known) if metric is Metric.CHECK_DURATION else sum(known) / len(known)


def _counter_values(snapshot: Snapshot) -> Iterator[tuple[tuple[str, str], float]]:
    for field in _COUNTERS:
        yield ("", field), snapshot.balancer.total(field)
    for service in snapshot.balancer.services[:MAX_SERVICES]:
        name = title(service)
        yield from (((name, field), getattr(service, field)) for field in _COUNTERS)


def _traffic_values(snapshot: Snapshot) -> Iterator[tuple[SeriesKey, float | None]]:
    services = snapshot.balancer.services
    open_counts = [service.established for service in services]
    yield from _rates("", snapshot.balancer.rates, sum(open_counts))
    named = [(title(service), service) for service in services[:MAX_SERVICES]]
    for (name, service), open_count in zip(named, open_counts, strict=False):
        yield from _rates(name, service.rates, open_count)
    for name, server in islice(((name, server) for name, service in named for server in service.servers), MAX_SERVERS):
        endpoint = server.endpoint
        rate = server.rates.connections if server.rates else None
        yield SeriesKey(Metric.CONNECTIONS, name, endpoint), rate if server.in_plane else 0.0
        yield SeriesKey(Metric.OPEN, name, endpoint), server.established
        yield SeriesKey(Metric.CHECK_DURATION, name, endpoint), server.check_duration_s


def _rates(service: str, rates: TrafficRates | None, open_count: int) -> Iterator[tuple[SeriesKey, float | None]]:
    yield SeriesKey(Metric.OPEN, service), open_count
    for metric in (Metric.CONNECTIONS, Metric.REFUSED, Metric.BYTES_IN, Metric.BYTES_OUT):
        yield SeriesKey(metric, service), getattr(rates, metric) if rates else None


def _last(values: Sequence[float], count: int) -> Sequence[float]:
    return values[len(values) - count :]


def _or_none(value: float) -> float | None:
    return None if math.isnan(value) else value
