"""A master whose data plane has failed leaves its VIPs to a peer that can forward, and keeps them otherwise."""

from random import Random
from unittest.mock import patch

import pytest

from relevo.node.vrrp.effects import InstanceChanged, InstanceHandover
from relevo.node.vrrp.inputs import PlaneFailing, PlaneReady
from relevo.node.vrrp.resume_state import ResumeState
from relevo.node.vrrp.takeover_offers import OFFER_INTERVAL_S
from tests.scale import seeds
from tests.sim.rig import VIP, Cluster, block, compiled, sync_group, vrrp_instance

SECOND_VIP = "10.0.0.241"
GROUP = sync_group()
HEARTBEATS = block("global_defs", "directors 10.0.0.1 10.0.0.2")
SETTINGS = ["", "nopreempt", "preempt_delay 300", "preempt_when_synced 300", "version 3\nadvert_int 0.05\nnopreempt"]
TAKEOVER_S = 1.2
"""The longest skew time, and a round trip."""


def service(address):
    return block(f"virtual_server {address}", "protocol TCP", block("real_server 10.0.1.1 80"))


def file(priority, lines="nopreempt"):
    return service(f"{VIP} 80") + vrrp_instance(priority, lines)


def second(priority, lines=""):
    return vrrp_instance(priority, lines, name="W", vrid=52, vip=SECOND_VIP)


def started(*files):
    """Return nodes whose master is a, and a list that receives the effects that run notify scripts."""
    nodes = Cluster(*files)
    for name in nodes.hosts:
        nodes.boot(name)
        nodes.run(10 if name == "a" else 1)
    return nodes, nodes.record(nodes.hosts, InstanceChanged, InstanceHandover)


def fail(nodes, names, has_failed=True):
    for name in names:
        instances = frozenset(instance.name for instance in nodes.files[name].instances_that_forward())
        nodes.hosts[name].observe_source(PlaneFailing(instances, has_failed))


def recover(nodes, name):
    nodes.hosts[name].observe_source(PlaneFailing())


@pytest.mark.parametrize("head", ["", HEARTBEATS], ids=["vrrp", "heartbeats"])
@pytest.mark.parametrize("lines", SETTINGS)
def test_healthy_peer_takes_over_once(head, lines):
    nodes, changes = started(head + file(150, lines), head + file(100, lines))
    fail(nodes, "a")
    assert nodes.run(TAKEOVER_S) == nodes.run(12) == "b"
    assert [change.state for change in changes] == ["MASTER", "BACKUP"]


@pytest.mark.parametrize(("lines", "master"), [("", "a"), ("nopreempt", "b")])
def test_recovered_node_follows_its_preemption_setting(lines, master):
    nodes, _ = started(file(150, lines), file(100, lines))
    fail(nodes, "a")
    nodes.run(10)
    recover(nodes, "a")
    assert nodes.run(10) == master


def test_lone_node_keeps_its_vip_and_runs_no_script():
    nodes, changes = started(file(150))
    nodes.hosts["a"].operations.clear()
    fail(nodes, "a")
    assert (nodes.run(60), changes, nodes.hosts["a"].operations) == ("a", [], [])


@pytest.mark.parametrize("head", ["", HEARTBEATS], ids=["vrrp", "heartbeats"])
@pytest.mark.parametrize("lines", SETTINGS)
def test_shared_fault_moves_nothing_until_a_peer_recovers(head, lines):
    nodes, changes = started(head + file(150, lines), head + file(100, lines))
    fail(nodes, "b", has_failed=False)  # the backup notices the fault later than the master
    fail(nodes, "a")
    nodes.run(6)
    fail(nodes, "b")
    assert (nodes.run(12), changes) == ("a", [])
    recover(nodes, "b")
    assert nodes.run(OFFER_INTERVAL_S + TAKEOVER_S) == "b"


def test_failure_that_a_rebuild_may_still_repair_moves_nothing():
    nodes, changes = started(file(150, ""), file(100, ""))
    fail(nodes, "a", has_failed=False)
    assert (nodes.run(60), changes) == ("a", [])


def test_starting_peer_takes_over_only_when_its_data_plane_is_ready():
    nodes, _ = started(file(150), file(100))
    nodes.boot("b", ResumeState(plane_ready=False))
    fail(nodes, "a")
    assert nodes.run(30) == "a"
    nodes.hosts["b"].observe_source(PlaneReady())
    assert nodes.run(OFFER_INTERVAL_S + TAKEOVER_S) == "b"


