"""Tests of node health: each failure raises its problem, and configured or overridden states raise none."""

from __future__ import annotations

import shlex

import pytest
from msgspec.structs import replace

from relevo.cli.explain import explain
from relevo.cli.status_summary import age, health_lines
from relevo.model.active_problem import Problem
from relevo.model.plane_state import FloodProtectionState, SyncRole, SyncState
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import (
    BgpSnapshot,
    DroppedSnapshot,
    MailSnapshot,
    Snapshot,
    TrackerSnapshot,
    VrrpSnapshot,
)
from relevo.observe.health import health_of
from relevo.observe.snapshot_filter import select
from tests.unit.observe.snapshots import (
    AWAITED,
    DOWN,
    EXPIRED,
    HEALTHY,
    NOW,
    PASSED,
    PEER,
    PROBLEMS,
    REASON,
    REFUSED,
    ROUTE,
    STUCK,
    node,
    router,
    server,
    service,
)

FURTHER_HEALTHY = {
    "a backup drops adverts": node(**router(state="BACKUP", dropped=DroppedSnapshot("192.0.2.2", "version", NOW))),
    "an instance was stopped": node(**router(state="INIT", why=Reason(ReasonKind.STOPPED))),
    "a new backup knows its master": node(**router(state="BACKUP", why=Reason(ReasonKind.STARTED), master_address="192.0.2.2")),
    "only a service is configured": node(service(server(1)), workers=(), vrrp=VrrpSnapshot()),
    "only an instance is configured": node(workers=(), mail=MailSnapshot(last_error="connection refused")),
    "the other IP version is denied": node(service(server(1)), balancer={"all_clients_denied": ("IPv6",)}),
    "the SYN challenge is always on": node(service(server(1), flood_protection=FloodProtectionState(up=True, above=0))),
    "the SYN challenge is idle": node(service(server(1), flood_protection=FloodProtectionState(up=False, above=9))),
    "a master sends connections": node(balancer={"sync": SyncState(roles=(SyncRole.MASTER,), in_sync=False)}),
    "a replica fails the check for the writer": node(service(server(1), server(2, **DOWN), single_writer=True)),
    "slow rejected adverts have stopped": node(**router(dropped=DroppedSnapshot("192.0.2.2", "interval", NOW - 36, 10.0))),
    "the takeover is recent": node(balancer={"directors": (PEER, replace(PEER, masters=("VI_1",)))}, **router(since_at=NOW - 4)),
}


@pytest.mark.parametrize("what", HEALTHY | FURTHER_HEALTHY)
def test_expected_state_is_healthy(what: str) -> None:
    result = health_of((HEALTHY | FURTHER_HEALTHY)[what])
    assert (result.level, result.problems) == (Level.OK, ())


