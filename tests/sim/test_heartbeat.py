"""Nodes with heartbeats on a simulated LAN: which one is master when a channel is blocked, and the failover time after a
crash. A failover is harmless here; ``test_failover_evidence.py`` has the clusters that tolerate a short silence.
"""

from functools import partial
from itertools import pairwise

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from relevo.model.configuration import Directors
from relevo.model.reason import ReasonKind
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp import vip_lifetimes
from relevo.node.vrrp.effects import InstanceChanged
from relevo.node.vrrp.inputs import InterfaceAddress, NeighboursListed
from tests.recordings import decisions, segments
from tests.sim.clusters import KEY, with_heartbeats
from tests.sim.rig import ROUTER, VIP, sync_group, vrrp_instance

WITNESS = f"witness {ROUTER}"
YIELDS = f"{WITNESS}\nno_quorum_policy yield"
INSIDE = sync_group() + vrrp_instance("$priority", name="W", vrid=52, link="eth1", vip="10.0.1.240")
synced = partial(with_heartbeats, synced=True)


def with_fence_script(more="", **how):
    cluster, runs = synced(more=f"fence_script /sbin/power-off\n{more}", **how), []
    cluster.hosts["b"].fence = lambda address: runs.append(address) or "exit status 1"
    return cluster, runs


def with_known_router(cluster, how="gateway"):
    for host in cluster.hosts.values():
        host.neighbours["eth0"] = NeighboursListed("eth0", (ROUTER,) * (how == "gateway"), (ROUTER,) * (how == "neighbour"))
    return cluster


def stall(host):
    host.deadline, host.expire = lambda: None, lambda: None


@pytest.mark.parametrize("after_s", [0.0, 0.03, 0.06, 0.09])
@pytest.mark.parametrize("more", [KEY, "", YIELDS])
def test_failover_after_crash_takes_at_most_450_ms(after_s, more):
    cluster = synced(more=more)
    cluster.run(after_s)
    cluster.crash("a")
    assert cluster.run(1.0) == "b"
    assert 0.32 <= cluster.none_s <= 0.45
    assert cluster.hosts["b"].events[-1].reason.kind == "master_timed_out"


@pytest.mark.parametrize(("cable", "within_s"), [(True, 0.62), (False, 0.45)])
def test_link_failure_of_master_is_detected_by_heartbeat_content_or_timeout(cable, within_s):
    cluster = synced(cable=cable)
    cluster.set_link("a", up=False)
    assert cluster.run(within_s) == "b"


@pytest.mark.parametrize("event", ["stop", "crash"])
def test_lost_announcement_of_early_takeover_is_repeated_at_vrrp_timeout(event):
    cluster = synced(cable=True, instance="garp_master_delay 0")
    cluster.lan.island = {"a", "b", "router"}  # the clients are behind a trunk that is down
    cluster.lan.vrrp_blocked.add("a")
    getattr(cluster.hosts["a"], event)()
    assert (cluster.run(1.5), cluster.lan.arp_cache[VIP]) == ("b", "a")
    cluster.lan.island = set()
    assert (cluster.run(2.2), cluster.lan.arp_cache[VIP]) == ("b", "b")


@pytest.mark.parametrize("after_s", [0.0, 0.03, 0.06, 0.09])
def test_queue_of_300_ms_does_not_cost_the_quorum(after_s):
    cluster = synced((150, 100, 50), more="no_quorum_policy yield")
    cluster.run(after_s)
    cluster.lan.delays_s["a"] = 0.3
    assert (cluster.run(2.0), cluster.takeovers(), cluster.none_s) == ("a", 0, 0)


def test_killed_daemon_causes_fast_failover_although_its_kernel_answers():
    cluster = synced()
    cluster.hosts["a"].crash()
    assert cluster.run(0.45) == "b"


def test_only_highest_priority_backup_takes_over():
    cluster = synced((150, 99, 100))
    cluster.crash("a")
    assert (cluster.run(5.0), cluster.takeovers()) == ("c", 1)
    assert cluster.none_s <= 0.45


@pytest.mark.parametrize("name", ["a", "b"])
def test_pauses_of_250_ms_cause_no_failover(name):
    cluster = synced()
    for _ in range(12):
        cluster.pause(name, 0.25)
        cluster.run(0.36)
    assert cluster.takeovers() == 0


@pytest.mark.parametrize("seconds", [0.43, 0.44, 0.45, 5.0])
def test_paused_backup_does_not_take_over(seconds):
    cluster = synced()
    cluster.pause("b", seconds)
    assert (cluster.run(5.0), cluster.takeovers()) == ("a", 0)


