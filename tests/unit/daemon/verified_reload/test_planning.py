"""Which removals of a service a verified reload asks about."""

import pytest
from msgspec.structs import replace

from relevo.daemon.verified_reload.planning import removed_busy_services
from relevo.observe.snapshot import TrafficRates
from tests.unit.observe.reloads import OLD
from tests.unit.observe.snapshots import node, server, service

WITHOUT_SERVICES = replace(OLD, virtual_servers=())
NO_TRAFFIC = TrafficRates(connections=0)

BUSY_SERVICES = {
    "new connections": service(server(1), rates=TrafficRates(connections=5)),
    "recent attempts": service(server(1), rates=NO_TRAFFIC, recent_attempts=3),
    "open connections": service(server(1), server(2, active=1), rates=NO_TRAFFIC),
    "closing connections or UDP flows": service(server(1), server(2, inactive=1), rates=NO_TRAFFIC),
}


@pytest.mark.parametrize("busy", BUSY_SERVICES.values(), ids=BUSY_SERVICES)
def test_service_with_recent_clients_is_named_only_if_it_is_removed(busy):
    assert removed_busy_services(node(busy), WITHOUT_SERVICES) == [busy.name]
    assert removed_busy_services(node(busy), OLD) == []


@pytest.mark.parametrize("rates", [None, NO_TRAFFIC])
def test_removal_of_an_idle_service_is_not_named(rates):
    assert removed_busy_services(node(service(server(1), rates=rates)), WITHOUT_SERVICES) == []