def test_failed_backup_does_not_preempt_but_replaces_a_master_that_stops():
    nodes, _ = started(file(100, ""), file(150, "preempt_delay 5"))
    fail(nodes, "b")
    assert nodes.run(30) == "a"
    nodes.hosts["a"].stop()
    assert nodes.run(TAKEOVER_S) == "b"


def test_only_healthy_node_of_three_takes_over():
    nodes, changes = started(file(150), file(120), file(100))
    fail(nodes, "ba")
    assert (nodes.run(30), len(changes)) == ("c", 2)


def test_peer_with_priority_1_and_a_lower_address_keeps_the_vip():
    nodes, changes = started(file(1), file(150, ""))
    assert nodes.run(10) == "b"
    changes.clear()
    fail(nodes, "b")
    assert (nodes.run(30), len(changes)) == ("a", 2)


@pytest.mark.parametrize(("group", "master"), [("", "a"), (GROUP, "b")], ids=["alone", "sync group"])
def test_instance_without_virtual_servers_moves_only_with_its_sync_group(group, master):
    fast, slow = "version 3\nadvert_int 0.1\nnopreempt", "version 3\nadvert_int 2\nnopreempt"
    nodes, changes = started(*(group + file(priority, fast) + second(priority, slow) for priority in (150, 100)))
    fail(nodes, "a")
    assert nodes.run(3) == nodes.run(12) == "b"
    assert nodes.holders(SECOND_VIP) == master
    assert len(changes) == (4 if group else 2)


def test_address_owner_and_its_sync_group_stay_master():
    nodes, changes = started(*(GROUP + file(100 + more, "") + second(205 + more) for more in (50, 0)))
    fail(nodes, "a")
    assert (nodes.run(30), changes) == ("a", [])


def test_replacement_of_the_vrrp_process_continues_to_offer():
    nodes, _ = started(file(150), file(100))
    fail(nodes, "ba")
    state = ResumeState(masters=frozenset({"V"}), plane_failing=PlaneFailing(frozenset({"V"}), has_failed=True))
    nodes.boot("a", state)
    assert nodes.run(1) == "a"
    recover(nodes, "b")
    assert nodes.run(OFFER_INTERVAL_S + TAKEOVER_S) == "b"


@pytest.mark.parametrize(
    ("services", "names"),
    [(["10.0.0.241 80"], ["W"]), (["10.0.0.1 80"], []), (["fwmark 1"], ["V", "W"]), (["fwmark 1", "10.0.0.241 80"], ["W"])],
)
def test_instances_are_matched_with_virtual_servers_by_address(services, names):
    text = vrrp_instance(100) + second(100) + "".join(map(service, services))
    assert [each.name for each in compiled(text).instances_with_services()] == names


@pytest.mark.parametrize("seed", seeds(2, 100))
def test_random_failures_leave_one_master_that_can_forward_if_any_node_can(seed):
    rng = Random(seed)
    lines = rng.choice(SETTINGS[:4]) + rng.choice(("", "\nversion 3\nadvert_int 0.3", "\nversion 3\nadvert_int 2"))
    count, group = rng.choice((2, 3)), rng.choice(("", GROUP))
    head = group + (HEARTBEATS if count == 2 and rng.random() < 0.5 else "")
    priorities = sorted((rng.choice((1, 2, 100, 100, 254)) for _ in range(count)), reverse=True)
    nodes, changes = started(*(head + file(each, lines) + second(each, lines) for each in priorities))
    failed = set()
    for _ in range(8):
        for name in rng.choices(list(nodes.hosts), k=rng.randint(1, 3)):
            failed ^= {name}
            (fail if name in failed else recover)(nodes, name)
            nodes.run(rng.uniform(0, 3))
        (master,) = nodes.run(15)
        assert master not in failed or len(failed) == count
        if "preempt_" not in lines:  # otherwise a delayed preemption may follow
            changes.clear()
            assert (nodes.run(12), changes) == (master, [])


def test_offer_repeats_every_5_s_while_the_data_plane_has_failed_and_is_logged_once():
    nodes, _ = started(file(150))
    host = nodes.hosts["a"]
    start, offers = nodes.simulation.now, []
    router = host.engine.routers["V"]
    send = type(router).send

    def record_offer(self, priority, *arguments, **options):
        if priority == 0:
            offers.append(round(nodes.simulation.now - start, 3))
        return send(self, priority, *arguments, **options)

    with patch.object(type(router), "send", record_offer):
        for has_failed in (False, True, True, False):
            host.observe_source(PlaneFailing(frozenset(["V"]), has_failed))
            nodes.run(8)
    assert offers == [8, 13, 16, 21]
    assert sum("The data plane has failed" in line.text for line in host.log) == 1
