"""Tests of node health: each failure raises its problem, and configured or overridden states raise none."""

from __future__ import annotations

import shlex
from typing import Any

import pytest
from msgspec.structs import replace

from relevo.cli.explain import explain
from relevo.cli.status_summary import health_lines
from relevo.model.active_problem import Condition
from relevo.model.certificate import Certificate
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, Why
from relevo.model.service_table import Offender, ShieldState, SyncPeer, SyncRole, SyncState
from relevo.observe.health import health_of
from relevo.observe.snapshot import (
    BalancerSnapshot,
    BgpSnapshot,
    CheckSnapshot,
    DirectorPeerSnapshot,
    DroppedSnapshot,
    InstanceSnapshot,
    MailSnapshot,
    MissingPeerSnapshot,
    ServerSnapshot,
    ServiceSnapshot,
    SilentDirectorSnapshot,
    Snapshot,
    SourceSnapshot,
    TrackerSnapshot,
    VrrpSnapshot,
    WorkerSnapshot,
)
from relevo.observe.snapshot_filter import select

NOW = 1_800_000_000.0
OFFENDER = Offender(source="198.51.100.7", refused=9)
REFUSED = CheckSnapshot(kind="TCP_CHECK", target="x", up=False, state="DOWN", last_result="connection refused", last_at=NOW)
AWAITED = CheckSnapshot(kind="TCP_CHECK", target="x", up=True, state="unproven-up", awaited=True)
EXPIRED = Certificate(name="shop.example.com", fingerprint_sha256="ab", begins_at=NOW - 9e6, ends_at=NOW - 1)
TLS = CheckSnapshot(kind="SSL_GET", target="10.0.0.1:80", up=True, state="UP", certificate=EXPIRED)

MISSING = MissingPeerSnapshot(address="192.0.2.2", reason="no VRRP there", since_at=NOW - 9)
BEHIND = SyncPeer(address="192.0.2.2", state="syncing", heard_at=NOW, missing_here=3, missing_there=0)


def instance(**changes: Any) -> InstanceSnapshot:
    defaults = InstanceSnapshot(
        name="VI_1",
        state="MASTER",
        reason="started",
        since_at=NOW - 60,
        interface="eth0",
        virtual_router_id=51,
        version=2,
        priority=150,
        base_priority=150,
        advert_interval_s=1.0,
        master_down_s=3.6,
        addresses=("192.0.2.80/24",),
        advertised=1,
        own_address="192.0.2.1",
        master_address="",
        master_priority=0,
    )
    return replace(defaults, **changes)


def server(number: int, **changes: Any) -> ServerSnapshot:
    defaults = ServerSnapshot(
        address=f"10.0.0.{number}",
        port=80,
        up=True,
        in_plane=True,
        weight=1,
        declared_weight=1,
        forwarding="NAT",
        since_at=NOW - number,
    )
    return replace(defaults, **changes)


DOWN = {"up": False, "in_plane": False, "checks": (REFUSED,)}


def service(*servers: ServerSnapshot, **changes: Any) -> ServiceSnapshot:
    defaults = ServiceSnapshot(
        name="[192.0.2.80]:tcp:80",
        protocol="TCP",
        address="192.0.2.80",
        port=80,
        scheduler="wrr",
        persistence_timeout_s=0,
        persistence_granularity=32,
        up=any(server.up for server in servers),
        since_at=NOW - 30,
        quorum=1,
        live_weight=sum(server.weight for server in servers if server.up),
        uses_sorry_server=False,
        servers=servers,
    )
    return replace(defaults, **changes)


def node(*services: ServiceSnapshot, balancer: dict[str, Any] | None = None, **changes: Any) -> Snapshot:
    defaults = Snapshot(
        version="1",
        router_id="node-1",
        pid=1,
        file="/etc/keepalived/keepalived.conf",
        started_at=NOW - 100,
        taken_at=NOW,
        reloaded_at=NOW - 100,
        workers=(WorkerSnapshot(role="director", pid=2, restarts=0, since_at=NOW - 100),),
        director=VrrpSnapshot(instances=(instance(),)),
        balancer=BalancerSnapshot(plane="ebpf", services=services, **(balancer or {})),
    )
    return replace(defaults, **changes)


