"""The source address, the socket and the send failures of one virtual router."""

import pytest

from relevo.fsm.fault_kinds import Fault, FaultKind
from relevo.fsm.reporting import Incident
from relevo.fsm.vrrp.states_and_inputs import Start
from relevo.model import VrrpTransport
from relevo.model.link import Link
from relevo.node.vrrp.inputs import InterfaceAddress, NetworkState, ObservedAddress
from relevo.node.vrrp.reconcile_virtual_links import VirtualLinks
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.tracker_values import TrackerValues
from tests.unit.node.vrrp.simulated_host import PEER, VIP, instance

OWN, FOREIGN, GROUP = "10.0.0.1", "10.0.0.7", "224.0.0.18"
VIPS = frozenset({VIP.address})
UNADDRESSED = NetworkState({"eth0": Link("eth0", 1, up=True)})
ADDRESSED = NetworkState(UNADDRESSED.links, (ObservedAddress(InterfaceAddress(1, OWN, 24)),))
UNICAST = {"unicast_peers": (PEER,)}
UDP = {**UNICAST, "transport": VrrpTransport(1112)}


def started(*, master, **settings):
    router = Router(instance(**settings), grouped=False, utc=lambda: 0.0)
    router.machine.own_address = OWN
    router.machine.receive(Start(resume=master), 0.0)
    return router


def open_socket(router, network=ADDRESSED):
    effects = router.reconcile_socket(router.desired_socket(network, VIPS))
    router.opened = True
    return effects


def faults(router, network):
    return [fault.kind for fault in router.evaluate(network, VIPS, TrackerValues(()), VirtualLinks(), ()).faults]


def fail_to_send(router, count):
    for _ in range(count):
        router.send(100)
        router.record_send_failure(GROUP, "no buffer", 10.0)


@pytest.mark.parametrize(
    ("settings", "master", "source"),
    [
        ({}, False, FOREIGN),
        ({"track_src_ip": True}, False, None),
        ({"track_src_ip": True}, True, OWN),
        (UNICAST, False, None),
        (UNICAST, True, FOREIGN),
        (UDP, True, None),
    ],
)
def test_missing_source_address_is_used_only_if_that_causes_no_second_master(settings, master, source):
    router = started(master=master, source_address=FOREIGN, **settings)
    warnings = [effect.text for effect in open_socket(router) if isinstance(effect, Incident)]
    assert (router.spec and router.spec.source) == source
    assert router.spec is None or router.spec.borrowed
    text = f"(V) Sending adverts from {FOREIGN}, which is not on this host: the host that has it cannot receive them"
    assert warnings == ([text] if source == FOREIGN else [])
    router.reconcile_socket(None)
    assert not any(isinstance(effect, Incident) for effect in open_socket(router))


@pytest.mark.parametrize(
    ("source", "network", "borrowed"), [(OWN, ADDRESSED, False), (VIP.address, ADDRESSED, True), ("", UNADDRESSED, True)]
)
def test_own_source_or_vip_causes_no_warning(source, network, borrowed):
    router = started(master=True, source_address=source)
    assert not any(isinstance(effect, Incident) for effect in open_socket(router, network))
    assert (router.spec.source, router.spec.borrowed) == (source or OWN, borrowed)


def test_missing_address_is_a_further_fault_only_if_the_interface_exists():
    router = started(master=False)
    (no_source,) = faults(router, UNADDRESSED)
    assert faults(router, NetworkState()) == [FaultKind.INTERFACE_MISSING]
    assert faults(router, NetworkState({"eth0": Link("eth0", 1, up=False)})) == [FaultKind.INTERFACE_DOWN, no_source]


@pytest.mark.parametrize("master", [False, True])
def test_only_a_master_delays_the_fault_until_it_can_send_priority_zero(master):
    router = started(master=master)
    assert faults(router, UNADDRESSED)
    router.reconcile_socket(router.desired_socket(ADDRESSED, VIPS))
    assert bool(faults(router, UNADDRESSED)) is not master
    router.opened = True
    assert faults(router, UNADDRESSED)


@pytest.mark.parametrize(("master", "priority", "count"), [(False, 0, 1), (False, 100, 0), (True, 0, 0)])
def test_only_priority_zero_of_a_backup_waits_for_the_socket(master, priority, count):
    router = started(master=master)
    assert router.send(priority) == []
    open_socket(router)
    assert [len(router.send_delayed()) for _ in range(2)] == [count, 0]


def test_send_fault_ends_three_intervals_after_the_last_advert_of_the_other_master():
    router = started(master=True, advert_interval_s=100.0)
    open_socket(router)
    fail_to_send(router, 2)
    assert not router.yield_if_unable_to_send(0.25, 10.0)
    fail_to_send(router, 1)
    assert router.yield_if_unable_to_send(0.25, 10.0)
    assert (router.send_backoff.fault, router.deadline()) == (Fault(FaultKind.SENDING, "no buffer"), 10.75)
    assert [router.retry(now) for now in (10.5, 10.75, 10.75)] == [False, True, False]
    assert (router.send_backoff.fault, router.deadline()) == (None, 100.0)


@pytest.mark.parametrize("master", [False, True])
def test_backup_or_recovered_master_gets_no_send_fault(master):
    router = started(master=master)
    open_socket(router)
    fail_to_send(router, 3)
    if master:
        router.send(100)
    assert not router.yield_if_unable_to_send(1.0, 10.0)
