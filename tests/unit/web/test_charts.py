"""The layout of charts, and the formatting of their numbers."""

import pytest

from relevo.observe.cluster_nodes import Node, Role
from relevo.observe.sample_history import ChartSamples, Metric, Series, SeriesKey
from relevo.web import formatting
from relevo.web.charts import MAX_POINTS, Curve, Marker, Segment, Timeline, grid_values, select_range

RATE = SeriesKey(Metric.CONNECTIONS)


def timeline(*series, markers=()):
    """Return five minutes that end at 300, with a sample at 0, 20, 40, … percent."""
    return Timeline("5m", 300, ChartSamples([60.0 * n for n in range(len(series[0].values))], list(series)), markers)


@pytest.mark.parametrize(
    ("maximum", "expected"),
    [(1, [0, 0.5, 1]), (30, [0, 10, 20, 30]), (41, [0, 20, 40, 60]), (0.004, [0, 1e-3, 2e-3, 3e-3, 4e-3])],
)
def test_grid_has_round_values_that_cover_the_maximum(maximum, expected):
    assert grid_values(maximum) == pytest.approx(expected)


def test_stacked_curve_starts_at_the_one_below_and_is_interrupted_by_an_unknown_value():
    axis = timeline(Series(RATE, [10, 10, 10]))
    chart = axis.chart(Metric.CONNECTIONS, [Curve("a", "", [10, 10, 10]), Curve("b", "", [10, None, 5])], stacked=True)
    assert chart.grid[-1] == (0, "20")
    assert [curve.line for curve in chart.curves] == ["M0,100 200,100 400,100h0", "M0,0h0M400,50h0"]
    assert chart.curves[1].texts == ["10", formatting.UNKNOWN, "5"]


def test_area_of_a_lost_peer_ends_on_the_traffic_that_this_node_has_taken_over():
    curves = [Curve("local", "", [0, 0, 20]), Curve("peer", "", [20, None, None])]
    peer = timeline(Series(RATE, [0, 0, 20])).chart(Metric.CONNECTIONS, curves, stacked=True).curves[1]
    assert (peer.line, peer.area) == ("M0,0h0", "M0,0 400,0 200,200 0,200z")


def test_byte_rates_are_drawn_in_bits():
    chart = timeline(Series(RATE, [1])).chart(Metric.BYTES_IN, [Curve("a", "", [1_000_000])])
    assert (chart.grid[-1][1], chart.curves[0].texts) == ("8 Mbit/s", ["8 Mbit/s"])


def test_samples_of_an_hour_are_averaged_into_a_limited_number_of_points():
    samples = ChartSamples([10.0 * n for n in range(360)], [Series(RATE, [0, 3, 6] * 120)])
    assert Timeline("1h", 3600, samples, ()).values(RATE) == [3] * MAX_POINTS


def test_markers_outside_the_range_are_omitted_and_those_of_a_flapping_instance_are_merged():
    markers = [
        Marker(-5, "failover", ""),
        *(Marker(150 + n / 100, "failover", "") for n in range(100)),
        Marker(150, "reload", ""),
    ]
    assert [marker.style for marker in timeline(Series(RATE, [1]), markers=markers).markers] == ["failover", "reload"]


def test_role_band_has_a_segment_for_each_role_and_a_gap_while_the_role_is_unknown():
    master, failed = Series(SeriesKey(Metric.MASTER), [1, 1, 0, None, 0.5]), Series(SeriesKey(Metric.FAILED), [0, 0, 1, None, 0])
    bands = timeline(master, failed).role_bands([Node(name="lb1", role=Role.MASTER)])
    assert bands == [("lb1", [Segment(0, 40, "master"), Segment(40, 20, "failed"), Segment(80, 20, "partial")])]


@pytest.mark.parametrize(
    ("requested", "uptime_s", "key"), [("", 60, "5m"), ("", 1e6, "1h"), ("24h", 60, "24h"), ("x", 600, "15m")]
)
def test_default_range_covers_the_uptime(requested, uptime_s, key):
    assert select_range(requested, uptime_s) == key


@pytest.mark.parametrize(
    ("value", "text"),
    [(None, formatting.UNKNOWN), (0, "0"), (0.01, "<0.1"), (19.96, "20"), (1049, "1049"), (10_490, "10.5k"), (999_600, "1M")],
)
def test_count_is_accurate_and_neither_unknown_nor_small_values_read_as_zero(value, text):
    assert formatting.count(value) == text