def router(**changes: Any) -> dict[str, Any]:
    return {"director": VrrpSnapshot(instances=(instance(**changes),))}


PEER = DirectorPeerSnapshot(name="node-1", services="a", table="a", heard_at=NOW)
STUCK = MailSnapshot(waiting=3, last_error="connection refused")

HEALTHY = {
    "healthy": node(service(server(1), server(2))),
    "nothing is configured": node(director=VrrpSnapshot()),
    "a backup": node(service(server(1)), **router(state="BACKUP", master_address="192.0.2.2")),
    "a server is drained": node(service(server(1), server(2, order="drain", weight=0))),
    "a server fails during maintenance": node(service(server(1), server(2, order="maint", **DOWN))),
    "a discovered server has not been checked yet": node(service(server(1, source="dns", checks=(AWAITED,)))),
    "a reversed tracker is down": node(
        **router(trackers=(TrackerSnapshot(kind="script", name="chk", weight=5, reverse=True, value=0),))
    ),
    "an email is being delivered": node(mail=MailSnapshot(waiting=1)),
    "rejected adverts have stopped": node(**router(dropped=DroppedSnapshot("192.0.2.2", "version", NOW - 6))),
    "an advert was dropped an hour ago": node(**router(dropped=DroppedSnapshot("192.0.2.2", "version", NOW - 3600))),
}


@pytest.mark.parametrize("what", HEALTHY)
def test_expected_state_is_healthy(what: str) -> None:
    result = health_of(HEALTHY[what])
    assert (result.level, result.problems) == (Level.OK, ())


