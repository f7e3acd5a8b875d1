"""Tests of name matching: a name from any output is accepted by every command."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from relevo.model.active_problem import Condition
from relevo.model.problem_kinds import Kind, Level
from relevo.observe.explain import explain
from relevo.observe.health import health_of
from relevo.observe.service_names import is_same, is_substring, similar
from relevo.observe.snapshot import (
    BgpRouteSnapshot,
    BgpSnapshot,
    CheckSnapshot,
    SilentDirectorSnapshot,
    SourceSnapshot,
    TrackerSnapshot,
    VrrpSnapshot,
    WorkerSnapshot,
)
from relevo.observe.snapshot_filter import select
from tests.unit.observe.test_health import EXPIRED, MISSING, NOW, STUCK, instance, node, server, service

SILENT = SilentDirectorSnapshot(address="192.0.2.2", since_at=NOW)


@pytest.mark.parametrize("subject", ["[192.0.2.80]:tcp:80", "TCP 192.0.2.80:80", "tcp 192.0.2.80:80", "192.0.2.80:80"])
@pytest.mark.parametrize("name", ["[192.0.2.80]:tcp:80", "TCP 192.0.2.80:80"])
def test_all_service_name_formats_match(subject: str, name: str) -> None:
    assert is_same(subject, name)
    other = name.replace("tcp", "udp").replace("TCP", "UDP")
    assert is_same(subject, other) is (subject == "192.0.2.80:80")  # this form has no protocol
    assert not is_same(subject, name.replace("192.0.2.80", "192.0.2.8"))


def test_mark_and_ipv6_name_formats_match() -> None:
    assert is_same("mark 5", "FWM 5")
    assert is_same("fwmark 5", "mark 5")
    assert is_same("[2001:db8::1]:tcp:80", "TCP [2001:db8::1]:80")


@pytest.mark.parametrize(
    ("subject", "name"),
    [
        ("[shop]:0", "shop"),
        ("FWM 5 IPv6", "mark 5"),
        ("VS [2001:DB8:0::1]:tcp:80", "TCP [2001:db8::1]:80"),
        ("[2001:db8::1]", "2001:db8::1"),
        ("(VI_1)", "VI_1"),
        ("VRRP_Group(VG_1)", "VG_1"),
    ],
)
def test_log_decoration_around_name_is_ignored(subject: str, name: str) -> None:
    assert is_same(subject, name)
    assert not is_same(subject, name + "0")


def test_server_of_service_selects_only_that_service() -> None:
    shown = node(service(server(1), server(2)), service(server(1), port=443, name="[192.0.2.80]:tcp:443"))
    subject = "[10.0.0.1]:tcp:80 of VS [192.0.2.80]:tcp:443"
    selected = select(shown, subject)
    assert selected is not None
    assert [(virtual.port, len(virtual.servers)) for virtual in selected.balancer.services] == [(443, 1)]
    assert [name for name, _ in explain(shown, subject)] == ["10.0.0.1:80 of TCP 192.0.2.80:443"]


def test_substring_matches_and_typo_gets_suggestion() -> None:
    assert is_substring("2.80", "[192.0.2.80]:tcp:80")
    assert not is_substring("udp 192.0.2.80", "[192.0.2.80]:tcp:80")
    assert similar("VI_2", ["VI_1", "TCP 192.0.2.80:80"]) == ["VI_1"]


def test_only_named_objects_are_selected() -> None:
    shown = node(service(server(1), server(2)), service(server(3), port=443, name="[192.0.2.80]:tcp:443"))
    selected = select(shown, "[192.0.2.80]:tcp:443")
    assert selected is not None
    assert [virtual.port for virtual in selected.balancer.services] == [443]
    assert selected.director.instances == ()
    selected = select(shown, "10.0.0.2")
    assert selected is not None
    assert [[real.address for real in virtual.servers] for virtual in selected.balancer.services] == [["10.0.0.2"]]
    selected = select(shown, "VI")
    assert selected is not None
    assert [router.name for router in selected.director.instances] == ["VI_1"]
    assert select(shown, "nonsense") is None


def test_selection_health_ignores_unrelated_problems() -> None:
    """The health of a virtual server depends only on its servers and the data plane, not on other problems of the node."""
    shown = node(
        service(server(1)),
        balancer={"plane_error": "gone", "silent_directors": (SILENT,), "certificates": (EXPIRED,)},
        director=VrrpSnapshot(instances=(instance(state="FAULT"),), missing_peers=(MISSING,)),
        workers=(WorkerSnapshot(role="director", pid=2, restarts=0, since_at=NOW, answered=False),),
        reload_error="line 3",
        mail=STUCK,
        web_certificate=EXPIRED,
    )
    assert len(health_of(shown).problems) == 9
    assert kinds(select(shown, "TCP 192.0.2.80:80")) == ["plane_failed"]
    assert kinds(select(replace(shown, balancer=replace(shown.balancer, plane_error="")), "TCP 192.0.2.80:80")) == []


def kinds(selected):
    return sorted(problem.kind for problem in health_of(selected).problems)


def test_raised_problem_is_selected_with_its_subject() -> None:
    raised = [
        Condition.of(Level.WARNING, Kind.NOTIFY_FAILED, "10.0.0.1:80 of TCP 192.0.2.80:80", "status 1"),
        Condition.of(Level.CRITICAL, Kind.TWO_MASTERS, "VI_1", "heard"),
        Condition.of(Level.WARNING, Kind.FIFO_FAILS, "/run/events", "full"),
    ]
    shown = node(service(server(1), server(2)), conditions=tuple(raised), mail=STUCK)
    assert kinds(select(shown, "VI_1")) == ["two_masters"]
    assert kinds(select(shown, "10.0.0.1")) == kinds(select(shown, "192.0.2.80:80")) == ["notify_failed"]
    assert kinds(select(shown, "/run/events")) == ["pipe_fails"]
    assert kinds(select(shown, "mails")) == ["alerts_stuck"]
    assert select(shown, "VI_2") is None


def test_check_not_run_is_selected_with_its_target() -> None:
    raised = tuple(
        Condition.of(Level.WARNING, Kind.CHECK_NOT_RUN, name, "gone") for name in ("vrrp_script chk", "MISC_CHECK /chk")
    )
    tracker, check = (
        TrackerSnapshot(kind="script", name="chk", weight=0),
        CheckSnapshot(kind="MISC_CHECK", target="/chk", up=True, state="up"),
    )
    director = VrrpSnapshot(instances=(instance(trackers=(tracker,)),))
    shown = node(service(server(1, checks=(check,)), server(2)), director=director, conditions=raised)
    assert [select(shown, name).conditions for name in ("VI_1", "10.0.0.1", "10.0.0.2")] == [raised[:1], raised[1:], ()]


def test_unknown_name_reports_unresponsive_worker() -> None:
    silent = WorkerSnapshot(role="director", pid=2, restarts=0, since_at=NOW, answered=False)
    assert kinds(select(node(director=VrrpSnapshot(), workers=(silent,)), "VI_1")) == ["process_silent"]


@pytest.mark.parametrize("subject", ["lb2", "192.0.2.2", "lb2 (192.0.2.2)", "director lb2"])
def test_peer_is_selected_by_any_name_with_only_its_problem(subject: str) -> None:
    silent = SilentDirectorSnapshot(address="192.0.2.2", name="lb2", since_at=NOW - 60)
    workers = (WorkerSnapshot(role="balancer", pid=2, restarts=0, since_at=NOW),)
    shown = node(service(server(1)), balancer={"silent_directors": (silent,)}, workers=workers)
    selected = select(shown, subject)
    assert selected is not None
    assert [problem.kind for problem in health_of(selected).problems] == ["director_silent"]
    assert [(name, str(sentence)) for name, (sentence,) in explain(shown, subject)] == [("director lb2", "SILENT for 1 min 0 s.")]


def test_route_includes_routing_daemon_and_service_includes_sources() -> None:
    virtual = replace(service(server(1)), name="[192.0.2.80]:tcp:80")
    route = BgpRouteSnapshot(prefix="198.51.100.1/32", announced=True, reason="", detail="", since_at=NOW, neighbours=())
    sources = tuple(
        SourceSnapshot(service=name, source="dns web", servers=1, changed_at=NOW, problem="no answer")
        for name in (virtual.name, "[192.0.2.81]:tcp:80")
    )
    shown = node(virtual, bgp=BgpSnapshot(daemon="BIRD", error="refused", routes=(route,)), sources=sources)
    assert kinds(select(shown, route.prefix)) == ["routes_fail"]
    (problem,) = health_of(select(shown, "TCP 192.0.2.80:80")).problems
    assert problem.subject == f"dns web of {virtual.name}"
    assert kinds(select(shown, "VI_1")) == []
