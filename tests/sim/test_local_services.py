"""The VIP follows a service on every node, or a role. With heartbeats, the last candidate takes it at once."""

import pytest

from relevo.node.vrrp.effects import InstanceNoticed
from relevo.node.vrrp.heartbeat.last_candidate import PUBLISHED_S
from relevo.node.vrrp.takeover_offers import OFFER_INTERVAL_S
from tests.sim.clusters import AT_ONCE_S, promote, with_local_service
from tests.sim.rig import VIP, compiled, sync_group, vrrp_instance

SKEW_S = 1.0


@pytest.mark.parametrize("lines", ["nopreempt", "", "preempt_delay 300"])
@pytest.mark.parametrize(("heartbeats", "limit_s"), [(True, AT_ONCE_S), (False, SKEW_S)], ids=["heartbeats", "vrrp"])
def test_vip_moves_once_to_the_node_whose_service_works(heartbeats, limit_s, lines):
    nodes = with_local_service("all_nodes", lines=lines, heartbeats=heartbeats)
    nodes.report("a", 0)
    assert nodes.run(limit_s) == nodes.run(20) == "b"
    assert nodes.takeovers() == 1


def test_immediate_takeover_is_not_reported_as_a_split_brain():
    nodes = with_local_service("all_nodes")
    nodes.report("a", 0)
    nodes.run(3)
    assert not [event for event in nodes.hosts["b"].events if isinstance(event, InstanceNoticed)]


@pytest.mark.parametrize("heartbeats", [True, False], ids=["heartbeats", "vrrp"])
def test_failure_on_all_nodes_moves_nothing_even_if_the_backup_notices_it_later(heartbeats):
    nodes = with_local_service("all_nodes", heartbeats=heartbeats)
    nodes.report("b", 1, is_falling=True)
    nodes.report("a", 0)
    nodes.run(0.4)
    nodes.report("b", 0)
    assert (nodes.run(20), nodes.none_s, nodes.takeovers()) == ("a", 0, 0)


@pytest.mark.parametrize(
    ("heartbeats", "limit_s"), [(True, PUBLISHED_S + 0.03), (False, OFFER_INTERVAL_S + SKEW_S)], ids=["heartbeats", "vrrp"]
)
def test_first_node_that_recovers_gets_the_vip(heartbeats, limit_s):
    nodes = with_local_service("all_nodes", heartbeats=heartbeats)
    nodes.report("ba", 0)
    nodes.run(7)
    nodes.report("b", 1)
    assert nodes.run(limit_s) == "b"


def test_node_with_a_failed_service_replaces_a_master_that_crashes():
    nodes = with_local_service("all_nodes", passing="a")
    nodes.crash("a")
    assert nodes.run(5) == "b"


def test_master_does_not_count_a_backup_with_a_failed_service_as_its_successor():
    nodes = with_local_service("all_nodes", passing="a")
    assert (nodes.snapshot("a").successor, nodes.snapshot("a").no_successor.kind) == ("", "peer_service_fails")


def test_two_working_backups_are_ordered_by_their_skew_times():
    nodes = with_local_service("all_nodes", "abc", (150, 100, 120))
    nodes.report("a", 0)
    assert (nodes.run(SKEW_S), nodes.takeovers()) == ("c", 1)


def test_promoted_node_takes_the_vip_without_an_election():
    nodes = with_local_service("one_node", "a", (150, 100, 120))
    nodes.report("a", 0)
    assert nodes.run(10) == ""
    nodes.report("b", 1)
    assert nodes.run(PUBLISHED_S + 0.03) == "b"
    assert [nodes.snapshot(name).is_standby for name in "abc"] == [True, False, True]


def test_node_that_is_promoted_after_a_crash_of_the_primary_needs_no_election():
    nodes = with_local_service("one_node", "a", (150, 100, 120))
    nodes.crash("a")
    assert nodes.run(10) == ""
    nodes.report("b", 1)
    assert nodes.run(PUBLISHED_S + 0.03) == "b"


def test_node_whose_link_was_down_does_not_take_the_silence_for_a_crash():
    nodes = with_local_service("one_node", "ab", lines="")
    nodes.lan.cut.add("b")
    nodes.set_link("b", up=False)
    nodes.run(10)
    nodes.set_link("b", up=True)
    nodes.run(1)  # the switch port forwards late
    nodes.lan.cut.discard("b")
    assert (nodes.run(10), nodes.takeovers()) == ("a", 0)


@pytest.mark.parametrize("delay_s", [0.0, 0.01, 0.1, PUBLISHED_S - 0.01])
def test_nodes_that_recover_together_hold_an_election(delay_s):
    nodes = with_local_service("one_node", "a")
    nodes.report("a", 0)
    nodes.run(10)
    nodes.report("b", 1)
    nodes.run(delay_s)
    nodes.report("a", 1)
    nodes.run(10)
    assert (nodes.two_s, nodes.takeovers()) == (0, 1)


def test_master_that_is_not_among_the_directors_keeps_the_vip():
    nodes = with_local_service("one_node", "a")
    other_router = nodes.add_host("c", "10.0.0.3")
    other_router.start(compiled(vrrp_instance(100)))
    nodes.report("a", 0)
    nodes.run(10)
    nodes.report("b", 1)
    assert (nodes.run(10), other_router.has(VIP)) == ("", True)


def test_notify_scripts_of_the_previous_master_keep_the_skew_time():
    nodes = with_local_service("one_node", "a", lines="notify /bin/true")
    promote(nodes, "b")
    nodes.report("a", 0)
    assert (nodes.run(0.5), nodes.run(0.2)) == ("", "b")


def test_role_check_that_cannot_run_keeps_a_master_and_makes_no_other():
    nodes = with_local_service("one_node", "a", (100, 150), lines="")
    nodes.report("ab", None)
    assert nodes.run(20) == "a"
    nodes.crash("a")
    assert nodes.run(20) == ""


@pytest.mark.parametrize("priorities", [(150, 100), (100, 100), (100, 150)])
def test_previous_master_can_take_the_vip_back_whatever_the_priorities(priorities):
    nodes = with_local_service("all_nodes", "a", priorities)
    nodes.report("b", 1)
    nodes.failover("a")
    assert nodes.run(3) == "b"
    nodes.failover("a", back=True, takes_back=True)
    assert nodes.run(0.1) == nodes.run(20) == "a"


def test_sync_group_moves_as_a_whole():
    second = vrrp_instance(100, "nopreempt", name="W", vrid=52, link="eth1", vip="10.0.1.240")
    nodes = with_local_service("all_nodes", "a", below=second + sync_group())
    nodes.report("b", 1)
    nodes.run(1)
    nodes.report("a", 0)
    assert nodes.run(AT_ONCE_S) == "b"
    assert nodes.holders("10.0.1.240") == "b"
