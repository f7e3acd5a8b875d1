"""A node compares the services that it could serve with those of its peers, for the status, a failover and preemption."""

import pytest
from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.model.problem_kinds import Kind
from relevo.model.readiness import HostReadiness, Readiness
from relevo.model.reason import Reason, ReasonKind
from relevo.model.server_states import Failure
from relevo.model.snapshot import TrackerSnapshot, UnreachableDirectorSnapshot, VrrpSnapshot, WorkerSnapshot
from relevo.node.cluster.backup_readiness import (
    differs_from_healthy_master,
    equals_its_peers,
    failover_objection,
    may_preempt,
    readiness_of,
)
from relevo.node.cluster.local_service import local_service
from relevo.observe import health
from relevo.observe.cluster_nodes import Role, cluster_nodes
from relevo.observe.service_problems import with_critical_problems
from tests.unit.observe.snapshots import AWAITED, DOWN, NOW, PEER, REFUSED, instance, node, router, server, service

NAME = "TCP 192.0.2.80:80"
UP, FAILED, UNCHECKED = service(server(1)), service(server(1, **DOWN)), service(server(1), server(2, checks=(AWAITED,)))
OTHER_UP, OTHER_FAILED = replace(UP, address="192.0.2.81"), replace(FAILED, address="192.0.2.81")
MANY_FAILED = [replace(FAILED, port=port) for port in range(1, 18)]
HUNG = (WorkerSnapshot(role="balancer", pid=2, restarts=0, since_at=NOW, answered=False),)
CRITICAL = {"level": "critical", "worst": "it is down"}


def peer(*services, **changes):
    return replace(PEER, **{"name": "lb2", "address": "192.0.2.2", "readiness": readiness_of(node(*services)), **changes})


def cluster(services, *peers, **changes):
    return node(*services, balancer={"directors": (PEER, *peers)}, **changes)


def objection(snapshot):
    return str(failover_objection(snapshot, snapshot.vrrp.instances[:1]) or "")


def problems(snapshot):
    return [f"{problem.level} {problem.kind}: {problem.reason}" for problem in health.health_of(snapshot).problems]


@pytest.mark.parametrize(("suspended", "kinds"), [(False, [Kind.SERVICE_DOWN]), (True, [])])
def test_outdated_results_of_suspended_checks_are_no_problem(suspended, kinds):
    snapshot = with_critical_problems(
        node(service(server(1, up=False, checks=(replace(REFUSED, suspended=suspended),)), up=False))
    )
    assert [problem.kind for problem in health.health_of(snapshot).problems] == kinds
    assert bool(snapshot.balancer.services[0].critical_problem) is bool(kinds)


def test_only_known_failures_are_reported_as_unserved():
    suspended = service(server(1, up=False, checks=(replace(REFUSED, suspended=True),)))
    unknown = (suspended, replace(UP, awaiting_checks=True), replace(UP, critical_problem=Kind.SEVERAL_WRITERS), UNCHECKED)
    report = readiness_of(node(*unknown, host=HostReadiness(routed=(4,))))
    assert report == Readiness(routed=(4,), configured=report.configured)
    for snapshot in (
        node(FAILED),
        node(replace(UP, critical_problem=Kind.CLIENTS_REFUSED)),
        node(UP, balancer={"plane_error": "no access"}),
        node(UP, OTHER_UP, host=HostReadiness(obstacles={NAME: "closed"})),
    ):
        assert readiness_of(snapshot).unserved == 1
    assert readiness_of(node(workers=HUNG)) is None


@pytest.mark.parametrize(
    ("own", "peers", "expected"),
    [
        ([UP], [], ""),
        ([UP], [peer(UP, **CRITICAL)], ""),
        ([UP], [peer(FAILED)], f"peer lb2 could not serve {NAME}"),
        ([FAILED], [peer(FAILED)], ""),
        ([UP], [peer(FAILED), peer(UP)], ""),
        ([UP], [peer(*MANY_FAILED)], "peer lb2 could not serve 17 virtual servers"),
        ([UP, *MANY_FAILED], [peer(*MANY_FAILED)], ""),
        ([UP], [peer(readiness=None)], ""),
        ([UP], [peer(readiness=None, **CRITICAL)], "peer lb2 has a critical problem: it is down"),
        ([FAILED], [peer(readiness=None, **CRITICAL)], ""),
        ([UP], [peer(readiness=readiness_of(node(maintenance=("VI_1",))))], "peer lb2 is in maintenance"),
    ],
)
def test_failover_is_refused_only_if_the_peer_serves_less(own, peers, expected):
    assert objection(cluster(own, *peers)) == expected


