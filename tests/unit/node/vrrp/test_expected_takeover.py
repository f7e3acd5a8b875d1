"""A backup predicts only a takeover from a master that is still running."""

import pytest

from relevo.model import Configuration, Endpoint, GlobalDefs, Protocol, SyncGroup, VirtualAddress, VirtualServer
from relevo.model.configuration import SyncDaemon
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.expected_takeover import ExpectedTakeover
from tests.unit.node.vrrp.simulated_host import VIP, instance, machine, make_host, receive_advert, wait

SYNC = GlobalDefs(lvs_sync_daemon=SyncDaemon(interface="eth0", instance="V"))
SERVICE = VirtualServer(endpoint=Endpoint(VIP.address, 80), protocol=Protocol.TCP)
OTHER = instance("W", virtual_router_id=52, addresses=(VirtualAddress(address="10.0.0.8", prefix_length=24),))
OF_OTHER = {"vrid": 52, "vip": "10.0.0.8"}


def backup(global_defs=SYNC, groups=()):
    """Return a host whose instances have priority 100, and follow a master."""
    host = make_host()
    host.start(
        Configuration(global_defs=global_defs, vrrp_instances=(instance(), OTHER), sync_groups=groups, virtual_servers=(SERVICE,))
    )
    receive_advert(host, 200)
    receive_advert(host, 200, **OF_OTHER)
    wait(host, 0.1)
    return host


def due(host):
    return ExpectedTakeover().due(host.engine.context)


@pytest.mark.parametrize("priority", [0, 50], ids=["master resigns", "backup preempts"])
def test_prediction_is_the_time_of_the_takeover(priority):
    host = backup()
    assert due(host) is None
    receive_advert(host, priority)
    wait(host, 0.01)
    predicted = due(host)
    wait(host, 5)
    assert machine(host).state is VrrpState.MASTER
    assert machine(host).since == pytest.approx(predicted)
    assert due(host) is None


def test_master_that_raises_its_priority_again_ends_the_prediction():
    host = backup()
    for priority in (50, 200):
        receive_advert(host, priority)
        wait(host, 0.01)
    assert due(host) is None


def test_nothing_is_predicted_without_connection_sync_or_for_an_instance_without_services():
    for host, fields in ((backup(GlobalDefs()), {}), (backup(), OF_OTHER)):
        receive_advert(host, 50, **fields)
        wait(host, 0.01)
        assert due(host) is None


def test_sync_group_is_predicted_only_when_all_members_will_take_over():
    host = backup(groups=(SyncGroup(name="G", members=("V", "W")),))
    receive_advert(host, 0)
    wait(host, 1)
    assert due(host) is None
    receive_advert(host, 0, **OF_OTHER)
    wait(host, 0.01)
    predicted = due(host)
    wait(host, 1)
    assert machine(host).since == pytest.approx(predicted)
