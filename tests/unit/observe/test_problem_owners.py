"""Whatever ``relevo status`` shows, ``relevo status OWNER`` shows too. Every kind of problem must be listed here."""

from __future__ import annotations

import ast
from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from relevo.fsm.reporting import RaiseProblem
from relevo.model.active_problem import Problem
from relevo.model.plane_state import FloodProtectionState
from relevo.model.problem_kinds import Kind, Level
from relevo.model.readiness import HostReadiness, Readiness
from relevo.model.snapshot import (
    BgpSnapshot,
    DroppedSnapshot,
    MissingPeerSnapshot,
    Snapshot,
    SourceSnapshot,
    UnreachableDirectorSnapshot,
)
from relevo.model.subject import Subject, SubjectKind
from relevo.node.problem_registry import ProblemRegistry
from relevo.observe.event_history import EventKind, History
from relevo.observe.health import health_of
from relevo.observe.resolve_names import owned
from relevo.observe.snapshot_filter import event_filter, select
from tests.list_warning_sites import SOURCE
from tests.unit.observe.related_objects import LB2, ROUTE, SCRIPT, cluster
from tests.unit.observe.snapshots import DOWN, LIMITED_SOURCE, NOW, PEER, TLS

BYSTANDERS = ("VI_3", "mail", "mx1")


def raised(kind: Kind, *owners: Subject) -> Snapshot:
    """Return the node with a reported problem whose subject does not reveal its owners."""
    registry = ProblemRegistry()
    registry.receive("worker", RaiseProblem(kind, "something", "a cause", Level.CRITICAL, owners=owners), 0.0)
    return cluster(raised_problems=tuple(registry.active()))


VI_1, VIP = Subject(SubjectKind.INSTANCE, "VI_1"), Subject(SubjectKind.ADDRESS, "192.0.2.80")
SHOP, WEB1 = Subject(SubjectKind.SERVICE, "TCP 192.0.2.80:80"), Subject(SubjectKind.SERVER, "10.0.0.1:80")
PEER_2, UPLINK = Subject(SubjectKind.PEER, "192.0.2.2"), Subject(SubjectKind.BFD, "uplink")
OF_INSTANCE = (
    Kind.ADVERTS_BLOCKED,
    Kind.ROUTER_ID_SHARED,
    Kind.CANNOT_SEND,
    Kind.ADVERTS_FLOOD,
    Kind.CLOCKS_DIFFER,
    Kind.VIPS_DIFFER,
    Kind.VIP_NOT_SERVED,
    Kind.VIP_NOT_ATTACHED,
    Kind.VIP_ATTACHED_TO_BACKUP,
    Kind.ATTACHMENT_UNKNOWN,
    Kind.NO_NODE_WITH_ROLE,
    Kind.SEVERAL_NODES_WITH_ROLE,
    Kind.PRIMARY_OUTDATED,
)
SOURCE_FAILS = SourceSnapshot(service="[192.0.2.80]:tcp:80", source="dns web", servers=1, changed_at=NOW, problem="timeout")
MISSING_PEER = MissingPeerSnapshot(address="192.0.2.9", reason="host unreachable", since_at=NOW)

