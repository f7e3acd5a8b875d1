"""Several nodes on a simulated segment: which one is master, and how long there are two masters or none."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from relevo.model import Authentication, AuthenticationType, VirtualAddress
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import InstanceContested
from relevo.node.vrrp.inputs import InterfaceAddress
from relevo.sim.lan import LATENCY_S
from tests.sim.clusters import plain_vrrp
from tests.sim.rig import VIP

MASTER = VrrpState.MASTER


def bounds(cluster):
    """Return the longest allowed times with two masters and with none, on a segment without packet loss."""
    instances = cluster.cluster.instances()
    interval = instances[0].advert_interval_s
    skew = (256 - min(each.priority for each in instances)) / 256 * max(1.0, interval)
    return interval + skew + 3 * LATENCY_S, 3 * interval + 1 + skew + 3 * LATENCY_S


def masters_at(cluster, time):
    return cluster.run_until(time).in_state(MASTER)


def masters_within_bounds(cluster, time):
    """Like ``masters_at``. A period without a master is limited only if a node could be one."""
    two_s, none_s = bounds(cluster)
    masters = masters_at(cluster, time)
    assert all(span.seconds <= two_s for span in cluster.spans if len(span.holders) > 1)
    assert all(span.seconds <= none_s for span in cluster.spans if not span.holders) or not candidates(cluster)
    return masters


def candidates(cluster):
    return cluster.in_state(VrrpState.BACKUP, MASTER)


@pytest.mark.parametrize("version", [2, 3])
@pytest.mark.parametrize(
    ("priorities", "winner"), [((100, 150), "b"), ((150, 100, 50), "a"), ((100, 100, 100), "c"), ((100, 255), "b")]
)
def test_highest_priority_node_becomes_only_master(priorities, winner, version):
    cluster = plain_vrrp(priorities, version=version)
    assert masters_within_bounds(cluster, 10.0) == cluster.holders() == winner


def test_crash_is_detected_after_master_down_time():
    cluster = plain_vrrp().run_until(10.5)
    cluster.crash("a")
    assert masters_within_bounds(cluster, 14.5) == "b"
    assert cluster.none_s > 2.0


def test_link_failure_fails_over_after_master_down_time():
    cluster = plain_vrrp().run_until(10.2)
    cluster.set_link("a", up=False)
    assert cluster.run_until(10.3).in_state(VrrpState.FAULT) == "a"
    assert masters_at(cluster, 13.9) == cluster.holders() == "b"


def test_graceful_stop_fails_over_after_skew_time_and_vip_is_always_on_a_node():
    cluster = plain_vrrp().run_until(10.2)
    cluster.hosts["a"].stop()
    assert (masters_at(cluster, 10.2 + 156 / 256 + 2 * LATENCY_S), cluster.none_s) == ("b", 0)
    assert (masters_at(cluster, 12.2), cluster.none_s, cluster.in_state(VrrpState.INIT)) == ("b", 0, "a")


@pytest.mark.parametrize("version", [2, 3])
def test_arp_from_leaving_master_is_not_an_address_conflict(version):
    cluster = plain_vrrp(version=version).run_until(10.2)
    cluster.hosts["a"].stop()
    while cluster.in_state(MASTER) != "b":
        cluster.run(0.001)
    assert cluster.in_state(VrrpState.LEAVING) == "a"
    cluster.simulation.announce(cluster.hosts["a"], "lan", VIP)  # as the ARP requests of its kernel do
    cluster.run_until(20.0)
    assert not [event for event in cluster.hosts["b"].events if isinstance(event, InstanceContested)]
    assert cluster.lan.arp_cache[VIP] == "b"


@pytest.mark.parametrize(("preempt", "winner"), [(True, "a"), (False, "b")])
def test_returning_higher_priority_node_preempts_unless_nopreempt(preempt, winner):
    cluster = plain_vrrp(preempt=preempt)
    assert masters_within_bounds(cluster, 8.0) == "a"
    cluster.crash("a")
    assert masters_within_bounds(cluster, 20.0) == "b"
    cluster.boot("a")
    assert masters_within_bounds(cluster, 40.0) == winner


def test_split_brain_ends_within_interval_plus_skew_after_partition_heals():
    cluster = plain_vrrp((150, 100, 90)).run_until(10.0)
    assert cluster.cut("b", 10.0) == "ab"
    two_s, _ = bounds(cluster)
    assert masters_at(cluster, 20.0 + two_s) == "a"


@settings(max_examples=60)
@given(st.floats(5.0, 30.0), st.floats(4.0, 30.0), st.sampled_from("ab"), st.sampled_from((2, 3)))
def test_arp_caches_point_to_master_after_split_brain(at, lasts, name, version):
    """The order of the adverts determines whether the remaining master detects the split brain."""
    cluster = plain_vrrp((150, 100, 90), version=version).run_until(at)
    cluster.lan.vrrp_blocked = {name}
    assert len(cluster.run(lasts)) == 2
    cluster.lan.vrrp_blocked = set()
    two_s, _ = bounds(cluster)
    assert (cluster.run(2 * two_s), cluster.lan.arp_cache) == ("a", {VIP: "a"})


@pytest.mark.parametrize(("link", "left"), [("eth0", True), ("lo", False)])
def test_vip_on_loopback_is_not_treated_as_leftover(link, left):
    """A director that is also a real server has the VIP on its loopback interface."""
    cluster = plain_vrrp(boot="")
    kernel = cluster.hosts["b"].kernel
    kernel.add_link("lo")
    kernel.add(InterfaceAddress(kernel.links[link].index, VIP, 32))
    cluster.boot("b")
    cluster.run(0.1)
    assert cluster.machine("b").was_announced is left


@settings(max_examples=40)
@given(st.floats(5.0, 20.0), st.floats(4.0, 10.0), st.sampled_from(("crash", "fault")))
def test_arp_caches_point_to_isolated_master_after_new_master_fails(at, lasts, how):
    cluster = plain_vrrp().run_until(at)
    assert cluster.cut("a", lasts) == "ab"
    host, own = cluster.hosts["b"], InterfaceAddress(1, "10.0.0.2", 24)
    if how == "crash":
        host.crash()  # the new daemon finds the VIP
    else:
        host.kernel.remove(own)
        host.observe()
    cluster.cut("a", 0.5)
    if how == "crash":
        cluster.boot("b")
    else:
        host.kernel.add(own)
        host.observe()
    assert (cluster.run(4.5), cluster.lan.arp_cache) == ("a", {VIP: "a"})


EVENTS = st.lists(st.tuples(st.floats(0.0, 40.0), st.sampled_from("abc"), st.sampled_from(("power", "link"))), max_size=12)
"""Each event toggles the power or the link of a node."""
PRIORITIES = st.lists(st.integers(1, 254), min_size=2, max_size=3)


@settings(max_examples=120)
@given(PRIORITIES, EVENTS, st.sampled_from((2, 3)), st.sampled_from((1.0, 3.0)), st.booleans())
def test_lossless_segment_has_one_master_within_limits(priorities, events, version, interval, preempt):
    cluster = plain_vrrp(priorities, version=version, advert_interval_s=interval, preempt=preempt)
    for time, name, toggled in sorted(event for event in events if event[1] in cluster.hosts):
        masters_within_bounds(cluster, time)
        if toggled == "link":
            cluster.set_link(name, up=not cluster.hosts[name].kernel.links["eth0"].up)
        elif cluster.hosts[name].engine:
            cluster.crash(name)
        else:
            cluster.boot(name)
    master = masters_within_bounds(cluster, 80.0)
    assert len(master) == (1 if candidates(cluster) else 0)
    assert not master or cluster.lan.arp_cache == {VIP: master}
    if preempt and master:
        assert cluster.machine(master).priority == max(cluster.machine(name).priority for name in candidates(cluster))


@settings(max_examples=60)
@given(PRIORITIES, st.integers(0, 2**32), st.floats(0.0, 0.6), st.sampled_from((2, 3)))
def test_lossy_segment_has_one_master_soon_after_loss_ends(priorities, seed, loss, version):
    cluster = plain_vrrp(priorities, seed=seed, version=version)
    two_s, none_s = bounds(cluster)
    cluster.lan.losses = dict.fromkeys(cluster.hosts, loss)
    assert all(span.seconds <= none_s for span in cluster.run_until(60.0).spans if not span.holders)
    cluster.lan.losses = {}
    (winner,) = cluster.run(none_s + two_s)
    assert cluster.machine(winner).priority == max(priorities)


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
    cluster = plain_vrrp((100, 150), boot="a", **changes).run_until(5.0)
    cluster.boot("b")
    assert cluster.run(5.0) == "b"
    cluster.crash("b")
    assert cluster.run(5.0) == "a"
    cluster.boot("b")
    assert cluster.run(10.0) == "b"
    assert cluster.cut("a", 5.0) == "ab"
    assert cluster.run(5.0) == "b"
    cluster.hosts["b"].stop()
    assert cluster.run(3.0) == "a"
    for name in "ab":
        assert cluster.machine(name).counters.refused.keys() <= {"sequence_number"}