@pytest.mark.parametrize("seconds", [0.34, 0.37, 0.4, 0.43, 0.44, 0.45])
def test_master_paused_near_timeout_is_only_master_afterwards(seconds):
    cluster = synced()
    cluster.pause("a", seconds)
    assert cluster.run(5.0) == "a"
    assert cluster.two_s <= 0.05
    assert cluster.none_s == 0
    assert cluster.lan.arp_cache[VIP] == "a"


def test_packet_loss_of_one_third_causes_no_failover():
    cluster = synced()
    cluster.lan.losses = {"a": 0.33, "b": 0.33}
    cluster.run_until(300.0)
    assert cluster.takeovers() == 0


@pytest.mark.parametrize("instance", ["", "nopreempt", "use_vmac", "version 3\nadvert_int 0.1"])
def test_blocked_adverts_keep_master_and_both_nodes_report_problem(instance):
    cluster = synced(instance=instance)
    cluster.lan.vrrp_blocked = {"b"}
    assert (cluster.run(12.0), cluster.takeovers()) == ("a", 0)
    assert cluster.problems("a") == [("adverts_blocked", "adverts_not_delivered")]
    assert cluster.problems("b") == [("adverts_blocked", "adverts_missing")]
    cluster.lan.vrrp_blocked = set()
    assert (cluster.run(2.0), cluster.problems("a"), cluster.problems("b")) == ("a", [], [])


@pytest.mark.parametrize("paused", ["a", "b"])
def test_late_heartbeats_do_not_interrupt_the_problem_of_blocked_adverts(paused):
    cluster = synced()
    cluster.lan.vrrp_blocked = {"b"}
    cluster.run(12.0)
    for hundredths in range(20, 32):
        cluster.pause(paused, hundredths / 100)
        assert cluster.run(1.03) == "a"
    assert [line for host in cluster.hosts.values() for line in host.log if "Problem cleared" in str(line)] == []


def test_adverts_faster_than_heartbeats_fail_over_at_once_and_split_brain_ends():
    cluster = synced(instance="version 3\nadvert_int 0.01")
    cluster.lan.vrrp_blocked = {"b"}
    assert (cluster.run(3.0), cluster.takeovers(), cluster.lan.arp_cache[VIP]) == ("a", 1, "a")
    assert cluster.two_s <= 0.3
    cluster.lan.vrrp_blocked = set()
    cluster.run(1.0)
    cluster.crash("a")
    assert cluster.run(0.05) == "b"


@pytest.mark.parametrize("event", ["crash", "stop", "hand over", "lower priority"])
def test_failover_works_while_adverts_are_blocked(event):
    cluster = synced()
    cluster.lan.vrrp_blocked = {"b"}
    cluster.run(5.0)
    {
        "crash": lambda: cluster.crash("a"),
        "stop": cluster.hosts["a"].stop,
        "hand over": lambda: cluster.failover("a"),
        "lower priority": lambda: cluster.edit("a", priority=50),
    }[event]()
    assert (cluster.run(12.0), cluster.takeovers(), cluster.lan.arp_cache[VIP]) == ("b", 1, "b")
    assert max(cluster.two_s, cluster.none_s) <= 0.45


@pytest.mark.parametrize("fault", ["cut", "cut_in", "cut_out", "slow", "another key", "no key", "no directors"])
@pytest.mark.parametrize("name", ["a", "b"])
def test_lost_heartbeats_fall_back_to_plain_vrrp(fault, name):
    """ARP requests for the VIP get no reply here, as in some clouds, so the fast adverts must be sufficient."""
    cluster = synced(cable=True)
    cluster.simulation.send_arp_request = lambda *_: None
    file = cluster.files[name]
    match fault:
        case "slow":
            cluster.cable.delays_s[name] = 2.0
        case "another key" | "no key" | "no directors":
            keyed = replace(file.directors, key_file="/other" if fault == "another key" else "")
            directors = Directors() if fault == "no directors" else keyed
            cluster.hosts[name].reload(replace(file, global_defs=replace(file.global_defs, directors=directors)))
        case _:
            getattr(cluster.cable, fault).add(name)
    assert (cluster.run(8.0), cluster.takeovers()) == ("a", 0)
    cluster.crash("a")
    assert cluster.run(4.0) == "b"
    assert cluster.none_s > 2.5


def test_backup_that_receives_only_arp_waits_for_vrrp_timeout():
    cluster = synced()
    cluster.lan.vrrp_blocked, cluster.hosts["b"].heartbeats.filtered = {"b"}, True
    assert (cluster.run(2.5), cluster.takeovers()) == ("a", 0)
    assert cluster.run(1.2) == "ab"


