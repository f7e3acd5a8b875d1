"""Edge cases of the election: which adverts are accepted, a stalled node, split brain, and a BFD shutdown."""

import pytest
from msgspec.structs import replace

from relevo.model import Authentication, AuthenticationType, Tracked, TrackerKind, Trackers, VirtualAddress
from relevo.model.problem_kinds import Kind
from relevo.model.routes import NextHop, Route
from relevo.model.vrrp import PeerLimits
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.inputs import FailoverRequested, Observation, Stalled
from relevo.wire import vrrp as wire
from relevo.wire.bfd import SessionState
from relevo.wire.netlink.rtnetlink import Ipv4Setting
from relevo.wire.vrrp import Advert
from tests.sim.clusters import plain_vrrp
from tests.unit.node.vrrp.simulated_host import (
    CHK,
    MACVLAN,
    PEER,
    bfd_packet,
    configuration_of,
    instance,
    machine,
    on_one_segment,
    receive_advert,
    set_link,
    start_pair,
    started,
    states,
    texts,
    wait,
    with_session,
)

GROUP = "224.0.0.18"


def deliver_advert(host, *addresses, source=PEER, destination=GROUP, version=2, **options):
    advert = Advert(version, 51, 200, 1.0, addresses or ("10.0.0.9",))
    host.deliver("eth0", source, destination, wire.encode(advert, source, destination, **options))
    return machine(host).state


def kinds(host):
    return [problem.kind for problem in host.active_problems()]


# -- accepted adverts -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("settings", "heard", "listens"),
    [({}, None, True), ({}, 255, True), ({}, 200, False), ({"starts_as_master": True}, None, False)],
    ids=["alone", "after-the-owner", "after-another", "state-master"],
)
def test_only_an_interim_master_watches_for_the_address_owner(settings, heard, listens):
    host = started(instance(**settings), settle=0.1)
    if heard:
        receive_advert(host, heard)
    assert not host.engine.receiver._watched.borrowed
    wait(host, 10)
    assert machine(host).state is VrrpState.MASTER
    assert host.engine.receiver._watched.borrowed == ({"10.0.0.9"} if listens else set())


@pytest.mark.parametrize("changes", [{}, {"authentication": Authentication(type=AuthenticationType.PASS, password="ours")}])
def test_other_cluster_with_the_same_vrid_is_ignored_and_reported(changes):
    host = started(instance(**changes))
    assert deliver_advert(host, "10.0.0.8") is VrrpState.MASTER
    (problem,) = host.active_problems()
    assert (problem.kind, PEER in str(problem)) == (Kind.ROUTER_ID_SHARED, True)
    assert host.engine.routers["V"].dropped is None, "this would be reported as split brain"


@pytest.mark.parametrize(
    ("advertised", "text"),
    [(("10.0.0.9", "10.0.0.8"), "also advertises 10.0.0.8"), (("10.0.0.7",), "does not advertise 10.0.0.9")],
)
def test_master_with_other_vips_is_a_problem_while_that_lasts(advertised, text):
    def follow(seconds, *addresses):
        for _ in range(seconds):
            assert deliver_advert(host, *addresses) is VrrpState.BACKUP
            wait(host, 1.0)
        return [str(problem) for problem in host.active_problems()]

    host = started()
    assert follow(15) == follow(8, *advertised) == follow(1) == follow(8, *advertised) == []
    (problem,) = follow(4, *advertised)
    assert (kinds(host), text in problem) == ([Kind.VIPS_DIFFER], True)
    assert follow(8) == []


def test_advert_with_a_shared_vip_and_later_ones_from_that_master_are_accepted():
    host = started()
    assert deliver_advert(host, "10.0.0.8", "10.0.0.9") is VrrpState.BACKUP
    for _ in range(5):
        wait(host, 1.0)
        assert deliver_advert(host, "10.0.0.8") is VrrpState.BACKUP


@pytest.mark.parametrize("ours", [False, True])
def test_both_checksum_variants_are_accepted(ours):
    host = started(instance(version=3, checksum_with_pseudo_header=ours))
    assert deliver_advert(host, version=3, pseudo_header=not ours) is VrrpState.BACKUP