PROBLEMS = {
    "a process is unresponsive": (
        node(workers=(WorkerSnapshot(role="director", pid=2, restarts=0, since_at=NOW, answered=False),)),
        (Level.CRITICAL, Kind.PROCESS_UNRESPONSIVE, "VRRP process is not responding"),
    ),
    "the data plane fails": (
        node(service(server(1)), balancer={"plane_error": "Permission denied"}),
        (Level.CRITICAL, Kind.PLANE_FAILED, "data plane ebpf has failed; new connections are not forwarded: Permission denied"),
    ),
    "a fault, and no other node is master": (
        node(**router(state="FAULT", faults=("eth0 is down",))),
        (Level.CRITICAL, Kind.INSTANCE_FAULT, "VI_1 is in FAULT state: eth0 is down"),
    ),
    "a fault, and another node is master": (
        node(**router(state="FAULT", faults=("eth0 is down",), master_address="192.0.2.2")),
        (Level.WARNING, Kind.INSTANCE_FAULT, "VI_1 is in FAULT state: eth0 is down"),
    ),
    "two masters": (
        node(**router(dropped=DroppedSnapshot("192.0.2.2", "version", NOW - 1))),
        (
            Level.CRITICAL,
            Kind.TWO_MASTERS,
            "VI_1 may have two masters (split brain): adverts from 192.0.2.2 are dropped: version",
        ),
    ),
    "two masters, the other with a long advert interval": (
        node(**router(dropped=DroppedSnapshot("192.0.2.2", "interval", NOW - 29, pace_s=30.0))),
        (
            Level.CRITICAL,
            Kind.TWO_MASTERS,
            "VI_1 may have two masters (split brain): adverts from 192.0.2.2 are dropped: interval",
        ),
    ),
    "all servers are down": (
        node(service(server(1, **DOWN))),
        (
            Level.CRITICAL,
            Kind.SERVICE_DOWN,
            "TCP 192.0.2.80:80 is down: 1 of 1 servers down: 10.0.0.1:80 TCP_CHECK: connection refused",
        ),
    ),
    "the sorry server is in use": (
        node(service(server(1, **DOWN), server(9, sorry=True), up=False, uses_sorry_server=True)),
        (
            Level.CRITICAL,
            Kind.SERVICE_ON_SORRY_SERVER,
            "TCP 192.0.2.80:80 is using its sorry server: 1 of 1 servers down: 10.0.0.1:80 TCP_CHECK: connection refused",
        ),
    ),
    "the last server is in maintenance": (
        node(service(server(1, order="maint"), up=False)),
        (Level.CRITICAL, Kind.SERVICE_DOWN, "TCP 192.0.2.80:80 is down: 1 set to drain or maint"),
    ),
    "half of the servers are down": (
        node(service(server(1), server(2, **DOWN))),
        (
            Level.WARNING,
            Kind.SERVERS_DOWN,
            "TCP 192.0.2.80:80 is degraded: 1 of 2 servers down: 10.0.0.2:80 TCP_CHECK: connection refused",
        ),
    ),
    "the SYN challenge is active": (
        node(
            service(
                server(1),
                shield=ShieldState(up=True, above=1000, since_at=NOW - 60, strangers_per_s=250_000, asked=9_000_000, proven=7),
            )
        ),
        (
            Level.WARNING,
            Kind.UNDER_ATTACK,
            "TCP 192.0.2.80:80 is under a SYN flood; the SYN challenge is active: 250000 SYNs per second from unverified clients",
        ),
    ),
    "sources are above their limits": (
        node(service(server(1), shield=ShieldState(up=False, above=None, refused=9, refused_at=NOW, offenders=(OFFENDER,)))),
        (
            Level.WARNING,
            Kind.SOURCES_LIMITED,
            "TCP 192.0.2.80:80 is rejecting clients that exceed their connection limits: 198.51.100.7 (9 rejected)",
        ),
    ),
    "emails are stuck": (
        node(mail=STUCK),
        (Level.WARNING, Kind.ALERTS_STUCK, "mails cannot be delivered: 3 queued: connection refused"),
    ),
    "a reload was rejected": (
        node(reload_error="line 3: …"),
        (
            Level.WARNING,
            Kind.RELOAD_REJECTED,
            "/etc/keepalived/keepalived.conf was rejected at the last reload; the previous configuration is still "
            "active: line 3: …",
        ),
    ),
    "a discovery source does not respond": (
        node(sources=(SourceSnapshot(service="s", source="dns web", servers=1, changed_at=NOW, problem="no answer"),)),
        (Level.WARNING, Kind.SOURCE_UNUSABLE, "dns web of s returned no usable server list: no answer"),
    ),
    "synchronisation fails": (
        node(balancer={"sync": SyncState(problem="eth0: no such device")}),
        (
            Level.WARNING,
            Kind.SYNC_FAILS,
            "connection sync is failing; connections would be lost on failover: eth0: no such device",
        ),
    ),
    "the routing daemon is unreachable": (
        node(bgp=BgpSnapshot(daemon="BIRD", error="connection refused")),
        (Level.CRITICAL, Kind.ROUTES_FAIL, "BIRD is not accepting route updates: connection refused"),
    ),
    "the backup is unreachable": (
        node(balancer={"silent_directors": (SilentDirectorSnapshot(address="192.0.2.2", name="node-2", since_at=NOW - 9),)}),
        (
            Level.WARNING,
            Kind.PEER_UNREACHABLE,
            "director node-2 is unreachable and may not take over if this node fails",
        ),
    ),
    "the backup receives no adverts": (
        node(director=VrrpSnapshot(instances=(instance(),), missing_peers=(MISSING,))),
        (
            Level.WARNING,
            Kind.BACKUP_UNREACHABLE,
            "director 192.0.2.2 is not receiving adverts and may not take over if this node fails: no VRRP there",
        ),
    ),
    "connections of the master are missing": (
        node(balancer={"sync": SyncState(roles=(SyncRole.BACKUP,), in_sync=False, directors=(BEHIND,))}),
        (
            Level.WARNING,
            Kind.SYNC_INCOMPLETE,
            "connection sync is incomplete; connections would be lost on failover now: connections from 192.0.2.2 have "
            "not been received",
        ),
    ),
    "a peer is also master, and adverts are blocked": (
        node(balancer={"directors": (PEER, replace(PEER, name="node-2", masters=("VI_1",)))}),
        (
            Level.CRITICAL,
            Kind.TWO_MASTERS,
            "VI_1 may have two masters (split brain): node-2 is also master, and adverts are not getting through",
        ),
    ),
    "the file is empty": (
        node(workers=(), director=VrrpSnapshot()),
        (
            Level.WARNING,
            Kind.NOTHING_CONFIGURED,
            "/etc/keepalived/keepalived.conf defines no VRRP instance, virtual server or BGP route; this node is idle",
        ),
    ),
    "a server certificate has expired": (
        node(service(server(1, checks=(TLS,)))),
        (
            Level.CRITICAL,
            Kind.CERTIFICATE_EXPIRY,
            "certificate shop.example.com must be replaced: expired on 2027-01-15 07:59 UTC; presented by 10.0.0.1:80",
        ),
    ),
    "a script with a weight fails": (
        node(**router(trackers=(TrackerSnapshot(kind="script", name="chk", weight=-5, value=0, contribution=-5),))),
        (Level.WARNING, Kind.TRACKER_FAILS, "VI_1 has a failed tracker: vrrp_script chk failed"),
    ),
    "nodes have different services": (
        node(balancer={"directors": (PEER, replace(PEER, name="node-2", services="b"))}),
        (Level.WARNING, Kind.DIRECTORS_DIFFER, "director node-2 has different virtual servers from this node"),
    ),
}
# The remaining kinds cannot be derived from the snapshot; components raise them.
PROBLEMS |= {
    f"raised: {kind}": (
        node(conditions=(Condition.of(Level.WARNING, kind, "it", "no room"),)),
        (Level.WARNING, kind, f"it {kind.sentence}: no room"),
    )
    for kind in Kind
    if kind not in {shown for _, (_, shown, _) in PROBLEMS.values()}
}


