"""Several nodes on a simulated segment: which one is master, and how long there are two masters or none."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from relevo.model import Authentication, AuthenticationType, Configuration, VirtualAddress
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import InstanceContested
from relevo.node.vrrp.inputs import InterfaceAddress
from relevo.sim.lan import LATENCY_S
from tests.sim.vrrp_cluster import VIP, Cluster


def bounds(cluster):
    """Return the longest allowed times with two masters and with none, on a segment without packet loss."""
    interval = cluster.instances[0].advert_interval_s
    skew = (256 - min(i.priority for i in cluster.instances)) / 256 * max(1.0, interval)
    return interval + skew + 3 * LATENCY_S, 3 * interval + 1 + skew + 3 * LATENCY_S


def started(priorities, **changes):
    cluster = Cluster(priorities, **changes)
    for number in range(len(priorities)):
        cluster.at(0.0, number, "start")
    return cluster


def assert_within_bounds(cluster):
    two, none = bounds(cluster)
    assert max(cluster.durations(lambda masters: masters > 1), default=0.0) <= two
    assert max(cluster.durations(lambda masters: masters == 0), default=0.0) <= none


@pytest.mark.parametrize("version", [2, 3])
@pytest.mark.parametrize(("priorities", "winner"), [((100, 150), 1), ((150, 100, 50), 0), ((100, 100, 100), 2), ((100, 255), 1)])
def test_highest_priority_node_becomes_only_master(priorities, winner, version):
    cluster = started(priorities, version=version).run(10.0)
    assert cluster.masters() == [winner]
    assert cluster.vip_holders() == [cluster.hosts[winner]]
    assert_within_bounds(cluster)


def test_crash_is_detected_after_master_down_time():
    cluster = started((150, 100)).run(10.0)
    cluster.at(10.5, 0, "crash")
    assert cluster.run(12.5).masters() == []
    assert cluster.run(14.5).masters() == [1]
    assert_within_bounds(cluster)


def test_graceful_stop_fails_over_after_skew_time():
    cluster = started((150, 100)).run(10.0)
    cluster.at(10.2, 0, "stop")
    assert cluster.run(10.2 + 156 / 256 + 2 * LATENCY_S).masters() == [1]


def test_link_failure_fails_over_after_master_down_time():
    cluster = started((150, 100)).run(10.0)
    cluster.at(10.2, 0, "down")
    assert cluster.run(10.3).state(0) is VrrpState.FAULT
    assert cluster.run(13.9).masters() == [1]
    assert cluster.vip_holders() == [cluster.hosts[1]]


def test_vip_is_always_on_a_node_during_graceful_stop():
    cluster = started((150, 100)).run(10.0)
    cluster.at(10.2, 0, "stop")
    for step in range(1, 2000):
        cluster.run(10.2 + step / 1000)
        assert cluster.vip_holders()
    assert [cluster.state(0), cluster.state(1)] == [VrrpState.INIT, VrrpState.MASTER]


@pytest.mark.parametrize("version", [2, 3])
def test_arp_from_leaving_master_is_not_an_address_conflict(version):
    cluster = started((150, 100), version=version).run(10.0)
    leaving, new_master = cluster.hosts
    cluster.at(10.2, 0, "stop")
    while cluster.state(1) is not VrrpState.MASTER:
        cluster.run(cluster.simulation.now + 0.001)
    assert cluster.state(0) is VrrpState.LEAVING
    cluster.simulation.announce(leaving, "lan", VIP.address)  # as the ARP requests of its kernel do
    cluster.run(20.0)
    assert not [event for event in new_master.events if isinstance(event, InstanceContested)]
    assert cluster.simulation.segment("lan").arp_cache[VIP.address] == new_master.name


@pytest.mark.parametrize(("preempt", "winner"), [(True, 0), (False, 1)])
def test_returning_higher_priority_node_preempts_unless_nopreempt(preempt, winner):
    cluster = started((150, 100), preempt=preempt)
    cluster.at(8.0, 0, "crash")
    cluster.at(20.0, 0, "start")
    assert cluster.run(40.0).masters() == [winner]
    assert_within_bounds(cluster)


def test_split_brain_ends_within_interval_plus_skew_after_partition_heals():
    cluster = started((150, 100, 90)).run(10.0)
    cluster.lan.cut = {"n1"}
    assert cluster.run(20.0).masters() == [0, 1]
    cluster.lan.cut = set()
    two, _ = bounds(cluster)
    assert cluster.run(20.0 + two).masters() == [0]


@settings(max_examples=60)
@given(st.floats(5.0, 30.0), st.floats(4.0, 30.0), st.sampled_from((0, 1)), st.sampled_from((2, 3)))
def test_arp_caches_point_to_master_after_split_brain(at, lasts, which, version):
    """The order of the adverts determines whether the remaining master detects the split brain."""
    cluster = started((150, 100, 90), version=version).run(at)
    cluster.lan.vrrp_blocked = {f"n{which}"}
    assert len(cluster.run(at + lasts).masters()) == 2
    cluster.lan.vrrp_blocked = set()
    two, _ = bounds(cluster)
    assert cluster.run(at + lasts + 2 * two).masters() == [0]
    assert cluster.lan.arp_cache == {VIP.address: "n0"}


@pytest.mark.parametrize(("link", "left"), [("eth0", True), ("lo", False)])
def test_vip_on_loopback_is_not_treated_as_leftover(link, left):
    """A director that is also a real server has the VIP on its loopback interface."""
    cluster = Cluster((150, 100))
    kernel = cluster.hosts[1].kernel
    index = kernel.links[link].index if link in kernel.links else kernel.add_link(link).index
    kernel.add(InterfaceAddress(index, VIP.address, 32))
    cluster.at(0.0, 1, "start")
    cluster.run(0.1)
    assert cluster.machine(1).was_announced is left


@settings(max_examples=40)
@given(st.floats(5.0, 20.0), st.floats(4.0, 10.0), st.sampled_from(("crash", "fault")))
def test_arp_caches_point_to_isolated_master_after_new_master_fails(at, lasts, how):
    cluster = started((150, 100)).run(at)
    cluster.lan.cut = {"n0"}
    assert len(cluster.run(at + lasts).masters()) == 2
    host, own = cluster.hosts[1], InterfaceAddress(1, "10.0.0.2", 24)
    if how == "crash":
        host.crash()  # the new daemon finds the VIP
    else:
        host.kernel.remove(own)
        host.observe()
    cluster.run(at + lasts + 0.5)
    cluster.lan.cut = set()
    if how == "crash":
        host.start(Configuration(vrrp_instances=(cluster.instances[1],)))
    else:
        host.kernel.add(own)
        host.observe()
    assert cluster.run(at + lasts + 5.0).masters() == [0]
    assert cluster.lan.arp_cache == {VIP.address: "n0"}


EVENTS = st.lists(
    st.tuples(st.floats(0.0, 40.0), st.integers(0, 2), st.sampled_from(("start", "start", "crash", "down", "up", "up"))),
    max_size=12,
)
PRIORITIES = st.lists(st.integers(1, 254), min_size=2, max_size=3)


@settings(max_examples=120)
@given(PRIORITIES, EVENTS, st.sampled_from((2, 3)), st.sampled_from((1.0, 3.0)), st.booleans())
def test_lossless_segment_has_one_master_within_limits(priorities, events, version, interval, preempt):
    cluster = started(priorities, version=version, advert_interval_s=interval, preempt=preempt)
    for time, number, what in events:
        if number < len(priorities):
            cluster.at(time, number, what)
    cluster.run(80.0)
    assert_within_bounds(cluster)
    eligible = cluster.samples[-1][2][0]
    assert len(cluster.masters()) == (1 if eligible else 0)
    assert not eligible or cluster.lan.arp_cache == {VIP.address: f"n{cluster.masters()[0]}"}
    if preempt and eligible:
        best = max(eligible, key=lambda n: priorities[n])
        assert priorities[cluster.masters()[0]] == priorities[best]


@settings(max_examples=60)
@given(PRIORITIES, st.integers(0, 2**32), st.floats(0.0, 0.6), st.sampled_from((2, 3)))
def test_lossy_segment_has_one_master_soon_after_loss_ends(priorities, seed, loss, version):
    cluster = started(priorities, seed=seed, loss=loss, version=version).run(60.0)
    two, none = bounds(cluster)
    assert max(cluster.durations(lambda masters: masters == 0), default=0.0) <= none
    cluster.lan.loss = 0.0
    cluster.run(60.0 + none)
    [winner] = cluster.run(60.0 + none + two).masters()
    assert priorities[winner] == max(priorities)


VIP6 = {
    "addresses": (
        VirtualAddress(address="fe80::240", prefix_length=64),
        VirtualAddress(address="2001:db8::240", prefix_length=64),
    ),
    "version": 3,
    "multicast_group": "ff02::12",
}
AH = {"authentication": Authentication(AuthenticationType.AH, "secret")}
KINDS = {
    "AH": AH,
    "AH, unicast": AH | {"unicast_peers": ("10.0.0.1", "10.0.0.2")},
    "IPv6": VIP6,
    "IPv6, unicast": VIP6 | {"unicast_peers": ("2001:db8::1", "2001:db8::2")},
    "IPv6, link-local unicast": VIP6 | {"unicast_peers": ("fe80::1", "fe80::2")},
}


@pytest.mark.parametrize("changes", KINDS.values(), ids=KINDS)
def test_every_advert_transport_handles_crash_restart_partition_and_stop(changes):
    cluster = Cluster((100, 150), **changes)
    cluster.at(0.0, 0, "start")
    cluster.at(5.0, 1, "start")
    assert cluster.run(10.0).masters() == [1]
    cluster.at(10.0, 1, "crash")
    assert cluster.run(15.0).masters() == [0]
    cluster.at(15.0, 1, "start")
    assert cluster.run(25.0).masters() == [1]
    cluster.lan.cut.add("n0")
    assert cluster.run(30.0).masters() == [0, 1]
    cluster.lan.cut.clear()
    assert cluster.run(35.0).masters() == [1]
    cluster.at(35.0, 1, "stop")
    assert cluster.run(38.0).masters() == [0]
    for number in (0, 1):
        machine = cluster.machine(number)
        assert machine is None or machine.counters.refused.keys() <= {"sequence_number"}, machine.counters.refused