RAISED = Problem.of(Level.WARNING, Kind.STATE_NOT_SAVED, "state directory", "gone", since_at=NOW - 3)
LINK = TrackerSnapshot(kind="interface", name="eth1", weight=0, value=0)
FURTHER_PROBLEMS = {  # the alert rules are not tested with these, because some are transient
    "the state cannot be saved": (node(state_error="read-only", noticed_at={f"{Kind.STATE_NOT_SAVED} state directory": NOW - 7}),
     "warning state_not_saved | state directory cannot be written; overrides and queued alerts would be lost on restart: "
     "read-only, for 7.0 s"),
    "webhook alerts are stuck": (node(webhook=STUCK),
     "warning alerts_stuck | webhook alerts cannot be delivered: 3 queued: connection refused | relevo alert test"),
    "a route is flapping": (node(bgp=BgpSnapshot(routes=(ROUTE,))),
     "warning route_not_announced | 10.9.0.0/24 is not announced to any BGP neighbour: it is flapping, for 8.0 s | "
     "relevo explain "
     "10.9.0.0/24"),
    "an instance waits for a tracker": (
        node(**router(state="INIT", why=Reason(ReasonKind.AWAITS_TRACKER, ("chk",)))),
     "warning starting | VI_1 is starting; its health is not known yet: waiting for the first result of chk, for 1 min 0 s | "
     "relevo explain VI_1"),
    "a backup knows no master yet": (node(**router(state="BACKUP", why=Reason(ReasonKind.STARTED))),
     "warning starting | VI_1 is starting; its health is not known yet: no master detected, for 1 min 0 s | relevo explain VI_1"),
    "a service waits for checks": (node(service(server(1, up=False), awaiting_checks=True)),
     "warning starting | TCP 192.0.2.80:80 is starting; its health is not known yet: waiting for the first health check "
     "results, for 30 s | relevo explain 192.0.2.80:80"),
    "no server has been checked": (node(service(server(1, up=False), server(2, up=False), single_writer=True)),
     "critical service_down | TCP 192.0.2.80:80 is down: 2 of 2 servers down, for 30 s | relevo explain 192.0.2.80:80"),
    "a service has no servers": (node(service(name="FWM 7", mark=7)),
     "critical service_down | mark 7 is down: no real servers, for 30 s | relevo explain 'FWM 7'"),
    "the weight is below the quorum": (node(service(server(1), up=False)),
     "critical service_down | TCP 192.0.2.80:80 is down: the total server weight is below the quorum, for 30 s | relevo "
     "explain 192.0.2.80:80"),
    "servers fail in different ways": (
        node(service(server(1, **DOWN), server(2, up=False), server(3, override="drain"), server(4))),
     "warning servers_down | TCP 192.0.2.80:80 is degraded: 2 of 4 servers down and 1 set to drain or maint: 10.0.0.1:80 "
     "TCP_CHECK: connection refused; 10.0.0.2:80, for 1.0 s | relevo explain 192.0.2.80:80"),
    "all servers fail alike": (node(service(server(1, **DOWN), server(2, **DOWN), listen_error="no server")),
     "critical service_down | TCP 192.0.2.80:80 is down: 2 of 2 servers down: TCP_CHECK: connection refused, for 30 s | relevo "
     "explain 192.0.2.80:80"),
    "no writer is chosen": (node(service(server(1), up=False, single_writer=True, no_writer=REASON)),
     "critical service_down | TCP 192.0.2.80:80 is down: stopped, for 30 s | relevo explain 192.0.2.80:80"),
    "the backup servers are in use": (node(service(server(1, override="drain"), server(2), uses_backup_servers=True)),
     f"warning {Kind.SERVICE_ON_BACKUP_SERVERS} | TCP 192.0.2.80:80 is using its backup servers: 1 set to drain or maint, "
     "for 30 s | relevo explain 192.0.2.80:80"),
    "the port is taken": (node(service(server(1), server(2, **DOWN), listen_error="in use", uses_backup_servers=True)),
     "critical service_down | TCP 192.0.2.80:80 is down: in use | relevo explain 192.0.2.80:80"),
    "a check has a structured result": (
        node(service(server(1, up=False, checks=(AWAITED, PASSED, replace(REFUSED, why=REASON))))),
     "critical service_down | TCP 192.0.2.80:80 is down: 1 of 1 servers down: 10.0.0.1:80 TCP_CHECK: stopped, for 30 s | "
     "relevo explain 192.0.2.80:80"),
    "a certificate is not valid yet": (node(web_certificate=replace(EXPIRED, begins_at=NOW + 60, ends_at=NOW + 9e6)),
     "warning certificate_expiry | certificate shop.example.com must be replaced: not valid before 2027-01-15 08:01 UTC | "
     "relevo reload"),
    "a raised problem adds its reason": (node(raised_problems=(RAISED,), state_error="full"),
     "warning state_not_saved | state directory cannot be written; overrides and queued alerts would be lost on restart: "
     "full; gone, for 3.0 s"),
    "a fault with a failed tracker": (node(**router(state="FAULT", reason="no link", trackers=(LINK,))),
     "critical instance_fault | VI_1 is in FAULT state: no link, for 1 min 0 s | relevo explain VI_1"),
    "a backup has no sync master": (node(balancer={"sync": SyncState(roles=(SyncRole.BACKUP,), in_sync=False)}),
     "warning sync_incomplete | connection sync is incomplete; connections would be lost on failover now: no master detected | "
     "relevo sync status"),
    "all clients are denied": (node(service(server(1)), balancer={"all_clients_denied": ("IPv4",)}),
     "critical all_clients_denied | TCP 192.0.2.80:80 is blocking all clients: every IPv4 client is denied | relevo access"),
}  # fmt: skip


@pytest.mark.parametrize("what", PROBLEMS | FURTHER_PROBLEMS)
def test_problem_has_kind_level_and_reason(what: str) -> None:
    snapshot, expected = (PROBLEMS | FURTHER_PROBLEMS)[what]
    result = health_of(snapshot)
    (problem,) = result.problems
    assert (
        " | ".join(filter(None, (f"{problem.level} {problem.kind}", f"{problem}{age(problem, NOW)}", problem.suggested_command)))
        == expected
    )
    assert result.level is problem.level


@pytest.mark.parametrize("snapshot", [snapshot for snapshot, _ in (PROBLEMS | FURTHER_PROBLEMS).values()])
def test_suggested_explain_command_is_valid(snapshot: Snapshot) -> None:
    for problem in health_of(snapshot).problems:
        if problem.suggested_command.startswith("relevo explain"):
            subject = explain.make_context("explain", shlex.split(problem.suggested_command)[2:]).params["subject"]
            assert select(snapshot, subject) is not None


def test_problems_are_sorted_by_severity_then_newest() -> None:
    down = [service(server(1, **DOWN), port=port, since_at=NOW - port) for port in (80, 81)]
    result = health_of(node(*down, mail=STUCK))
    assert [problem.subject for problem in result.problems] == ["TCP 192.0.2.80:80", "TCP 192.0.2.80:81", "mails"]
    named = node(service(server(1), up=False, listen_error="in use", display_name="shop"), mail=STUCK)
    texts = [str(health_of(named, with_names=each).problems[0]) for each in (False, True)]
    assert texts == ["TCP 192.0.2.80:80 is down: in use", "shop (TCP 192.0.2.80:80) is down: in use"]
    assert health_lines(health_of(named), NOW, 2)[0] == "2 problems: 1 critical, 1 warning"


def test_unchecked_server_is_counted_but_is_not_a_warning() -> None:
    result = health_of(node(service(server(1), *[server(2, checks=(AWAITED, AWAITED))] * 2)))
    assert (result.level, result.unchecked) == (Level.OK, 1)