def test_backup_with_adverts_but_no_heartbeats_still_preempts():
    cluster = synced()
    cluster.hosts["b"].heartbeats.filtered = True
    cluster.run(2.0)
    cluster.edit("a", priority=50)
    assert cluster.run(5.0) == "b"


@pytest.mark.parametrize(("more", "holders"), [("", "ab"), (YIELDS, "b")])
def test_master_that_cannot_send_is_replaced_until_it_can(more, holders):
    cluster = synced(more=more)
    cluster.lan.cut_out = {"a"}
    assert (cluster.run(5.0), cluster.takeovers(), cluster.lan.arp_cache[VIP]) == (holders, 1, "b")
    cluster.lan.cut_out = set()
    assert (cluster.run(5.0), cluster.lan.arp_cache[VIP]) == ("a", "a")


@pytest.mark.parametrize("how", ["gateway", "neighbour", "witness"])
def test_master_does_not_step_down_for_peer_that_cannot_receive(how):
    cluster = with_known_router(synced(more=WITNESS * (how == "witness")), how)
    cluster.lan.cut_in = {"b"}
    assert "a" in cluster.run(12.0)
    assert not any(isinstance(event, InstanceChanged) for event in cluster.hosts["a"].events)


@pytest.mark.parametrize("how", ["gateway", "witness"])
@pytest.mark.parametrize(("cut", "serves"), [("a", "b"), ("b", "a")])
def test_node_with_client_connectivity_is_master_during_lan_partition(how, cut, serves):
    cluster = with_known_router(synced(cable=True, more=WITNESS * (how == "witness")), how)
    cluster.lan.cut = {cut}
    assert (cluster.run(15.0), cluster.takeovers(), cluster.lan.arp_cache[VIP]) == (serves, int(serves == "b"), serves)
    assert cluster.two_s <= 0.3
    assert str(cluster.machine(cut).reason).startswith("isolated on eth0")
    assert cluster.snapshot(serves).no_successor.kind == "peer_cut_off"
    cluster.lan.cut = set()
    assert (cluster.run(14.0), cluster.lan.arp_cache[VIP], cluster.problems("a"), cluster.problems("b")) == ("a", "a", [], [])


def backup_without_lan_address(more=KEY):
    """Return a pair with a dedicated heartbeat link, whose backup has no LAN address from which to send ARP probes."""
    cluster = with_known_router(synced(cable=True, more=more))
    b = cluster.hosts["b"]
    cluster.edit("b", source_address="10.0.1.2")
    b.kernel.remove(InterfaceAddress(b.kernel.links["eth0"].index, "10.0.0.2", 24))
    b.observe()
    assert cluster.run(5.0) == "a"
    return cluster


@pytest.mark.parametrize("create", [synced, backup_without_lan_address], ids=["with ARP probes", "without ARP probes"])
def test_stalled_daemon_with_live_kernel_gets_vrrp_timeout(create):
    cluster = create()
    stall(cluster.hosts["a"])
    assert (cluster.run(2.5), cluster.takeovers()) == ("a", 0)
    cluster.run(1.2)
    assert cluster.takeovers() == 1


def test_backup_without_arp_probes_takes_over_from_isolated_master():
    cluster = backup_without_lan_address()
    cluster.lan.cut = {"a"}
    assert "b" in cluster.run(5.0)


def test_witness_that_cannot_be_probed_is_reported_and_causes_no_step_down():
    cluster = backup_without_lan_address(YIELDS)
    cluster.crash("a")
    cluster.run(5.0)
    assert (cluster.run(10.0), cluster.none_s) == ("b", 0)
    assert "not_in_effect" in [problem.kind for problem in cluster.hosts["b"].active_problems()]


def test_node_that_can_only_receive_does_not_preempt_new_master():
    cluster = with_known_router(synced(cable=True))
    cluster.lan.cut_out = {"a"}
    assert (cluster.run(15.0), cluster.takeovers()) == ("b", 1)


def test_both_nodes_stay_master_and_report_it_if_connectivity_is_unknown():
    cluster = synced(cable=True)
    cluster.lan.cut = {"a"}
    assert (cluster.run(12.0), cluster.takeovers()) == ("ab", 1)
    assert cluster.problems("a") == cluster.problems("b") == [("adverts_blocked", "both_serve")]
    assert cluster.snapshot("a").no_successor.kind == "peer_cut_off"


