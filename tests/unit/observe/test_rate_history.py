"""Tests of the one-hour counter history."""

import msgspec

from relevo.observe.rate_history import ALL, Rates
from relevo.observe.snapshot import WorkerSnapshot
from tests.unit.web.fake_client import NOW, snapshot


def test_series_per_service_survive_unresponsive_balancer():
    rates, shown = Rates(), snapshot(services=2)
    counted = [msgspec.structs.replace(service, connections=10 * n) for n, service in enumerate(shown.balancer.services, 1)]
    shown = msgspec.structs.replace(shown, balancer=msgspec.structs.replace(shown.balancer, services=tuple(counted)))
    rates.add(shown)
    worker = WorkerSnapshot(role="balancer", pid=1, restarts=0, since_at=NOW, answered=False)
    empty = msgspec.structs.replace(shown.balancer, services=())
    rates.add(msgspec.structs.replace(shown, balancer=empty, workers=(worker,)))
    rates.add(msgspec.structs.replace(shown, balancer=msgspec.structs.replace(empty, plane_error="gone")))
    connections = {name: [sample.connections for sample in samples] for name, samples in rates.series().items()}
    assert connections == {ALL: [30], "TCP 192.0.2.0:80": [10], "TCP 192.0.2.1:80": [20]}


def test_number_of_service_series_is_limited(monkeypatch):
    monkeypatch.setattr("relevo.observe.rate_history.MAX_SERVICES", 1)
    rates = Rates()
    rates.add(snapshot(services=2))
    assert rates.series().keys() == {ALL, "TCP 192.0.2.0:80"}