@pytest.mark.parametrize(("failure", "names_failure"), [(Failure.WRONG_ROLE, False), (Failure.QUERY_FAILED, True)])
def test_summary_of_the_local_service_gives_only_the_detail_of_another_role(failure, names_failure):
    result = Result(failure, "replica")
    finding = Reason(ReasonKind.CHECK_FAILED, ("MYSQL_CHECK", "127.0.0.1:3306", result.reason))
    tracker = TrackerSnapshot(kind="script", name="S", weight=0, value=0, finding=finding)
    assert local_service(node(**router(trackers=(tracker,)))).reason == (str(result.reason) if names_failure else "replica")


def test_failover_relies_on_a_notify_script_only_if_one_has_removed_the_obstacle_before():
    def scripted(*cleared):
        host = HostReadiness(obstacles_before_script={NAME: "closed"}, cleared_by_script=cleared)
        return peer(readiness=readiness_of(node(UP, host=host)))

    assert objection(cluster([UP], scripted())).startswith(f"peer lb2 could not serve {NAME}, unless a notify script")
    assert problems(cluster([UP], scripted())) == []
    assert objection(cluster([FAILED], scripted())) == ""
    assert objection(cluster([UP], scripted(NAME))) == ""
    assert objection(cluster([UP], scripted(), host=HostReadiness(cleared_by_script=(NAME,)))) == ""


def test_failover_is_refused_if_the_peer_lacks_a_service_or_vip_that_would_move():
    def lacking(own, *services, vips=("192.0.2.80/24",), differs_in=("virtual_server", "virtual_ipaddress")):
        report = readiness_of(node(*services, **router(addresses=vips)))
        return objection(cluster(own, peer(readiness=report, differs_in=differs_in), **router(addresses=("192.0.2.80/24",))))

    assert lacking([UP]) == lacking([UP], replace(UP, port=81)) == f"peer lb2 could not serve {NAME}"
    assert lacking([UP], UP, vips=("192.0.2.81/24",)) == "peer lb2 could not serve 192.0.2.80"
    assert lacking([UP], UP, OTHER_UP) == lacking([UP, OTHER_UP], UP) == lacking([FAILED]) == ""
    assert lacking([UP], differs_in=()) == "", "the data planes may name a port range differently"
    assert objection(cluster([UP], peer(readiness=Readiness(), differs_in=("virtual_server",)))) == ""


def test_failover_is_refused_if_a_third_node_could_take_over_only_some_vips():
    def with_third(*vips):
        own = router(addresses=("192.0.2.80/24", "192.0.2.81/24"), successor="192.0.2.2")
        report = readiness_of(node(UP, **router(addresses=vips)))
        third = peer(name="lb3", address="192.0.2.3", readiness=report, differs_in=("virtual_ipaddress",))
        return objection(cluster([UP], peer(UP), third, **own))

    assert with_third("192.0.2.80/24") == "peer lb3 could not serve 192.0.2.81"
    assert with_third("192.0.2.99/24") == with_third("192.0.2.80/24", "192.0.2.81/24") == ""


def test_failover_considers_only_the_successor_and_the_services_that_move():
    vrrp = VrrpSnapshot(instances=(instance(successor="192.0.2.2"), instance(name="VI_2", addresses=("192.0.2.81/24",))))
    assert objection(cluster([UP], peer(FAILED), peer(UP, address="192.0.2.3"), vrrp=vrrp))
    assert not objection(cluster([UP, OTHER_UP], peer(UP, OTHER_FAILED), vrrp=vrrp))


@pytest.mark.parametrize(
    ("own", "master", "expected"),
    [
        ([], peer(UP), False),
        ([UP], peer(UP), True),
        ([service(server(1), server(2, **DOWN), server(3, override="drain", checks=(AWAITED,)))], peer(UP), True),
        ([UNCHECKED], peer(UP), False),
        ([replace(UP, awaiting_checks=True)], peer(UP), False),
        ([service(server(1, checks=(replace(REFUSED, up=True, failures=1),)))], peer(UP), False),
        ([FAILED], peer(UP), False),
        ([FAILED], peer(FAILED), True),
        ([FAILED, OTHER_FAILED], peer(UP, OTHER_FAILED), False),
        ([FAILED, OTHER_UP], peer(UP, OTHER_FAILED), True),
        ([FAILED], peer(*MANY_FAILED), True),
        ([FAILED], peer(readiness=None), False),
        ([FAILED], peer(readiness=None, **CRITICAL), True),
    ],
)
def test_starting_node_preempts_unless_the_master_is_better(own, master, expected):
    assert may_preempt(cluster(own, replace(master, masters=("VI_1",)), peer(FAILED))) is expected


def test_starting_node_preempts_once_all_hellos_are_overdue():
    lost = (UnreachableDirectorSnapshot(address="192.0.2.3", since_at=NOW),)
    assert not may_preempt(cluster([FAILED]))
    assert not may_preempt(node(FAILED, balancer={"unreachable_directors": lost, "directors": (PEER, peer(UP))}))
    assert may_preempt(node(FAILED, balancer={"unreachable_directors": lost}))


