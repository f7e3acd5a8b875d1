"""Which removals a verified reload asks about."""

import socket

import pytest
from msgspec.structs import replace

from relevo.config import compile_text
from relevo.daemon.reload.planning import busy_removals
from relevo.model.snapshot import TrafficRates
from tests.unit.in_process_daemon import VIRTUAL, instance
from tests.unit.observe.snapshots import node, server, service
from tests.unit.reload.reloads import OLD

WITHOUT_SERVICES = replace(OLD, virtual_servers=())
NO_TRAFFIC = TrafficRates(connections=0)

BUSY_SERVICES = {
    "new connections": service(server(1), rates=TrafficRates(connections=5)),
    "recent attempts": service(server(1), rates=NO_TRAFFIC, recent_attempts=3),
    "open connections": service(server(1), server(2, active=1), rates=NO_TRAFFIC),
    "closing connections or UDP flows": service(server(1), server(2, inactive=1), rates=NO_TRAFFIC),
}


def removals(snapshot, new, previous=OLD):
    return list(busy_removals(snapshot, previous, new))


@pytest.mark.parametrize("busy", BUSY_SERVICES.values(), ids=BUSY_SERVICES)
def test_service_with_recent_clients_is_named_only_if_it_is_removed(busy):
    assert removals(node(busy), WITHOUT_SERVICES) == [busy.name]
    assert removals(node(busy), OLD) == []


@pytest.mark.parametrize("rates", [None, NO_TRAFFIC])
def test_removal_of_an_idle_service_is_not_named(rates):
    assert removals(node(service(server(1), rates=rates)), WITHOUT_SERVICES) == []


@pytest.mark.parametrize(
    ("state", "is_named"),
    [
        ({"active": 1, "weight": 0}, True),
        ({"inactive": 1}, True),
        ({"inactive": 1, "weight": 0}, False),
        ({"active": 1, "sorry": True}, False),
        ({}, False),
    ],
)
def test_removed_server_is_named_only_if_it_has_clients(state, is_named):
    busy = service(server(1, active=1), server(9, **state))
    assert removals(node(busy), OLD) == [f"{busy.servers[1].address}:80 of {busy.name}"] * is_named


@pytest.mark.usefixtures("lone_host")
def test_removed_vip_is_named_only_if_a_local_program_has_clients():
    with_vip = compile_text(instance(9000), "file").configuration
    with socket.create_server((VIRTUAL, 0)) as listener:
        assert removals(node(), WITHOUT_SERVICES, with_vip) == []
        with socket.create_connection(listener.getsockname()), listener.accept()[0]:
            assert removals(node(), WITHOUT_SERVICES, with_vip) == [f"the VIP {VIRTUAL}"]
            assert removals(node(), with_vip, with_vip) == []