@pytest.mark.parametrize(
    ("changes", "address", "state"),
    [
        ({}, "10.0.0.9", VrrpState.BACKUP),
        ({}, "10.0.0.8", VrrpState.MASTER),
        ({"check_unicast_src": True}, "10.0.0.9", VrrpState.MASTER),
        ({"peer_limits": (PeerLimits("10.0.0.21", min_ttl=255),)}, "10.0.0.9", VrrpState.MASTER),
    ],
)
def test_a_peer_may_send_from_another_address_unless_sources_are_checked(changes, address, state):
    host = started(instance(unicast_peers=("10.0.0.21",), **changes))
    assert [deliver_advert(host, address, destination="10.0.0.1") for _ in range(2)] == [state] * 2
    assert sum("not a unicast_peer" in text for text in texts(host)) == (state is VrrpState.BACKUP)


def test_listed_peer_is_accepted_with_any_addresses():
    assert deliver_advert(started(instance(unicast_peers=(PEER,))), "10.0.0.8", destination="10.0.0.1") is VrrpState.BACKUP


def test_a_node_with_the_source_address_of_the_master_follows_it_and_takes_over():
    host = started(instance(source_address=PEER), settle=0.1)
    for _ in range(5):
        receive_advert(host, 100)
        wait(host, 1.0)
    assert machine(host).state is VrrpState.BACKUP
    wait(host, 3.0)
    receive_advert(host, 100)
    assert (machine(host).state, machine(host).counters.refused) == (VrrpState.MASTER, {"own": 1})
    assert deliver_advert(host) is VrrpState.BACKUP


@pytest.mark.parametrize("changes", [{"track_src_ip": True}, {"unicast_peers": ("10.0.0.3",)}])
def test_a_missing_source_address_is_a_fault_where_it_is_tracked_or_must_receive(changes):
    assert machine(started(instance(source_address=PEER, **changes))).state is VrrpState.FAULT


@pytest.mark.parametrize(("track_src_ip", "expected"), [(False, ["MASTER", "BACKUP"]), (True, ["FAULT", "MASTER"])])
def test_unicast_master_keeps_advertising_without_its_source_address_unless_it_is_tracked(track_src_ip, expected):
    hosts = on_one_segment(2)
    for host, priority, own, peer in zip(hosts, (150, 100), ("10.0.0.1", PEER), (PEER, "10.0.0.1"), strict=True):
        unicast = instance(priority=priority, source_address=own, unicast_peers=(peer,), track_src_ip=track_src_ip)
        host.start(configuration_of(unicast))
    wait(hosts[0], 5.0)
    hosts[0].kernel.flush("eth0")
    hosts[0].observe()
    wait(hosts[0], 10.0)
    assert states(hosts) == expected


def test_master_that_loses_its_only_address_sends_priority_zero_from_it():
    hosts = start_pair(on_one_segment(2), 5.0)
    hosts[0].kernel.flush("eth0")
    hosts[0].observe()
    wait(hosts[0], 0.62)  # the skew time
    assert states(hosts) == [VrrpState.FAULT, VrrpState.MASTER]


def test_unicast_master_repeats_priority_zero_after_a_short_carrier_loss():
    hosts = on_one_segment(2)
    for host, priority, peer in zip(hosts, (150, 100), (PEER, "10.0.0.1"), strict=True):
        host.start(configuration_of(instance(priority=priority, unicast_peers=(peer,))))
    wait(hosts[0], 5.0)
    for up, seconds in ((False, 0.5), (True, 0.62)):  # the second wait is the skew time
        set_link(hosts[0], "eth0", up=up)
        wait(hosts[0], seconds)
    assert states(hosts) == [VrrpState.BACKUP, VrrpState.MASTER]


def test_promote_secondaries_follows_the_configuration():
    other = instance("W", interface="eth1", addresses=(VirtualAddress(address="10.0.1.9", prefix_length=24),))
    host = started(instance(promote_secondaries=True), other)
    assert host.engine.link_settings == {(host.kernel.links["eth0"].index, Ipv4Setting.PROMOTE_SECONDARIES): 1}
    host.reload(configuration_of(instance(), other))
    assert host.engine.link_settings == {}