@pytest.mark.parametrize(
    ("priorities", "more", "cut", "serves"),
    [
        ((150, 100), "", "a", "ab"),
        ((150, 100), "no_quorum_policy yield", "a", "ab"),
        ((150, 100), YIELDS, "a", "b"),
        ((150, 100), YIELDS, "b", "a"),
        ((150, 100, 50), "no_quorum_policy yield", "a", "b"),
        ((150, 100, 50), "no_quorum_policy yield", "b", "a"),
    ],
)
def test_full_partition_follows_no_quorum_policy(priorities, more, cut, serves):
    cluster = synced(priorities, more=more)
    cluster.lan.cut = {cut}
    assert cluster.run(8.0) == serves
    if len(serves) == 1:
        assert cluster.two_s <= 0.15
        assert cluster.machine(cut).state is VrrpState.FAULT
    cluster.lan.cut = set()
    assert cluster.run(6.0) == "a"


@pytest.mark.parametrize(
    ("more", "lifetimes"),
    [
        ("", {}),
        ("no_quorum_policy yield", {}),
        (YIELDS, {VIP: 2, "fd00::1": 2, "fd01::1": 2, "10.3.0.1": 2, "10.3.0.2": 2}),
    ],
)
def test_vips_get_lifetime_with_yield_policy_unless_expiry_affects_host_addresses(more, lifetimes):
    excluded = ["fd00::1", "fd01::1/64 noprefixroute", "fd02::1/64", "10.3.0.1/24", "10.3.0.2/24", "10.4.0.1/24"]
    cluster = synced(more=more, instance="\n".join(("virtual_ipaddress_excluded {", *excluded, "}")))
    a, b = cluster.hosts.values()
    a.kernel.add(InterfaceAddress(a.engine.network.links["eth0"].index, "10.4.0.2", 24))  # a local secondary address
    a.observe()
    assert {address.address: seconds for address, seconds in a.engine.lifetimes(in_container=False).items()} == lifetimes
    assert not b.engine.lifetimes(in_container=False)


@pytest.mark.parametrize("advert_interval_s", [0.1, 0.5, 0.9, 1, 1.4, 5])
def test_vip_of_a_container_always_has_three_advert_intervals_left(advert_interval_s):
    lifetime_s = vip_lifetimes.container_lifetime_s(advert_interval_s)
    assert lifetime_s - vip_lifetimes.renewal_interval_s([lifetime_s]) >= 3 * advert_interval_s


def test_no_takeover_while_third_node_receives_master(monkeypatch):
    cluster = synced((150, 100, 50))
    monkeypatch.setattr(type(cluster.lan), "connects", lambda _, sender, receiver: {sender, receiver} != {"a", "b"})
    assert (cluster.run(20), cluster.takeovers()) == ("a", 0)
    cluster.crash("a")
    assert len(cluster.run(0.6)) == 1


def test_takeover_waits_until_fence_script_succeeds():
    cluster = synced(more="fence_script /sbin/power-off")
    runs, results = [], iter(("exit status 1", ""))
    cluster.hosts["b"].fence = lambda address: runs.append(address) or next(results)
    cluster.crash("a")
    assert (cluster.run(3.5), runs) == ("", [])
    assert (cluster.run(5.0), cluster.problems("b")) == ("", [("not_fenced", "text")])
    assert (cluster.run(0.2), runs, cluster.problems("b")) == ("b", ["10.0.0.1"] * 2, [])


def test_backup_that_lost_master_during_fault_fences_it_after_recovery():
    cluster, runs = with_fence_script()
    cluster.set_link("b", up=False)
    cluster.lan.cut = {"a"}
    assert (cluster.run(5.0), runs) == ("a", [])
    cluster.set_link("b", up=True)
    assert (cluster.run(3.0), runs) == ("a", [])  # its switch port may not be forwarding yet
    assert (cluster.run(7.0), set(runs)) == ("a", {"10.0.0.1"})


@pytest.mark.parametrize(("then", "serves", "fenced"), [("lower priority", "b", False), ("cut", "a", True)])
@pytest.mark.parametrize("more", ["", WITNESS])
def test_with_heartbeats_blocked_master_is_preempted_and_silent_master_is_fenced(more, then, serves, fenced):
    cluster, runs = with_fence_script(more, cable=True)
    cluster.cable.cut = {"a"}
    cluster.run(5.0)
    if then == "cut":
        cluster.lan.cut = {"a"}
    else:
        cluster.edit("a", priority=50)
    assert (cluster.run(10.0), bool(runs)) == (serves, fenced)


def test_master_that_returned_without_heartbeats_is_fenced():
    cluster, runs = with_fence_script(cable=True)
    cluster.cable.cut = {"a"}
    for back, serves in ((False, "b"), (True, "a")):
        cluster.run(2.0)
        cluster.failover("a", back=back)
        assert cluster.run(6.0) == serves
    cluster.lan.cut = {"a"}
    assert (cluster.run(10.0), set(runs)) == ("a", {"10.0.1.1"})