def test_peer_has_one_warning_unless_its_problem_is_also_local():
    assert problems(cluster([UP], peer(FAILED))) == [f"warning peer_cannot_serve: {NAME}"]
    assert problems(cluster([UP], peer(FAILED, **CRITICAL))) == ["warning peer_critical: it is down"]
    assert problems(node(balancer={"directors": (peer(**CRITICAL),) * 2})) == []
    assert problems(cluster([UP], peer(UP, level="warning", worst="its mail is delayed"))) == []
    assert "peer_critical" in problems(cluster([service(server(1), server(2, **DOWN))], peer(**CRITICAL)))[0]


def test_peer_that_reports_the_fault_of_another_node_is_a_backup():
    (problem,) = health.health_of(cluster([], peer(why=Reason(Kind.INSTANCE_FAULT), **CRITICAL))).problems
    assert cluster_nodes(cluster([], peer(level="warning", why=problem.sentence)))[1].role is Role.BACKUP


def test_missing_default_route_is_a_problem_of_a_backup_whose_peer_has_one():
    host, backup = HostReadiness(unrouted=(NAME,)), router(state="BACKUP")
    routed = peer(readiness=Readiness(routed=(4,)))
    expected = "warning cannot_serve: this node has no default route for IPv4, but peer lb2 has one"
    assert problems(cluster([UP, replace(UP, port=81)], routed, host=host, **backup)) == [expected]
    assert problems(cluster([UP], routed, host=host)) == []
    assert problems(cluster([UP], peer(readiness=Readiness(routed=(6,))), host=host, **backup)) == []


def test_missing_servers_are_critical_once_a_change_has_had_time_to_be_applied():
    missing = service(server(2), servers_missing=True)
    assert problems(node(missing))[0].startswith("critical clients_refused: its working servers are missing")
    assert problems(node(missing, reloaded_at=NOW - 1)) == problems(node(replace(missing, servers=(server(1),)))) == []
    assert len(problems(node(replace(missing, up=False)))) == 1


def test_error_in_one_health_rule_hides_no_other_problem(monkeypatch):
    monkeypatch.setattr(health, "_bgp", lambda _: {}["key"])
    assert problems(node(FAILED))[1:] == ["warning status_incomplete: KeyError"]


@pytest.mark.parametrize(
    ("master", "is_equal", "is_outdated"),
    [
        ({"differs_in": ()}, True, False),
        ({"differs_in": ("overrides", "keys")}, True, False),
        ({"differs_in": None}, False, False),
        ({"differs_in": ("real_server",)}, False, True),
        ({"differs_in": ("real_server",), "masters": ()}, False, False),
        ({"differs_in": ("real_server",), **CRITICAL}, False, False),
    ],
)
def test_only_a_healthy_master_with_other_settings_can_be_newer(master, is_equal, is_outdated):
    snapshot = replace(cluster([UP], peer(UP, **{"masters": ("VI_1",)} | master)), reloaded_at=NOW - 9, taken_at=NOW)
    assert (equals_its_peers(snapshot), differs_from_healthy_master(snapshot)) == (is_equal, is_outdated)
    assert not equals_its_peers(replace(snapshot, reloaded_at=NOW - 1))


@pytest.mark.parametrize(
    ("backup", "is_outdated", "blames_master"),
    [
        ({"differs_in": ("directors",)}, True, False),
        ({"differs_in": ("directors",), **CRITICAL}, False, False),
        ({"differs_in": ()}, False, True),
    ],
)
def test_backups_stand_for_a_master_that_was_added_since(backup, is_outdated, blames_master):
    snapshot = cluster([UP], peer(UP, masters=(), **backup))
    unlisted = replace(snapshot.vrrp.instances[0], state="BACKUP", has_foreign_master=True)
    snapshot = replace(snapshot, vrrp=replace(snapshot.vrrp, instances=(unlisted,)))
    assert differs_from_healthy_master(snapshot) == is_outdated
    assert any("foreign_master" in problem for problem in problems(snapshot)) == blames_master


def test_allow_list_is_an_obstacle_only_if_the_master_has_none():
    host = HostReadiness(restricted=(NAME,))
    restricted = peer(readiness=readiness_of(node(UP, host=host)))
    expected = f"{NAME}, for which its firewall admits only some addresses"
    assert objection(cluster([UP], restricted)) == f"peer lb2 could not serve {expected}"
    assert problems(cluster([UP], restricted)) == [f"warning peer_cannot_serve: {expected}"]
    assert objection(cluster([UP], restricted, host=host)) == ""
    assert problems(cluster([UP], restricted, **router(state="BACKUP"))) == []