OWNED: list[tuple[Kind, Snapshot, str]] = [
    *((kind, raised(kind, VI_1), "VI_1 G") for kind in (*OF_INSTANCE, Kind.FLAPPING, Kind.KERNEL_REJECTED, Kind.NOTIFY_FAILED)),
    (Kind.KERNEL_REJECTED, raised(Kind.KERNEL_REJECTED, VIP), "VI_1 G"),
    (Kind.NOT_IN_EFFECT, raised(Kind.NOT_IN_EFFECT, VIP), "VI_1"),
    (Kind.ADDRESS_CONFLICT, raised(Kind.ADDRESS_CONFLICT, Subject(SubjectKind.ADDRESS, "192.0.2.1")), "VI_1 VI_2 192.0.2.1"),
    (Kind.NOTIFY_FAILED, raised(Kind.NOTIFY_FAILED, Subject(SubjectKind.GROUP, "G")), "G VI_1 VI_2"),
    (Kind.NOTIFY_FAILED, raised(Kind.NOTIFY_FAILED, replace(WEB1, service=SHOP.name)), "web1 shop"),
    (Kind.CHECK_NOT_RUN, raised(Kind.CHECK_NOT_RUN, Subject(SubjectKind.SCRIPT, "chk")), "VI_1 VI_2 chk"),
    (Kind.CHECK_NOT_RUN, raised(Kind.CHECK_NOT_RUN, Subject(SubjectKind.CHECK, "MISC_CHECK /bin/probe")), "web1 shop"),
    (Kind.BFD_SHUT_DOWN, raised(Kind.BFD_SHUT_DOWN, UPLINK), "uplink VI_1 192.0.2.254"),
    (Kind.HEARTBEATS_BLOCKED, raised(Kind.HEARTBEATS_BLOCKED, PEER_2), "lb2 192.0.2.2"),
    (Kind.NOT_FENCED, raised(Kind.NOT_FENCED, PEER_2, VI_1), "lb2 VI_1"),
    (Kind.FLAPPING, raised(Kind.FLAPPING, WEB1), "web1 shop 10.0.0.1"),
    (Kind.HANDSHAKES_FAILING, raised(Kind.HANDSHAKES_FAILING, WEB1), "web1 shop"),
    (Kind.CLIENTS_NOT_SERVED, raised(Kind.CLIENTS_NOT_SERVED, SHOP), "shop 192.0.2.80:80"),
    (Kind.CLIENTS_REFUSED, raised(Kind.CLIENTS_REFUSED, SHOP), "shop 192.0.2.80:80"),
    (Kind.FIREWALL_CONFLICT, raised(Kind.FIREWALL_CONFLICT, SHOP), "shop 192.0.2.80:80"),
    (Kind.SEVERAL_WRITERS, raised(Kind.SEVERAL_WRITERS, SHOP), "shop 192.0.2.80:80"),
    (Kind.WRITER_NOT_CHECKED, raised(Kind.WRITER_NOT_CHECKED, SHOP), "shop 192.0.2.80:80"),
    (Kind.STARTING, cluster(vi_1={"state": "INIT"}), "VI_1 G"),
    (Kind.STARTING, cluster(shop={"awaiting_checks": True}), "shop"),
    (Kind.INSTANCE_FAULT, cluster(vi_1={"state": "FAULT"}), "VI_1 G"),
    (
        Kind.INSTANCE_FAULT,
        cluster(vi_1={"state": "FAULT"}, balancer={"directors": (PEER, replace(LB2, masters=("VI_1",)))}),
        "VI_1",
    ),
    (Kind.TRACKER_FAILS, cluster(vi_1={"trackers": (replace(SCRIPT, value=0),)}), "VI_1 G chk"),
    (Kind.TWO_MASTERS, cluster(vi_1={"dropped": DroppedSnapshot("192.0.2.2", "version", NOW)}), "VI_1 G"),
    (Kind.TWO_MASTERS, cluster(balancer={"directors": (PEER, replace(LB2, masters=("VI_1",)))}), "VI_1 G"),
    (Kind.FOREIGN_MASTER, cluster(vi_1={"state": "BACKUP", "has_foreign_master": True}), "VI_1 G"),
    (Kind.DIRECTORS_DIFFER, cluster(balancer={"directors": (PEER, replace(LB2, services="b"))}), "lb2 192.0.2.2"),
    (
        Kind.PEER_UNREACHABLE,
        cluster(
            balancer={"unreachable_directors": (UnreachableDirectorSnapshot(address="192.0.2.3", name="lb3", since_at=NOW),)}
        ),
        "lb3 192.0.2.3",
    ),
    (Kind.PEER_CRITICAL, cluster(balancer={"directors": (PEER, replace(LB2, level="critical", worst="down"))}), "lb2 192.0.2.2"),
    (Kind.PEER_CANNOT_SERVE, cluster(balancer={"directors": (PEER, replace(LB2, readiness=Readiness(unserved=20)))}), "lb2"),
    (Kind.CANNOT_SERVE, cluster(vi_1={"state": "BACKUP"}, host=HostReadiness(obstacles={SHOP.name: "closed"})), "shop"),
    (Kind.CLIENTS_REFUSED, cluster(shop={"servers_missing": True}, taken_at=NOW + 2), "shop"),
    (Kind.BACKUP_UNREACHABLE, cluster(vrrp={"missing_peers": (MISSING_PEER,)}), "192.0.2.9"),
    (Kind.SERVICE_DOWN, cluster(shop={"up": False}), "shop web1"),
    (Kind.SERVICE_ON_SORRY_SERVER, cluster(shop={"up": False, "uses_sorry_server": True}), "shop"),
    (Kind.SERVICE_ON_BACKUP_SERVERS, cluster(shop={"uses_backup_servers": True}), "shop"),
    (Kind.SERVERS_DOWN, cluster(web1=DOWN), "shop web1"),
    (Kind.SERVERS_SLOW, cluster(web1={"checks": (replace(TLS, certificate=None, is_slow=True),)}), "shop"),
    (Kind.SOURCE_UNUSABLE, cluster(sources=(SOURCE_FAILS,)), "shop"),
    (Kind.ALL_CLIENTS_DENIED, cluster(balancer={"all_clients_denied": ("IPv4",)}), "shop"),
    (Kind.UNDER_ATTACK, cluster(shop={"flood_protection": FloodProtectionState(up=True, above=1000)}), "shop"),
    (
        Kind.SOURCES_LIMITED,
        cluster(shop={"flood_protection": FloodProtectionState(up=False, above=None, limited_sources=(LIMITED_SOURCE,))}),
        "shop",
    ),
    (Kind.CERTIFICATE_EXPIRY, cluster(web1={"checks": (TLS,)}), "shop web1"),
    (Kind.ROUTE_NOT_ANNOUNCED, cluster(bgp=BgpSnapshot(routes=(replace(ROUTE, reason="flapping"),))), "198.51.100.1"),
]
"""Problems with the names whose status must show them."""
SHARED: list[tuple[Kind, Snapshot, str]] = [
    (Kind.PLANE_FAILED, cluster(balancer={"plane_error": "no permission"}), "shop web1 mail"),
    (Kind.PLANE_LIMITED, raised(Kind.PLANE_LIMITED), "shop web1 mail"),
    (Kind.ROUTES_FAIL, raised(Kind.ROUTES_FAIL), "198.51.100.1/32"),
]
"""Problems of a component on which all services or all routes depend."""
OF_THE_NODE = {
    Kind.STATUS_INCOMPLETE,
    Kind.VERIFICATION_FAILED,
    Kind.NOTHING_CONFIGURED, Kind.RELOAD_REJECTED, Kind.ROLLED_BACK, Kind.CONFIG_ERRORS, Kind.PROCESS_UNRESPONSIVE,
    Kind.PROCESS_LIMITED, Kind.SUPERVISION_FAILED, Kind.STATE_NOT_SAVED, Kind.STATE_NOT_READ, Kind.OVERRIDES_LOST,
    Kind.ACCESS_LIST_ERRORS, Kind.WEB_FAILS, Kind.DBUS_FAILS, Kind.SNMP_FAILS, Kind.WITNESS_UNREACHABLE, Kind.SYNC_FAILS,
    Kind.SYNC_INCOMPLETE, Kind.ALERTS_STUCK, Kind.ALERTS_LOST, Kind.FIFO_FAILS, Kind.LOG_INCOMPLETE, Kind.HARMFUL_SETTING,
}  # fmt: skip


