"""Lays out time series charts, which ``charts.html`` draws as SVG.

Positions are percentages of the plot area, so that a chart fits any width without scaling its labels. Only the curves are in a
stretched coordinate system, of ``WIDTH`` by ``HEIGHT``.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from relevo.observe.cluster_nodes import Node
from relevo.observe.sample_history import INTERVAL_S, ChartSamples, Metric, SeriesKey, summarise
from relevo.web import formatting

WIDTH: Final = 1000
HEIGHT: Final = 200
MAX_POINTS: Final = 120
"""Maximum number of points in a curve; the samples of a longer range are combined."""
COLOURS: Final = 7
"""Number of series colours in ``relevo.css``, and therefore of named series in a chart."""

Values = Sequence[float | None]


class Range(NamedTuple):
    label: str
    seconds: int
    tick_s: int


RANGES: Final = {
    "5m": Range("5 min", 300, 60),
    "15m": Range("15 min", 900, 180),
    "1h": Range("1 h", 3600, 900),
    "6h": Range("6 h", 6 * 3600, 3600),
    "24h": Range("24 h", 24 * 3600, 4 * 3600),
}


class Unit(NamedTuple):
    """How a metric is displayed. The stored values are multiplied by ``factor`` first, so that the axis has round numbers."""

    format: Callable[[float | None], str] = formatting.count
    factor: float = 1.0
    least_maximum: float = 1.0


UNITS: Final = {
    Metric.BYTES_IN: Unit(formatting.bit_rate, 8.0, 1000.0),
    Metric.BYTES_OUT: Unit(formatting.bit_rate, 8.0, 1000.0),
    Metric.CHECK_DURATION: Unit(formatting.latency, least_maximum=0.004),
}


class Curve(NamedTuple):
    """The input for one series of a chart. ``style`` is its CSS class."""

    label: str
    style: str
    values: Values


class DrawnCurve(NamedTuple):
    label: str
    style: str
    line: str
    area: str
    texts: list[str]
    """The formatted value at each point, for the tooltip."""


class Marker(NamedTuple):
    """An event on the time axis. ``style`` is its CSS class."""

    at: float
    style: str
    label: str


class Chart(NamedTuple):
    curves: list[DrawnCurve]
    grid: list[tuple[float, str]]
    """The position and the label of each horizontal grid line."""


class Segment(NamedTuple):
    """A period during which a node kept its role. ``style`` is ``master``, ``partial``, ``backup`` or ``failed``."""

    x: float
    width: float
    style: str


def select_range(requested: str, uptime_s: float) -> str:
    """Return the key of a range. By default, it is the shortest one that covers the daemon's uptime, up to an hour."""
    if requested in RANGES:
        return requested
    return next((key for key in ("5m", "15m") if uptime_s <= RANGES[key].seconds), "1h")