def test_stalled_master_with_blocked_adverts_is_not_fenced_early():
    cluster, runs = with_fence_script()
    cluster.lan.vrrp_blocked = {"b"}
    cluster.run(8.0)
    stall(cluster.hosts["a"])
    assert (cluster.run(3.0), runs) == ("a", [])
    assert (cluster.run(1.0), runs) == ("a", ["10.0.0.1"])


@pytest.mark.parametrize(("more", "cable_too"), [(WITNESS, True), ("", False)])
def test_backup_isolated_from_clients_does_not_fence_for_its_other_instance(more, cable_too):
    cluster, runs = with_fence_script(more, below=INSIDE, cable=cable_too)
    cluster.lan.cut, cluster.cable.cut = {"b"}, {"b"} if cable_too else set()
    assert (cluster.run(15.0), runs) == ("a", [])


def test_node_that_cannot_send_does_not_preempt_with_yield_policy():
    cluster, runs = with_fence_script(YIELDS)
    cluster.failover("a")
    cluster.run(2.0)
    cluster.lan.cut_out = {"a"}
    cluster.run(1.0)
    cluster.failover("a", back=True)
    cluster.run(8.0)
    cluster.hosts["a"].heartbeats.filtered = True
    assert (cluster.run(15.0), runs) == ("b", [])


MOVES = {"stop": lambda cluster: cluster.hosts["a"].stop(), "failover": lambda cluster: cluster.failover("a")}


@pytest.mark.parametrize("move", MOVES)
@pytest.mark.parametrize(("priorities", "successor"), [((150, 100), "b"), ((150, 100, 99), "b"), ((150, 100, 100), "c")])
@pytest.mark.parametrize("cable", [False, True])
def test_named_successor_takes_over_without_skew_time_and_master_releases_at_once(move, priorities, successor, cable):
    cluster = synced(priorities, cable=cable)
    MOVES[move](cluster)
    assert cluster.run(0.02) == successor
    assert (cluster.run(8.0), cluster.takeovers(), cluster.none_s, cluster.lan.arp_cache[VIP]) == (successor, 1, 0, successor)


@pytest.mark.parametrize("move", MOVES)
def test_successor_with_notify_script_leaves_the_skew_time_to_the_scripts_of_the_master(move):
    cluster = synced(instance="notify_master /bin/true")
    MOVES[move](cluster)
    assert (cluster.run(0.6), cluster.run(0.02)) == ("a", "b")


@pytest.mark.parametrize("move", MOVES)
def test_no_successor_is_named_while_the_status_of_a_peer_is_unknown(move):
    cluster = synced((150, 100, 99))
    cluster.crash("c")
    cluster.run(1.0)
    MOVES[move](cluster)
    assert (cluster.run(0.6), cluster.run(0.02)) == ("a", "b")


def test_planned_failover_waits_for_skew_time_of_long_interval():
    cluster = synced(instance="version 3\nadvert_int 2\nnotify_master /bin/true")
    cluster.run(5.0)
    cluster.failover("a")
    assert cluster.run(2.0) == "b"


def test_heartbeats_report_master_again_after_failed_planned_failover():
    cluster = synced(cable=True)
    cluster.set_link("b", up=False)
    cluster.failover("a")
    assert (cluster.run(1.5), cluster.snapshot("a").no_successor.kind) == ("a", "peer_not_ready")
    peers = cluster.hosts["b"].engine.context.peers
    assert [status.master for peer in peers.heartbeats() for status in peer.statuses] == [True]


def test_vip_order_may_differ_between_nodes():
    cluster = synced(instance="virtual_ipaddress {\n10.0.0.241/24\n}")
    first, second = cluster.machine("b").instance.addresses
    cluster.edit("b", addresses=(second, first))
    cluster.lan.vrrp_blocked = {"b"}
    assert (cluster.run(8.0), cluster.takeovers()) == ("a", 0)


def test_witness_reachable_only_through_vip_subnet_is_ignored_by_master_too():
    cluster = synced(more="witness 192.0.2.254\nno_quorum_policy yield", instance="virtual_ipaddress {\n192.0.2.10/24\n}")
    assert cluster.problems("a") == cluster.problems("b") == [("not_in_effect", "text")]
    cluster.lan.cut = {"b"}
    cluster.run(20.0)
    assert cluster.takeovers() == 1


