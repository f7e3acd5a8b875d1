"""The samples behind the dashboard's charts, and the counters of the API."""

import sys

import pytest
from msgspec.structs import replace

from relevo.model.snapshot import CheckSnapshot, TrafficRates, VrrpSnapshot, WorkerSnapshot
from relevo.observe import sample_history
from relevo.observe.sample_history import Metric, Sample, SampleHistory, SeriesKey
from tests.unit.observe.hello_snapshots import PEER, SILENT, hellos
from tests.unit.observe.snapshots import NOW, instance, node, router, server, service
from tests.unit.web.fake_client import snapshot

TITLE = "TCP 192.0.2.80:80"
RATE = SeriesKey(Metric.CONNECTIONS, TITLE)
DURATION = SeriesKey(Metric.CHECK_DURATION, TITLE, "10.0.0.1:80")


def with_rate(rate, duration_s=None, **changes):
    check = CheckSnapshot(kind="TCP_CHECK", target="x", up=True, state="up", duration_s=duration_s)
    rates = None if rate is None else TrafficRates(connections=rate)
    return node(service(server(1, checks=(check,)), rates=rates, **changes))


def history_of(*snapshots, interval_s=10):
    history = SampleHistory()
    for number, each in enumerate(snapshots):
        history.add(each, number * interval_s)
    return history


def values(history, key, now, range_s=3600):
    return {series.key: series.values for series in history.query([key], range_s, now, 0.0).series}.get(key)


def test_counter_reset_and_clock_step_do_not_change_the_values():
    stepped = replace(with_rate(20, connections=9_000_000), taken_at=0.0)
    history = history_of(with_rate(20, connections=9000), with_rate(20, connections=3), stepped)
    assert values(history, RATE, 20) == [20, 20, 20]
    assert history.query([], 3600, 20, offset=5000.0).times == [5000, 5010, 5020]


def test_unknown_rate_and_unresponsive_balancer_leave_gaps():
    unresponsive = node(workers=(WorkerSnapshot(role="balancer", pid=1, restarts=0, since_at=0, answered=False),))
    assert values(history_of(with_rate(5), with_rate(None), unresponsive, with_rate(7)), RATE, 30) == [5, None, None, 7]


def test_series_of_a_removed_service_is_discarded_and_a_new_one_starts_with_a_gap():
    history = history_of(with_rate(5), with_rate(6, port=81))
    assert values(history, RATE, 10) is None
    assert values(history, SeriesKey(Metric.CONNECTIONS, "TCP 192.0.2.80:81"), 10) == [None, 6]


def test_long_range_has_mean_rates_and_the_slowest_check_up_to_the_last_sample():
    history = history_of(*(with_rate(31 if n == 5 else 0, 2.5 if n == 5 else 0.5) for n in range(33)))
    assert values(history, RATE, 320, range_s=86400) == [1, 0, 0]
    assert values(history, DURATION, 320, range_s=86400) == [2.5, 0.5, 0.5]
    assert values(history, RATE, 320, range_s=10) == [0, 0], "a short range has no summaries"


def test_roles_and_rates_of_both_nodes_are_recorded_over_a_failover():
    shared = VrrpSnapshot(instances=(instance(), instance(name="B", state="FAULT", master_address=PEER)))
    states = node(**router(state="FAULT", master_address=PEER)), node(vrrp=shared, balancer=hellos(rate=3.0))
    history = history_of(node(), *states, node(**router(state="INIT")), node(vrrp=VrrpSnapshot(), balancer=SILENT))
    assert {(series.key.metric, series.key.peer): series.values for series in history.query([], 35, 40, 0.0).series} == {
        ("master", ""): [0, 0.5, None, 1], ("failed", ""): [1, 0, None, 0], ("connections", PEER): [None, 3, None, None],
        ("master", PEER): [1, 0.5, None, 0], ("failed", PEER): [0, 0, None, 1],
    }  # fmt: skip
    assert values(history_of(with_rate(1)), RATE, 0, range_s=86400) == [1]


def test_number_of_peers_is_limited():
    history = history_of(*(node(**router(state="BACKUP", master_address=f"192.0.2.{n}")) for n in range(100, 140)))
    assert len({series.key.peer for series in history.query([], 3600, 400, 0.0).series} - {""}) == 16


@pytest.mark.parametrize("interval_s", [10, 300])
def test_number_of_samples_is_limited(interval_s):
    history = history_of(*[with_rate(1)] * 400, interval_s=interval_s)
    assert len(history._recent.series[RATE]) == 361
    assert len(history._summaries.series[RATE]) == min(289, 399 * interval_s // 300)


def test_full_history_of_ten_thousand_servers_fits_the_stated_memory():
    history = history_of(snapshot(servers=40, services=250))
    series, sample = len(history._recent.series), history_of(*[with_rate(1)] * 400, interval_s=300)
    key_bytes = 2 * (sys.getsizeof(DURATION) + sys.getsizeof(DURATION.server) + 100)  # 100: the entry in a dictionary
    series_bytes = sum(sys.getsizeof(samples.series[RATE]) for samples in (sample._recent, sample._summaries))
    assert series == 4007
    assert series * (key_bytes + series_bytes) < sample_history.MAX_BYTES


def test_counters_keep_all_digits_and_survive_an_unresponsive_balancer():
    web, balancer = (WorkerSnapshot(role=role, pid=1, restarts=0, since_at=0, answered=False) for role in ("web", "balancer"))
    count = 2**52 + 1
    counted = node(service(connections=count), workers=(web,))
    history = history_of(node(), counted, node(workers=(balancer,)), node(balancer={"plane_error": "gone"}))
    assert history.counters() == {"": [Sample(NOW), Sample(NOW, count)], TITLE: [Sample(NOW, count)]}


def test_numbers_of_counter_series_and_of_their_samples_are_limited():
    history = history_of(*[node()] * 400, node(*(service(port=port) for port in range(300))))
    assert [len(samples) for samples in history.counters().values()] == [361] + [1] * 200
