"""VIPs and the node's own addresses: an interface that is reconfigured, a shared source of adverts, and route metrics."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from relevo.model import VirtualAddress
from relevo.model.link import Link
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import AddAddress, RemoveAddress
from relevo.node.vrrp.inputs import FailoverRequested, InterfaceAddress, NetworkState, ObservedAddress
from relevo.node.vrrp.reconcile_addresses import OWN_ADDRESS_WAIT_S, RESTORE_PAUSE_S, VIRTUAL_LINK_METRIC, addition
from relevo.wire.netlink.rtnetlink import NO_PREFIX_ROUTE
from tests.unit.node.vrrp.simulated_host import PEER, configuration_of, instance, machine, receive_advert, started, wait

OWN = InterfaceAddress(2, "10.0.1.1", 24)
VIPS = tuple(VirtualAddress(address=address, prefix_length=24, device="eth1") for address in ("10.0.1.8", "10.0.1.9"))


def on_eth1(host):
    """Return the addresses of eth1, the primary one first."""
    listed = sorted(host.kernel.addresses, key=lambda observed: (observed.secondary, observed.set.address))
    return [observed.set.address for observed in listed if observed.set.index == OWN.index]


@pytest.mark.parametrize(("pause_s", "meanwhile"), [(0.04, []), (0.06, ["10.0.1.8", "10.0.1.9"])])
def test_own_address_is_primary_again_after_a_flush(pause_s, meanwhile):
    host = started(instance(addresses=VIPS))
    host.kernel.flush("eth1")
    host.observe()
    wait(host, pause_s)
    assert on_eth1(host) == meanwhile
    host.kernel.add(OWN)
    host.observe()
    assert (on_eth1(host), machine(host).state) == (["10.0.1.1", "10.0.1.8", "10.0.1.9"], VrrpState.MASTER)


def test_vip_that_the_kernel_has_promoted_becomes_secondary_to_a_new_own_address():
    host = started(instance(addresses=VIPS[:1]))
    host.kernel.remove(OWN, survivors=(replace(OWN, address="10.0.1.8"),))
    host.observe()
    host.kernel.add(replace(OWN, address="10.0.1.20"))
    host.observe()
    assert on_eth1(host) == ["10.0.1.20", "10.0.1.8"]


def test_vip_that_was_always_primary_stays_primary():
    host = started(instance(addresses=(VirtualAddress(address="10.7.0.9", prefix_length=24, device="eth1"),)))
    host.kernel.add(replace(OWN, address="10.7.0.1"))
    host.observe()
    assert [observed.set.address for observed in host.kernel.addresses if observed.secondary] == ["10.7.0.1"]


def test_reload_that_replaces_a_vip_next_to_a_secondary_own_address_leaves_other_vips_alone():
    host = started(instance(addresses=VIPS))
    host.kernel.add(replace(OWN, address="10.0.1.2"))
    host.observe()
    host.operations.clear()
    changed = instance(addresses=(replace(VIPS[0], broadcast="10.0.1.255"), VIPS[1]))
    # The socket of the new instance opens before the kernel has reported the new address.
    host.reload(configuration_of(changed, instance(name="B", virtual_router_id=99, addresses=())))
    assert [(type(each), each.address.address) for _, each in host.operations] == [
        (RemoveAddress, "10.0.1.8"),
        (AddAddress, "10.0.1.8"),
    ]


def test_vip_that_is_removed_again_is_restored_after_a_pause():
    host = started(instance(addresses=VIPS[:1]))
    for expected in (["10.0.1.1", "10.0.1.8"], ["10.0.1.1"]):
        host.kernel.remove(replace(OWN, address="10.0.1.8"))
        host.observe()
        assert on_eth1(host) == expected
    wait(host, OWN_ADDRESS_WAIT_S + 0.01)
    assert on_eth1(host) == ["10.0.1.1", "10.0.1.8"]
    host.kernel.remove(replace(OWN, address="10.0.1.8"))
    host.observe()
    wait(host, RESTORE_PAUSE_S - OWN_ADDRESS_WAIT_S - 0.02)
    assert on_eth1(host) == ["10.0.1.1"]
    wait(host, 0.02)
    assert on_eth1(host) == ["10.0.1.1", "10.0.1.8"]


@pytest.mark.parametrize(("peers", "announcements"), [((PEER,), 3), ((), 0)])
def test_unicast_router_announces_its_source_when_it_leaves_fault(peers, announcements):
    host = started(instance(unicast_peers=peers))
    host.kernel.flush("eth0")
    host.observe()
    host.announced.clear()
    host.kernel.add(InterfaceAddress(1, "10.0.0.1", 24))
    host.observe()
    wait(host, 3.0)
    assert [announced[1:] for announced in host.announced] == [("eth0", "10.0.0.1")] * announcements


@pytest.mark.parametrize(("priority", "state"), [(200, VrrpState.BACKUP), (100, VrrpState.MASTER)])
def test_master_that_advertises_from_its_vip_distinguishes_other_adverts_by_priority(priority, state):
    host = started(instance(source_address="10.0.0.9"))
    assert host.engine.receiver._watched.shared == {"10.0.0.9"}
    receive_advert(host, priority, source="10.0.0.9")
    assert machine(host).state is state


def test_planned_failover_from_a_shared_source_ends_with_an_advert_of_equal_priority():
    host = started(instance(source_address="10.0.0.9"))
    host._send_input(FailoverRequested("V"))
    wait(host, 0.6)
    receive_advert(host, 100, source="10.0.0.9")
    assert machine(host).state is VrrpState.BACKUP


@pytest.mark.parametrize(
    ("own", "metric"),
    [
        (ObservedAddress(OWN), 0),
        (ObservedAddress(OWN, metric=100), VIRTUAL_LINK_METRIC),
        (ObservedAddress(replace(OWN, flags=NO_PREFIX_ROUTE)), VIRTUAL_LINK_METRIC),
        (ObservedAddress(replace(OWN, address="10.0.2.1"), metric=100), 0),
    ],
)
def test_vip_on_a_macvlan_has_a_metric_if_the_base_has_one_for_that_subnet(own, metric):
    network = NetworkState({"vrrp.51": Link("vrrp.51", 7, up=True, kind="macvlan", base=OWN.index)}, (own,))
    assert addition(InterfaceAddress(7, "10.0.1.9", 24), network).metric == metric