@pytest.mark.parametrize(("how", "cut", "serves"), [("cut", "a", "b"), ("cut_out", "a", "b"), ("cut", "b", "a")])
def test_sync_group_moves_to_node_with_client_connectivity_although_other_network_works(how, cut, serves):
    cluster = synced(below=INSIDE, cable=True, more=WITNESS)
    setattr(cluster.lan, how, {cut})
    assert cluster.run(6.0) == serves
    assert (cluster.run(30.0), cluster.takeovers(), cluster.lan.arp_cache[VIP]) == (serves, 2 * (serves == "b"), serves)
    setattr(cluster.lan, how, set())
    assert (cluster.run(14.0), cluster.problems("a"), cluster.problems("b")) == ("a", [], [])


def test_heartbeats_without_key_do_not_override_authenticated_adverts():
    cluster = synced(more="", instance="authentication {\nauth_type AH\nauth_pass secret\n}")
    assert any("The master of V is elected by VRRP adverts only" in line.text for line in cluster.hosts["b"].log)
    cluster.lan.vrrp_blocked = {"b"}
    assert cluster.run(5.0) == "ab"


def test_witness_outside_all_local_subnets_is_reported():
    cluster = synced(more="witness 192.0.2.1\nno_quorum_policy yield")
    assert cluster.problems("b") == [("not_in_effect", "text")]
    cluster.crash("a")
    assert cluster.run(0.5) == "b"


def test_recording_started_while_adverts_are_blocked_replays_same_decisions():
    cluster = synced()
    backup, cluster.lan.vrrp_blocked = cluster.hosts["b"], {"b"}
    cluster.run_until(10.0)
    backup.recorder.begin(10.0)
    cluster.run_until(100.0)
    cluster.crash("a")
    assert cluster.run(0.5) == "b"
    assert decisions(segments(director=backup.recording)[-1:], InstanceChanged) == backup.events


# -- detection time -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("more", "instance", "by", "expected_s"),
    [
        ("", "", "heartbeats", 0.44),
        ("", "version 3\nadvert_int 1.25", "heartbeats", 0.5),
        ("heartbeat_timeout 2", "", "heartbeats", 2.0),
        ("heartbeat_timeout off", "", "vrrp", 3.61),
        ("", "version 3\nadvert_int 0.1", "vrrp", 0.36),
        ("fence_script /sbin/power-off", "", "fencing", 3.61),
    ],
)
def test_both_nodes_predict_the_takeover_time_that_applies(more, instance, by, expected_s):
    cluster = synced(more=more, instance=instance)
    for snapshot in map(cluster.snapshot, "ab"):
        assert (snapshot.takeover_by, round(snapshot.takeover_s, 2), snapshot.no_successor) == (by, expected_s, UNSET)
    cluster.crash("a")
    assert cluster.run(4.0) == "b"
    assert expected_s - (1.0 if more.endswith("off") and by == "vrrp" else 0.11) <= cluster.none_s <= expected_s + 0.01


def test_outage_shorter_than_heartbeat_timeout_moves_nothing():
    cluster = synced(more="heartbeat_timeout 1")
    for _ in range(3):
        cluster.cut("a", 0.8)
        cluster.run(1.33)
    assert cluster.takeovers() == 0


def test_backup_whose_own_link_fails_does_not_take_over_early():
    cluster = with_known_router(synced())
    for outage_s in (0.5, 0.7, 0.9, 2.0):
        cluster.cut("b", outage_s)
        cluster.run(2.03)
    assert cluster.takeovers() == 0
    cluster.crash("a")
    assert cluster.run(0.45) == "b", "the earlier outages must not delay a later takeover"


# -- partitions ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("more", "serve"), [("", "ab"), (YIELDS, "a")])
def test_nodes_that_reach_the_gateway_but_not_each_other_both_serve_unless_they_yield(more, serve):
    cluster = with_known_router(synced(cable=True, more=more))
    cluster.lan.isolated = {"a", "b"}
    assert cluster.run(10.0) == serve
    cluster.lan.isolated = set()
    assert (cluster.run(3.0), cluster.lan.arp_cache[VIP]) == ("a", "a")


def test_arp_reply_on_behalf_of_dead_port_does_not_delay_takeover():
    cluster = synced(cable=True)
    cluster.router.answers_arp = lambda address: True
    cluster.lan.cut = {"a"}
    assert "b" in cluster.run(3.7)


def test_blocked_adverts_keep_one_master_with_dedicated_link():
    cluster = synced(cable=True)
    cluster.lan.vrrp_blocked = {"b"}
    received = cluster.snapshot("b").adverts_received
    assert (cluster.run(12.0), cluster.takeovers(), cluster.snapshot("b").adverts_received) == ("a", 0, received)


