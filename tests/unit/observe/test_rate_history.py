"""Tests of the one-hour counter history."""

from relevo.model.snapshot import WorkerSnapshot
from relevo.observe.rate_history import ALL, Rates, Sample
from tests.unit.observe.snapshots import NOW, node, service


def test_series_per_service_survive_unresponsive_balancer():
    rates, web = Rates(), WorkerSnapshot(role="web", pid=1, restarts=0, since_at=0, answered=False)
    balancer = WorkerSnapshot(role="balancer", pid=1, restarts=0, since_at=0, answered=False)
    for shown in (
        node(),
        node(service(connections=10), workers=(web,)),
        node(workers=(balancer,)),
        node(balancer={"plane_error": "gone"}),
    ):
        rates.add(shown)
    assert rates.series() == {ALL: [Sample(NOW), Sample(NOW, 10)], "TCP 192.0.2.80:80": [Sample(NOW, 10)]}


def test_numbers_of_series_and_of_samples_are_limited():
    rates = Rates()
    for shown in (*[node()] * 400, node(*(service(port=port) for port in range(300)))):
        rates.add(shown)
    assert [len(samples) for samples in rates.series().values()] == [361] + [1] * 200