class Timeline:
    """The time axis that all charts of a page share, with the samples and markers on it."""

    def __init__(self, range_key: str, now: float, samples: ChartSamples, markers: Iterable[Marker]) -> None:
        self.range_key = range_key
        self._range = RANGES[range_key]
        step_s = max(INTERVAL_S, self._range.seconds / MAX_POINTS)
        # The axis advances in steps, so that browsers receive a new chart once per step and not once per second.
        self._end = math.ceil(now / step_s) * step_s
        self._start = self._end - self._range.seconds
        self._series = {series.key: series.values for series in samples.series}
        visible = [index for index, at in enumerate(samples.times) if self._start <= at <= self._end]
        # Samples that are one step apart keep their own points, even if jitter puts two of them into one step.
        point_of = (lambda index: samples.times[index] // step_s) if step_s > INTERVAL_S else (lambda index: index)
        self._points = [list(indexes) for _, indexes in groupby(visible, point_of)]
        self.times = [samples.times[indexes[-1]] for indexes in self._points]
        in_range = (marker for marker in markers if self._start <= marker.at <= self._end)
        self.markers = list({(round(self.x(marker.at)), marker.style): marker for marker in in_range}.values())

    def x(self, at: float) -> float:
        return round(100 * (at - self._start) / self._range.seconds, 2)

    @property
    def ticks(self) -> range:
        step_s = self._range.tick_s
        return range(math.ceil(self._start / step_s) * step_s, int(self._end) + 1, step_s)

    def lacks(self, keys: Iterable[SeriesKey]) -> bool:
        """Whether there are samples, but not of all of these series."""
        return bool(self.times) and not all(key in self._series for key in keys)

    def values(self, key: SeriesKey) -> list[float | None]:
        """Return the value of a series at each point."""
        stored = self._series.get(key)
        if stored is None:
            return [None] * len(self._points)
        combined = (
            summarise(key.metric, (value for index in indexes if (value := stored[index]) is not None))
            for indexes in self._points
        )
        return [None if math.isnan(value) else value for value in combined]

    def chart(self, metric: Metric, curves: Sequence[Curve], *, stacked: bool = False) -> Chart:
        """Draw curves on a common vertical axis that starts at 0."""
        unit = UNITS.get(metric, Unit())
        scaled = [[None if value is None else value * unit.factor for value in curve.values] for curve in curves]
        layers, floor = [], [0.0] * len(self.times)
        for values in scaled:
            top = [None if value is None else value + base for value, base in zip(values, floor, strict=True)]
            layers.append((floor, top))
            if stacked:
                floor = [base if value is None else value for value, base in zip(top, floor, strict=True)]
        grid = grid_values(max([unit.least_maximum, *(value for _, top in layers for value in top if value is not None)]))
        drawn = [
            DrawnCurve(curve.label, curve.style, *self._paths(floor, top, grid[-1], stacked), list(map(unit.format, values)))
            for curve, values, (floor, top) in zip(curves, scaled, layers, strict=True)
        ]
        return Chart(drawn, [(round(100 - 100 * value / grid[-1], 2), unit.format(value)) for value in grid])

    def _paths(self, floor: Sequence[float], top: Values, maximum: float, stacked: bool) -> tuple[str, str]:
        """Return the SVG paths of a curve and, if it is stacked, of its area. Unknown values interrupt both."""

        def point(index: int, value: float) -> str:
            return f"{self.x(self.times[index]) * WIDTH / 100:.0f},{HEIGHT - HEIGHT * value / maximum:.1f}".removesuffix(".0")

        line, area = "", ""
        for is_known, group in groupby(enumerate(top), lambda pair: pair[1] is not None):
            if not is_known:
                continue
            run = [(index, value) for index, value in group if value is not None]
            upper = " ".join(point(*pair) for pair in run)
            line += f"M{upper}h0"  # with round caps, a single point is drawn as a dot
            if stacked:
                # After a failover, the peer's rate is unknown up to one sample before this node's average rises. The area ends on
                # the curves below it, because a gap there would look like an outage.
                first, end = run[0][0], run[-1][0]
                last = next((index for index in range(end + 1, min(end + 3, len(floor))) if floor[index]), end)
                area += f"M{upper} {' '.join(point(index, floor[index]) for index in range(last, first - 1, -1))}z"
        return line, area

    def role_bands(self, nodes: Iterable[Node]) -> list[tuple[str, list[Segment]]]:
        """Return the roles of each node over time. A peer that is no longer known is named by its address."""
        names = {key.peer: key.peer for key in self._series if key.metric is Metric.MASTER}
        names |= {node.address: node.name for node in nodes}
        return sorted((name, list(self._segments(peer))) for peer, name in names.items())

    def _segments(self, peer: str) -> Iterator[Segment]:
        masters, failures = (self.values(SeriesKey(metric, peer=peer)) for metric in (Metric.MASTER, Metric.FAILED))
        edges = [*map(self.x, self.times), 100.0]  # a role lasts until the next sample
        styles = list(map(_role_style, masters, failures))
        for style, group in groupby(range(len(styles)), styles.__getitem__):
            indexes = list(group)
            if style:
                yield Segment(edges[indexes[0]], round(edges[indexes[-1] + 1] - edges[indexes[0]], 2), style)


def _role_style(master: float | None, failed: float | None) -> str:
    if master is None or failed is None:
        return ""
    if failed:
        return "failed"
    return "master" if master >= 1 else "partial" if master else "backup"


def grid_values(maximum: float) -> list[float]:
    """Return round values from 0 to at least ``maximum``, with at most four intervals."""
    magnitude = 10.0 ** math.floor(math.log10(maximum / 4))
    step = next(magnitude * digit for digit in (1, 2, 5, 10) if 4 * magnitude * digit >= maximum)
    return [step * index for index in range(math.ceil(maximum / step - 1e-9) + 1)]


def named_curves(values_by_label: Mapping[str, Values]) -> list[Curve]:
    """Give each series a colour, in order."""
    return [Curve(label, f"series-{index}", values) for index, (label, values) in enumerate(values_by_label.items())]


def remainder(label: str, total: Values, parts: Sequence[Curve]) -> Curve:
    """Return the part of a total that the named curves do not cover."""
    covered = [sum(curve.values[index] or 0.0 for curve in parts) for index in range(len(total))]
    values = [None if whole is None else max(0.0, whole - part) for whole, part in zip(total, covered, strict=True)]
    return Curve(label, "series-other", values)