def test_sync_group_fails_over_each_time_its_master_is_isolated():
    cluster = synced(below=INSIDE, cable=True, more=WITNESS)
    for _ in range(3):
        assert cluster.cut("a", 5.0) == "b"
        assert cluster.run(5.0) == "a"


# -- witness and fencing ------------------------------------------------------------------------------------------------


def test_silent_witness_is_reported_before_it_blocks_fencing():
    cluster, runs = with_fence_script("witness 10.0.0.253")
    assert cluster.problems("a") == cluster.problems("b") == [("witness_unreachable", "no_arp_reply")]
    cluster.crash("a")
    assert (cluster.run(4.0), runs) == ("", [])
    assert ("not_fenced", "no_witness_reply") in cluster.problems("b")
    cluster.router.kernel.add(InterfaceAddress(cluster.router.kernel.links["eth0"].index, "10.0.0.253", 24))
    cluster.run(0.5)
    assert (runs, cluster.problems("b")) == (["10.0.0.1"], [("not_fenced", "text")])


def test_isolated_backup_uses_gateway_as_witness_for_fencing():
    cluster, runs = with_fence_script()
    with_known_router(cluster).lan.cut = {"b"}
    assert (cluster.run(10.0), runs) == ("a", [])


def test_hanging_fence_script_is_reported_and_survives_a_reload():
    cluster, _ = with_fence_script()
    b = cluster.hosts["b"]
    b.fence_s = 60.0
    cluster.crash("a")
    cluster.run(7.0)
    b.reload(cluster.files["b"])
    assert (cluster.run(5.0), cluster.problems("b")) == ("", [("not_fenced", "fence_script_running")])


@pytest.mark.parametrize("timeouts", ["script_timeout 5", "script_timeout 600\nfence_timeout 5"])
def test_two_active_nodes_never_run_their_fence_scripts_at_the_same_time(timeouts):
    second = vrrp_instance(99, name="W", vrid=52, vip="10.0.0.241")
    cluster = synced(more=f"fence_script /sbin/power-off\n{timeouts}", below=second)
    ends = []
    for name, host in cluster.hosts.items():
        host.fence, host.fence_s = lambda _, name=name: ends.append((cluster.simulation.now, name)) or "timed out", 5.0
    cluster.failover("a", "W")  # a has started first, and is master of both
    cluster.run(3.0)
    assert cluster.snapshot("a").takeover_s == cluster.snapshot("b").takeover_s == 13.0
    cluster.lan.isolated = {"a", "b"}
    cluster.run(80.0)
    assert [name for _, name in ends] == ["a", "b"] * 3
    assert min(later - earlier for (earlier, _), (later, _) in pairwise(ends)) > 5.0


def test_isolated_master_that_steps_down_does_not_make_third_node_take_over():
    cluster = with_known_router(synced((150, 100, 50), cable=True, instance="version 3\nadvert_int 1.25"))
    cluster.run(2.0)
    cluster.lan.cut = {"a"}
    assert (cluster.run(12.0), cluster.takeovers()) == ("b", 1)


@pytest.mark.parametrize(("direction", "outage_s"), [("cut", 0.7), ("cut_out", 4.0)])
def test_master_corrects_arp_caches_as_soon_as_an_outage_has_ended(direction, outage_s):
    cluster = synced()
    setattr(cluster.lan, direction, {"a"})
    assert cluster.run(outage_s) == "ab"
    setattr(cluster.lan, direction, set())
    assert (cluster.run(0.15), cluster.lan.arp_cache[VIP]) == ("a", "a")


def test_paused_master_corrects_arp_caches_as_soon_as_it_resumes():
    cluster = synced()
    for _ in range(4):
        cluster.pause("a", 0.7)
        assert (cluster.run(0.15), cluster.lan.arp_cache[VIP]) == ("a", "a")
        cluster.run(1.55)


def test_paused_backup_does_not_fence_master_whose_heartbeats_are_blocked():
    cluster, runs = with_fence_script(cable=True)
    cluster.cable.cut = {"a"}
    for _ in range(3):
        cluster.run(2.3)
        cluster.pause("b", 5.0)
    assert (cluster.run(2.0), runs) == ("a", [])


@pytest.mark.parametrize("after_s", [0.0, 0.02, 0.04, 0.06, 0.08])
def test_heartbeats_of_crashed_master_do_not_delay_fast_adverts(after_s):
    cluster = synced(instance="version 3\nadvert_int 0.1")
    cluster.run(after_s)
    cluster.hosts["a"].heartbeats.set_statuses(cluster.hosts["a"].heartbeats._statuses)  # a heartbeat just before the crash
    cluster.run(0.01)
    cluster.crash("a")
    assert cluster.run(0.37) == "b"