# -- a tracker without a result -----------------------------------------------------------------------------------------


def start_with_weighted_tracker(host, kind=TrackerKind.SCRIPT):
    tracking = instance(priority=110, starts_as_master=True, tracked=(Tracked(kind, "chk", -20),))
    host.start(replace(configuration_of(tracking), trackers=Trackers(scripts=(CHK,))))


@pytest.mark.parametrize("kind", [TrackerKind.SCRIPT, TrackerKind.VIRTUAL_SERVER])
@pytest.mark.parametrize(("value", "reported"), [(0, ["BACKUP"]), (1, ["BACKUP", "MASTER"])])
def test_preemption_waits_for_the_first_result_of_a_weighted_tracker(kind, value, reported):
    master, starting = on_one_segment(2)
    master.start(configuration_of(instance()))
    wait(master, 5.0)
    start_with_weighted_tracker(starting, kind)
    wait(master, 20.0)
    assert (machine(starting).state, machine(starting).waiting) == (VrrpState.BACKUP, "tracker")
    starting.observe_source(Observation(kind, value, "chk"))
    wait(master, 1.01)  # the next advert
    assert [event.state for event in starting.events] == reported


def test_early_result_of_a_tracker_does_not_change_the_time_of_preemption():
    master, starting = on_one_segment(2)
    master.start(configuration_of(instance()))
    wait(master, 5.0)
    start_with_weighted_tracker(starting)
    wait(master, 1.5)
    starting.observe_source(Observation(TrackerKind.SCRIPT, 1, "chk"))
    wait(master, 5.0)
    assert machine(starting).since == pytest.approx(5.0 + machine(starting).master_down_s())


def test_lone_node_does_not_wait_for_a_weighted_tracker():
    (host,) = on_one_segment(1)
    start_with_weighted_tracker(host)
    wait(host, 3.6)
    assert machine(host).state is VrrpState.MASTER


# -- a virtual MAC address at a graceful stop ---------------------------------------------------------------------------


def pair_with_virtual_mac(address, *routes):
    vip = VirtualAddress(address=address, prefix_length=24, device=MACVLAN.name)
    return start_pair(
        on_one_segment(2), 10.0, virtual_links=(MACVLAN,), advert_link=MACVLAN.name, addresses=(vip,), routes=routes
    )


@pytest.mark.parametrize(
    ("address", "routes", "state"),
    [
        ("10.0.0.9", (), VrrpState.LEAVING),
        ("10.0.7.9", (), VrrpState.INIT),
        ("10.0.0.9", (Route(destination="10.7.0.0/16", next_hops=(NextHop(device="vrrp.51"),)),), VrrpState.INIT),
    ],
)
def test_stopping_master_releases_a_virtual_mac_at_once_if_its_traffic_leaves_through_it(address, routes, state):
    master, _ = pair_with_virtual_mac(address, *routes)
    master.stop()
    assert machine(master).state is state


@pytest.mark.parametrize(("extensions", "state"), [(True, VrrpState.LEAVING), (False, VrrpState.INIT)])
def test_stopping_master_keeps_its_vips_only_with_extensions(extensions, state):
    (host,) = on_one_segment(1)
    configuration = configuration_of(instance())
    host.start(replace(configuration, global_defs=replace(configuration.global_defs, extensions=extensions)))
    wait(host, 10.0)
    host.stop()
    assert machine(host).state is state


def test_macvlan_ignores_gratuitous_arp_only_during_a_planned_failover():
    master, _ = pair_with_virtual_mac("10.0.0.9")
    assert master.ignoring_garp == set()
    master.observe_source(FailoverRequested(machine(master).instance.name))
    assert master.ignoring_garp == {MACVLAN.name}
    wait(master, 5.0)
    assert machine(master).state is VrrpState.BACKUP
    assert master.ignoring_garp == set()


def test_virtual_mac_is_announced_again_after_priority_zero_and_after_a_preemption():
    master, backup = pair_with_virtual_mac("10.0.0.9")
    configuration = master.engine.configuration
    for change, successor in ((master.stop, backup), (lambda: master.start(configuration), master)):
        successor.announced.clear()
        change()
        wait(master, 5.0)
        assert sorted({round(at - machine(successor).since, 3) for at, _, _ in successor.announced}) == [0.0, 0.1, 0.3, 0.6, 1.2]