def problems(snapshot: Snapshot, name: str = "") -> list[tuple[Kind, Level, str]]:
    selected = select(snapshot, name) if name else snapshot
    assert selected is not None, name
    return [(problem.kind, problem.level, problem.subject) for problem in health_of(selected).problems]


def test_every_kind_has_owners_or_belongs_to_the_node() -> None:
    assert set(Kind) - OF_THE_NODE == {kind for kind, _, _ in (*OWNED, *SHARED)}


@pytest.mark.parametrize(
    ("kind", "snapshot", "names"), [*OWNED, *SHARED], ids=lambda value: value if isinstance(value, str) else ""
)
def test_status_of_an_owner_shows_the_problem_at_the_same_level(kind: Kind, snapshot: Snapshot, names: str) -> None:
    expected = problems(snapshot)
    assert [shown for shown, _, _ in expected] == [kind]
    for name in names.split():
        assert problems(snapshot, name) == expected, name


def test_status_of_an_unrelated_object_shows_no_problem() -> None:
    for kind, snapshot, _ in OWNED:
        assert [problems(snapshot, name) for name in BYSTANDERS] == [[], [], []], kind
    assert [problems(snapshot, "VI_1") for _, snapshot, _ in SHARED] + [problems(cluster(web1=DOWN), "10.0.0.2")] == [[]] * 4