@pytest.mark.parametrize("what", PROBLEMS)
def test_problem_has_kind_level_and_reason(what: str) -> None:
    snapshot, expected = PROBLEMS[what]
    result = health_of(snapshot)
    assert [(problem.level, problem.kind, str(problem)) for problem in result.problems] == [expected]
    assert result.level is expected[0]


@pytest.mark.parametrize(
    "snapshot", [node(service(server(1, **DOWN), name="FWM 7", mark=7)), *(snapshot for snapshot, _ in PROBLEMS.values())]
)
def test_suggested_explain_command_is_valid(snapshot: Snapshot) -> None:
    for problem in health_of(snapshot).problems:
        if problem.ask.startswith("relevo explain"):
            subject = explain.make_context("explain", shlex.split(problem.ask)[2:]).params["subject"]
            assert select(snapshot, subject) is not None


def test_unchecked_servers_have_no_failure_detail() -> None:
    (problem,) = health_of(node(service(*(server(number, up=False, in_plane=False) for number in (1, 2))))).problems
    assert str(problem) == "TCP 192.0.2.80:80 is down: 2 of 2 servers down"


def test_problems_are_sorted_by_severity_then_newest() -> None:
    down = [service(server(1, **DOWN), port=port, since_at=NOW - port) for port in (80, 81)]
    result = health_of(node(*down, mail=STUCK))
    assert [problem.subject for problem in result.problems] == ["TCP 192.0.2.80:80", "TCP 192.0.2.80:81", "mails"]


@pytest.mark.parametrize(
    "snapshot",
    [
        node(service(server(1, up=False), waits=True)),
        node(**router(state="INIT", why=Reason(Why.AWAITS_TRACKER, ("chk",)))),
        node(**router(state="BACKUP", why=Reason(Why.STARTED))),
    ],
)
def test_starting_node_is_not_healthy(snapshot: Snapshot) -> None:
    assert [(problem.level, problem.kind) for problem in health_of(snapshot).problems] == [(Level.WARNING, Kind.STARTING)]


def test_unchecked_server_is_counted_but_is_not_a_warning() -> None:
    result = health_of(node(service(server(1), server(2, checks=(AWAITED, AWAITED)))))
    assert (result.level, health_lines(result, NOW)) == (
        Level.OK,
        ["all is well as far as is known; servers not checked yet: 1"],
    )


def test_stopped_instance_is_not_starting() -> None:
    assert not health_of(node(**router(state="INIT", why=Reason(Why.STOPPED)))).problems