@pytest.mark.parametrize(("repeat", "expected"), [(5, [0.0, 0.1, 0.3, 0.6, 1.2]), (0, [])])
def test_virtual_mac_is_announced_again_after_a_split_brain_unless_the_file_forbids_it(repeat, expected):
    master, _ = pair_with_virtual_mac("10.0.0.9")
    router = machine(master).instance
    master.reload(configuration_of(replace(router, garp=replace(router.garp, lower_prio_repeat=repeat))))
    master.announced.clear()
    received_at = master.simulation.now
    receive_advert(master, 100)
    wait(master, 2.0)
    assert sorted({round(at - received_at, 3) for at, _, _ in master.announced}) == expected


@pytest.mark.parametrize(("seconds", "is_repeated"), [(0.5, False), (5.0, True)])
def test_virtual_mac_is_announced_again_after_a_stall_in_which_a_backup_may_have_taken_over(seconds, is_repeated):
    master, _ = pair_with_virtual_mac("10.0.0.9")
    master.announced.clear()
    resumed_at = master.simulation.now
    master._send_input(Stalled(seconds))
    wait(master, 0.15)
    assert [round(at - resumed_at, 3) for at, _, _ in master.announced] == [0.1] * is_repeated


# -- a stalled node ---------------------------------------------------------------------------------------------------


def following():
    host = started(settle=0.1)
    receive_advert(host, 200)
    return host


def stall(host, seconds):
    """Let time pass without running the engine's timers; return the new time."""
    now = host.simulation.now + seconds
    host.engine.receive(Stalled(seconds), now)
    return now


@pytest.mark.parametrize(("seconds", "listens_s"), [(5.0, 1.25), (3.5, 1.25), (0.2, 3.41)])
def test_stalled_backup_waits_for_an_advert_before_it_takes_over(seconds, listens_s):
    host = following()
    now = stall(host, seconds)
    host.engine.expire(now + listens_s - 0.01)
    assert machine(host).state is VrrpState.BACKUP
    host.engine.expire(now + listens_s + 0.01)
    assert machine(host).state is VrrpState.MASTER


def test_stall_does_not_delay_the_takeover_after_a_step_down():
    host = following()
    receive_advert(host, 0)
    host.engine.expire(stall(host, 0.7))
    assert machine(host).state is VrrpState.MASTER


def test_a_backup_that_stalls_all_the_time_takes_over_from_a_dead_master():
    host = following()
    for second in range(1, 9):
        host.engine.expire(stall(host, second))
    assert machine(host).state is VrrpState.MASTER


# -- split brain ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("interval_s", [0.1, 1.0, 3.0])
def test_split_brain_leaves_clients_with_the_first_master_until_it_dies(interval_s, monkeypatch):
    cluster = plain_vrrp(version=3, advert_interval_s=interval_s).run_until(30.0)
    announced, announce = [], cluster.simulation.announce

    def record(host, *rest):
        announced.extend([] if announced[-1:] == [host.name] else [host.name])
        announce(host, *rest)

    monkeypatch.setattr(cluster.simulation, "announce", record)
    cluster.lan.vrrp_blocked.update(("a", "b"))
    cluster.run_until(300.0)
    assert announced == ["b", "a"]
    cluster.run_until(301.0).crash("a")
    cluster.run_until(306.0)
    assert announced[-1] == "b"


# -- BFD --------------------------------------------------------------------------------------------------------------


def test_bfd_admin_down_keeps_the_status_and_raises_a_problem():
    host = with_session()
    for state in (SessionState.DOWN, SessionState.INIT, SessionState.ADMIN_DOWN):
        bfd_packet(host, state)
    wait(host, 10.0)
    assert (machine(host).state, kinds(host)) == (VrrpState.MASTER, [Kind.BFD_SHUT_DOWN])
    for state in (SessionState.DOWN, SessionState.INIT):
        bfd_packet(host, state)
    assert kinds(host) == []
    wait(host, 10.0)
    assert machine(host).state is VrrpState.FAULT, "a timeout is a failure again"