def test_master_does_not_step_down_for_probe_results_from_an_outage_that_has_just_ended():
    cluster = with_known_router(synced(cable=True, instance="nopreempt"))
    cluster.lan.cut = {"a"}
    while cluster.machine("b").deadline() > cluster.simulation.now + 0.02:
        cluster.run(0.01)
    cluster.lan.cut = set()
    assert (cluster.run(3.0), cluster.takeovers()) == ("a", 1)


def test_master_that_restarts_before_it_is_fenced_is_replaced_after_the_skew_time():
    cluster, _ = with_fence_script()
    cluster.hosts["a"].crash()
    cluster.run(3.7)
    cluster.boot("a")
    assert cluster.run(0.7) == "b"


def test_backup_with_dead_port_does_not_overtake_third_node_after_a_resignation():
    cluster = synced((150, 100, 50), cable=True)
    cluster.lan.cut = {"b"}
    cluster.hosts["a"].stop()
    assert cluster.run(1.5) == "c"


def test_paused_master_that_was_preempted_does_not_announce_when_it_resumes():
    cluster = synced()
    cluster.failover("a")
    cluster.run(7.0)  # until its second round of announcements is over
    cluster.failover("a", back=True)
    cluster.pause("b", 5.0)
    cluster.hosts["b"].announced.clear()
    assert (cluster.run(1.0), cluster.hosts["b"].announced) == ("a", [])


def test_fence_script_is_terminated_when_the_master_returns():
    cluster, runs = with_fence_script()
    cluster.hosts["b"].fence_s, cluster.lan.cut = 5.0, {"a"}
    cluster.run(7.0)
    assert cluster.problems("b") == [("not_fenced", "fence_script_running")]
    cluster.lan.cut = set()
    assert (cluster.run(5.0), runs, cluster.problems("b")) == ("a", [], [])


@pytest.mark.parametrize("outage_s", [1.0, 5.0], ids=["before fencing", "during fencing"])
def test_master_that_returns_just_before_the_master_down_timer_is_not_replaced_without_fencing(outage_s):
    cluster, _ = with_fence_script()
    cluster.lan.cut = {"a"}
    cluster.run(outage_s)
    cluster.run_until(cluster.machine("b")._master_down_at - 0.15)
    cluster.lan.cut, cluster.lan.cut_in = set(), {"a"}  # one direction always works first
    cluster.run(0.2)
    cluster.lan.cut_in = set()
    assert (cluster.run(5.0), cluster.takeovers()) == ("a", 0)


def test_failed_fence_script_is_not_retried_right_after_a_pause():
    cluster, runs = with_fence_script()
    cluster.cut("a", 4.0)
    cluster.pause("b", 8.0)
    assert (cluster.run(5.0), runs) == ("a", ["10.0.0.1"])


def test_planned_failover_during_a_short_outage_leaves_correct_arp_caches():
    cluster = synced(cable=True)
    cluster.lan.cut = {"b"}
    cluster.failover("a")
    cluster.run(0.7)
    cluster.lan.cut = set()
    # The reload makes b send an advert before the failover times out.
    cluster.edit("b", priority=101)
    assert (cluster.run(0.3), cluster.lan.arp_cache[VIP]) == ("b", "b")


def test_paused_backup_does_not_follow_heartbeats_from_before_its_pause():
    cluster = synced()
    cluster.hosts["b"].paused_at = cluster.simulation.now
    cluster.crash("a")
    cluster.run(8.0)
    cluster.hosts["b"].unpause()
    cluster.set_link("b", up=False, link="eth1")  # any input makes the engine evaluate
    assert cluster.machine("b").deadline() <= cluster.simulation.now + 1.25
    assert cluster.run(1.3) == "b"


def test_early_takeover_states_the_silence_and_announces_again_with_the_last_advert_before_the_vrrp_timeout():
    cluster = synced(instance="garp_master_delay 0\ngarp_master_repeat 2\ngarp_lower_prio_repeat 7")
    announcements = []
    cluster.simulation.announce = lambda *_: announcements.append(round(cluster.simulation.now - cluster.machine("b").since, 3))
    cluster.crash("a")
    cluster.run(6.0)
    assert announcements == [0, 0, 3, 3]
    master, silence, cause = cluster.hosts["b"].events[-1].reason.values
    assert (master, cause.kind) == ("10.0.0.1", ReasonKind.TIMEOUT_CAUSE_UNKNOWN)
    assert 0.32 <= float(silence.removesuffix(" s")) <= 0.45