def test_event_of_a_problem_is_found_by_its_owners() -> None:
    for kind, snapshot, names in OWNED:
        (problem,) = health_of(snapshot).problems
        event = History().add(NOW, EventKind.PROBLEM, problem.subject, "WARNING", owners=problem.owners)
        assert event_filter(snapshot, names.split()[:1])(event), kind
        assert not event_filter(snapshot, BYSTANDERS)(event), kind


def test_owners_lead_to_the_objects_that_use_a_script_or_check() -> None:
    found = owned(cluster(), [Subject(SubjectKind.SCRIPT, "chk"), Subject(SubjectKind.CHECK, "MISC_CHECK")])
    assert [router.name for router in found.instances] == ["VI_1", "VI_2"]
    assert [(virtual.display_name, real.display_name) for virtual, real in found.servers] == [("shop", "web1")]


@pytest.mark.parametrize(
    ("subject", "name"),
    [("vrrp_script chk", "VI_2"), ("address 192.0.2.80", "VI_1"), ("10.0.0.1:80 of TCP 192.0.2.80:80", "shop"), ("group G", "G")],
)
def test_problem_of_an_older_daemon_is_found_by_its_subject(subject: str, name: str) -> None:
    snapshot = cluster(raised_problems=(Problem.of(Level.WARNING, Kind.NOTIFY_FAILED, subject),))
    assert (problems(snapshot, name), problems(snapshot, "VI_3")) == (problems(snapshot), [])


def reports_without_owners() -> Iterator[tuple[str, Kind]]:
    """Yield the file and the kind of each call that raises a problem without ``owners``."""
    for file in SOURCE.rglob("*.py"):
        text = file.read_text(encoding="utf-8")
        if "fsm.reporting import" not in text:
            continue
        for call in ast.walk(ast.parse(text)):
            match call:
                case ast.Call(
                    ast.Name("RaiseProblem" | "raise_or_clear" | "set_problems"),
                    [ast.Attribute(ast.Name("Kind"), kind), *_],
                    keywords,
                ):
                    if all(keyword.arg != "owners" for keyword in keywords):
                        yield str(file.relative_to(SOURCE)), Kind[kind]


def test_every_report_of_an_owned_kind_names_its_owners() -> None:
    # Most settings that are not in effect are global.
    ownerless = OF_THE_NODE | {kind for kind, _, _ in SHARED} | {Kind.NOT_IN_EFFECT}
    assert {(file, kind) for file, kind in reports_without_owners() if kind not in ownerless} == {
        ("daemon/worker_component.py", Kind.FLAPPING),  # a worker process
        ("daemon/vrrp/netlink_io.py", Kind.KERNEL_REJECTED),  # promote_secondaries, a setting of whole interfaces
    }
