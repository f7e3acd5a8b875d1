"""``preempt_failing_master`` with ``nopreempt``: the VIP moves away from a node whose check fails, and for no other reason."""

import pytest

from tests.sim.clusters import TRACK
from tests.sim.rig import Cluster, block, sync_group, vrrp_instance

KEYWORDS = "nopreempt\npreempt_failing_master"
TAKEOVER_S = 5.0
"""The next advert, and the master-down time."""


def file(priority: int, lines: str = KEYWORDS, weight: int = 2) -> str:
    return block("vrrp_script chk", "script /bin/true", f"weight {weight}") + vrrp_instance(priority, lines, TRACK)


def started(*files: str) -> Cluster:
    """Return nodes whose checks pass. Node a is master."""
    cluster = Cluster(*files)
    for name in cluster.hosts:
        cluster.boot(name)
        assert after_check(cluster, name, 1) == "a"
    cluster.clear_events()
    return cluster


def after_check(cluster: Cluster, names: str, result: int, seconds: float = TAKEOVER_S) -> str:
    cluster.report(names, result)
    return cluster.run(seconds)


@pytest.mark.parametrize("weight", ["2", "-2", "-200"])
def test_vip_leaves_failing_master_for_any_weight_and_does_not_fail_back(weight) -> None:
    nodes = started(file(150, weight=weight), file(100, weight=weight))
    assert after_check(nodes, "a", 0) == "b"
    assert after_check(nodes, "a", 1, 600) == "b"
    assert after_check(nodes, "b", 0) == "a"
    assert nodes.takeovers() == 2


@pytest.mark.parametrize("priorities", [(150, 100), (100, 150), (100, 100)])
def test_no_failover_while_both_nodes_fail(priorities) -> None:
    nodes = started(*map(file, priorities))
    assert after_check(nodes, "a", 0, 2) == "a"  # both check one database, and the second detects its failure later
    assert after_check(nodes, "b", 0, 600) == "a"
    assert nodes.takeovers() == 0
    assert after_check(nodes, "b", 1) == "b"


def test_failing_backup_takes_over_when_master_crashes() -> None:
    nodes = started(file(150), file(100))
    after_check(nodes, "b", 0)
    nodes.crash("a")
    assert nodes.run(TAKEOVER_S) == "b"


def test_only_healthy_node_of_three_takes_over() -> None:
    nodes = started(file(150), file(120), file(100))
    assert after_check(nodes, "ab", 0) == "c"
    assert nodes.takeovers() == 1


@pytest.mark.parametrize(("lines", "failing_s"), [(KEYWORDS, 2), (f"{KEYWORDS}\npreempt_delay 20", 15)])
def test_repeated_short_failures_cause_no_failover(lines: str, failing_s: float) -> None:
    nodes = started(file(100, lines), file(150, lines))
    for _ in range(20):
        after_check(nodes, "a", 0, failing_s)
        after_check(nodes, "a", 1, 2)
    assert nodes.takeovers() == 0
    assert after_check(nodes, "a", 0, 20 + TAKEOVER_S) == "b"


def test_starting_node_does_not_preempt_before_its_first_check_result() -> None:
    nodes = started(file(150), file(100))
    after_check(nodes, "ab", 0)
    nodes.hosts["b"].sources.clear()
    nodes.boot("b")
    assert nodes.run(30) == "a"
    assert after_check(nodes, "b", 1) == "b"


@pytest.mark.parametrize(
    ("master", "backup", "moves"),
    [
        (file(150), file(100, "nopreempt"), False),
        (file(150, "nopreempt"), file(100), False),
        (file(150), file(100, ""), True),
        (file(150, "nopreempt", weight=-253), file(100), True),
    ],
)
def test_cluster_with_keyword_on_one_node_has_one_master(master: str, backup: str, moves: bool) -> None:
    assert after_check(started(master, backup), "a", 0, 60) == ("b" if moves else "a")


def test_sync_group_fails_over_when_one_member_check_fails() -> None:
    group, second = sync_group("sync_group_tracking_weight"), "10.0.0.241"
    nodes = started(
        *(group + file(each) + vrrp_instance(each, "nopreempt", name="W", vrid=52, vip=second) for each in (150, 100))
    )
    assert after_check(nodes, "a", 0) == nodes.holders(second) == "b"
    assert after_check(nodes, "a", 1, 60) == nodes.holders(second) == "b"
