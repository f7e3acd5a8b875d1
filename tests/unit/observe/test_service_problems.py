"""A virtual server has a critical problem in the snapshot exactly if its own health is critical."""

import pytest
from msgspec.structs import replace

from relevo.model.active_problem import Problem
from relevo.model.problem_kinds import Kind, Level
from relevo.model.service_names import title
from relevo.model.subject import Subject, SubjectKind
from relevo.observe.health import health_of, noticed_key
from relevo.observe.service_problems import with_critical_problems
from relevo.observe.snapshot_filter import select
from tests.unit.observe.snapshots import HEALTHY, NOW, PROBLEMS, node, server, service
from tests.unit.views import status_of

SNAPSHOTS = HEALTHY | {what: snapshot for what, (snapshot, _) in PROBLEMS.items()}
SHOP, BLOG = service(server(1)), service(server(2), name="[192.0.2.80]:tcp:81", port=81)


def states(snapshot):
    return [
        (each.state, each.critical_problem, each.state_since_at) for each in with_critical_problems(snapshot).balancer.services
    ]


def raised(kind, level, *owners):
    return (Problem.of(level, kind, "subject", since_at=NOW - 7, owners=owners),)


@pytest.mark.parametrize("what", SNAPSHOTS)
def test_critical_problem_of_a_service_is_that_of_its_own_health(what):
    snapshot = SNAPSHOTS[what]
    balancer = replace(snapshot.balancer, services=snapshot.balancer.services or (SHOP,))
    snapshot = with_critical_problems(replace(snapshot, balancer=balancer))
    for virtual in snapshot.balancer.services:
        critical = [each.kind for each in health_of(select(snapshot, title(virtual))).problems if each.level is Level.CRITICAL]
        assert virtual.critical_problem in (critical or [""])
        assert virtual.state != "UP" or not critical


@pytest.mark.parametrize("owner", [Subject(SubjectKind.SERVICE, title(SHOP)), Subject(SubjectKind.SERVER, "10.0.0.1:80")])
def test_critical_problem_of_any_kind_affects_only_its_owner(owner):
    healthy = ("UP", "", SHOP.since_at)
    for kind in set(Kind) - {Kind.PLANE_FAILED, Kind.PLANE_LIMITED}:
        assert states(node(SHOP, BLOG, raised_problems=raised(kind, Level.CRITICAL, owner))) == [
            ("CRITICAL", kind, NOW - 7),
            healthy,
        ]
        assert states(node(SHOP, BLOG, raised_problems=raised(kind, Level.WARNING, owner))) == [healthy] * 2


def test_critical_problem_of_the_data_plane_affects_every_service():
    limited = node(SHOP, BLOG, raised_problems=raised(Kind.PLANE_LIMITED, Level.CRITICAL))
    assert states(limited) == [("CRITICAL", "plane_limited", NOW - 7)] * 2
    failed = node(SHOP, balancer={"plane_error": "gone"}, noticed_at={noticed_key(Kind.PLANE_FAILED, "data plane ebpf"): NOW - 4})
    assert states(failed) == [("CRITICAL", "plane_failed", NOW - 4)]


def test_status_gives_the_age_of_the_problem_instead_of_that_of_the_quorum():
    problems = raised(Kind.CLIENTS_REFUSED, Level.CRITICAL, Subject(SubjectKind.SERVICE, title(SHOP)))
    text = status_of(with_critical_problems(node(SHOP, replace(BLOG, listen_error="port in use"), raised_problems=problems)))
    assert ":80 wrr: CRITICAL for 7.0 s, 1/1 servers up" in text
    assert ":81 wrr: DOWN for an unknown time, 1/1 servers up" in text
