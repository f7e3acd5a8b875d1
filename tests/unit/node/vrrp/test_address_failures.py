"""The fault and the priority of a virtual router whose VIPs the kernel rejects."""

import pytest
from msgspec.structs import replace

from relevo.fsm.fault_kinds import Fault, FaultKind
from relevo.model import SyncGroup
from relevo.model.link import Link
from relevo.model.vrrp import PRIORITY_LAST_RESORT
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.address_failures import AddressFailures
from relevo.node.vrrp.inputs import InterfaceAddress, NetworkState, ObservedAddress
from tests.unit.node.vrrp.simulated_host import VIP, configuration_of, instance, machine, make_host, reject_address, wait

FIRST, SECOND = InterfaceAddress(1, "10.0.0.8", 24), InterfaceAddress(1, "10.0.0.9", 24)
LINKS = {"eth0": Link("eth0", 1, up=True)}
FAULT = Fault(FaultKind.VIRTUAL_ADDRESS, "denied")


def test_loss_of_one_vip_lowers_the_priority_and_loss_of_all_is_a_fault():
    failures = AddressFailures()
    for now in (100.0, 200.0):
        failures.record_loss(FIRST, now)
        failures.record_other_master(instance(), now)
        assert (failures.fault, failures.priority(100), failures.deadline()) == (None, PRIORITY_LAST_RESORT, now + 10)
        failures.record_failure((FIRST, SECOND), "denied", instance(), now)
        assert (failures.fault, failures.priority(100), failures.is_partial) == (FAULT, 100, False)


def test_other_master_starts_no_timer_without_a_failure():
    failures = AddressFailures()
    failures.record_other_master(instance(), 0.0)
    assert failures.deadline() is None


@pytest.mark.parametrize(
    ("network", "fault"),
    [(NetworkState(LINKS), FAULT), (NetworkState(LINKS, (ObservedAddress(SECOND),)), None), (NetworkState(), None)],
)
def test_fault_ends_if_one_vip_appears_or_the_interface_is_removed(network, fault):
    failures = AddressFailures()
    failures.record_failure((FIRST, SECOND), "denied", instance(), 0.0)
    failures.observe(network)
    assert failures.fault == fault


@pytest.mark.parametrize(
    ("tracked", "grouped", "state"),
    [(True, False, VrrpState.FAULT), (False, False, VrrpState.MASTER), (True, True, VrrpState.MASTER)],
)
def test_rejected_vip_is_no_fault_with_no_track_or_in_a_sync_group(tracked, grouped, state):
    host = make_host()
    reject_address(host)
    other = instance("W", virtual_router_id=52, addresses=(replace(VIP, address=FIRST.address),))
    groups = (SyncGroup(name="G", members=("V", "W")),) if grouped else ()
    host.start(configuration_of(other, instance(addresses=(replace(VIP, tracked=tracked),)), groups=groups))
    wait(host, 5.0)
    assert (machine(host).state, machine(host, "W").state) == (state, VrrpState.MASTER)
