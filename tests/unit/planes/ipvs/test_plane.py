"""The ipvs data plane on a simulated kernel. ``tests/conformance`` sends packets through a real one."""

from __future__ import annotations

import asyncio
import errno
import socket
from pathlib import Path

import pytest
from msgspec.structs import replace

from relevo.errors import PlaneError
from relevo.host.network import original_settings
from relevo.model import Endpoint, Forwarding, PlaneTimeouts, Protocol, ServiceKey, Sysctl, Tunnel, TunnelChecksum, TunnelKind
from relevo.model.extensions import Extension
from relevo.model.plane_state import ClientOutcomes, SyncRole
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    EditServer,
    EditService,
    Flow,
    Operation,
    ServerEntry,
    ServiceEntry,
    ServiceState,
    SyncTask,
    TraceDecision,
)
from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs import convert
from relevo.planes.ipvs.kernel import COUNTERS_FROZEN, KernelIpvs
from relevo.planes.ipvs.plane import IpvsPlane
from relevo.wire.netlink.ipvs_netlink import Command, Counters, Destination
from relevo.wire.sync import ipvs_sync
from tests.unit.planes.ipvs.simulated import AUTOMATIC, CONNECTIONS, SimulatedIpvs, simulate

WEB = ServiceKey(Protocol.TCP, Endpoint("10.1.0.100", 80))
DNS = ServiceKey(Protocol.UDP, Endpoint("2001:db8::53", 53))
FIRST, SECOND = (ServerEntry(endpoint=Endpoint(f"10.2.0.{number}", 8080)) for number in (1, 2))
MASTER = SyncTask(roles=frozenset({SyncRole.MASTER}), interface="lo", sync_id=51)


@pytest.fixture(autouse=True)
def ipvs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> SimulatedIpvs:
    (tmp_path / "ip_vs_conn").write_text(CONNECTIONS)
    return simulate(monkeypatch, tmp_path)


def with_extensions() -> IpvsPlane:
    plane = IpvsPlane()
    plane.set_configured(frozenset(), AUTOMATIC)
    return plane


def table(plane: IpvsPlane, *operations: Operation) -> dict[ServiceEntry, list[ServerEntry]]:
    """Apply operations and return the observed table."""
    assert asyncio.run(plane.apply(operations)) == []
    return {state.service: [server.server for server in state.servers] for state in asyncio.run(plane.observe())}


def test_handshakes_are_observed_only_for_configured_services(monkeypatch):
    def count(observer, states):
        return [ServiceState(service=state.service, clients=ClientOutcomes()) for state in states]

    monkeypatch.setattr("relevo.planes.ipvs.handshakes.observer.HandshakeObserver.with_counters", count)
    plane = IpvsPlane()
    plane.set_configured(frozenset([WEB]), frozenset([Extension.HANDSHAKE_OBSERVER]))
    table(plane, AddService(ServiceEntry(key=WEB)), AddService(ServiceEntry(key=DNS)))
    assert {state.service.key: state.clients for state in asyncio.run(plane.observe())} == {WEB: ClientOutcomes(), DNS: None}
    plane.set_configured(frozenset([WEB]), frozenset())
    assert [state.clients for state in asyncio.run(plane.observe())] == [None, None]


@pytest.mark.parametrize(("value", "is_frozen"), [(None, False), ("1", False), ("0", True)])
def test_counters_are_frozen_while_the_estimator_is_off(tmp_path, value, is_frozen):
    if value:
        (tmp_path / "run_estimation").write_text(f"{value}\n")
    plane = IpvsPlane()
    table(plane, AddService(ServiceEntry(key=WEB)))
    assert asyncio.run(plane.observe())[0].counters_frozen is is_frozen
    assert (PlaneEvent(COUNTERS_FROZEN, subject="counters") in plane.events()) is is_frozen


@pytest.mark.parametrize(
    "service",
    [
        ServiceEntry(key=WEB, scheduler="sh", scheduler_flags=("sh-fallback", "sh-port"), persistence_granularity=32),
        ServiceEntry(key=WEB, scheduler_flags=("flag-3",), persistence_timeout_s=50, persistence_granularity=24),
        ServiceEntry(key=DNS, scheduler="mh", scheduler_flags=("mh-port",), one_packet=True, persistence_granularity=64),
        ServiceEntry(key=ServiceKey.of_mark(7, ipv6=True), persistence_granularity=1),
    ],
)
def test_restarted_daemon_observes_the_existing_table(service: ServiceEntry) -> None:
    servers = [
        replace(FIRST, weight=65_535, upper_threshold=10, lower_threshold=5),
        replace(SECOND, weight=0, forwarding=Forwarding.TUN, tunnel=Tunnel(TunnelKind.GUE, 6080, TunnelChecksum.REMOTE)),
        ServerEntry(endpoint=Endpoint("2001:db8::1", 53), forwarding=Forwarding.DR),
    ]
    table(IpvsPlane(), AddService(service), *(AddServer(service.key, server) for server in servers))
    assert table(IpvsPlane()) == {service: servers}


def test_declared_entry_is_reported_until_another_program_changes_it() -> None:
    # Not in the simulated kernel.
    plane, service = IpvsPlane(), ServiceEntry(key=WEB, scheduler="twos", scheduler_flags=("flag-1",))
    server = replace(FIRST, tunnel=Tunnel(TunnelKind.GRE))  # irrelevant for NAT
    assert table(plane, AddService(service), AddServer(WEB, server)) == {service: [server]}
    assert [event.text for event in plane.events()] == [
        f"scheduler 'twos' is not available in this kernel: {WEB} uses wlc instead"
    ]
    assert plane.events() == []
    table(IpvsPlane(), EditService(ServiceEntry(key=WEB, scheduler="rr")), EditServer(WEB, replace(FIRST, weight=9)))
    assert [(seen.scheduler, servers) for seen, servers in table(plane).items()] == [("rr", [replace(FIRST, weight=9)])]
    assert list(table(plane, DeleteServer(WEB, FIRST.endpoint)).values()) == [[]]


def test_remove_keeps_services_of_other_programs() -> None:
    plane = IpvsPlane()
    table(IpvsPlane(), AddService(ServiceEntry(key=DNS)))
    table(plane, AddService(ServiceEntry(key=WEB)))
    asyncio.run(plane.remove())
    assert [service.key for service in table(plane)] == [DNS]


@pytest.mark.parametrize(("upper", "overloaded"), [(0, False), (5, True), (6, False)])
def test_server_is_overloaded_at_its_upper_threshold(upper: int, overloaded: bool) -> None:
    counted = Destination(
        address="10.2.0.1", port=80, upper_threshold=upper, active=2, inactive=3, persistent=4, counters=Counters(5, 6, 7, 8, 9)
    )
    state = convert.server_state(counted, FIRST)
    assert (state.overloaded, state.active, state.inactive, state.persistent) == (overloaded, 2, 3, 4)
    assert [getattr(state.traffic, name) for name in Counters.__struct_fields__[:5]] == [5, 6, 7, 8, 9]


def test_timeouts_are_set_at_the_first_change_and_unset_ones_are_kept() -> None:
    plane = IpvsPlane(PlaneTimeouts(tcp_s=60))
    assert asyncio.run(plane.settings()).timeouts == PlaneTimeouts(900, 120, 300)
    table(plane)
    assert asyncio.run(plane.settings()).timeouts == PlaneTimeouts(60, 120, 300)
    assert asyncio.run(plane.set_timeouts(PlaneTimeouts(udp_s=5))) == ""
    assert asyncio.run(plane.settings()).timeouts == PlaneTimeouts(60, 120, 5)


def test_stop_restores_only_the_timeouts_that_no_other_program_has_changed(ipvs: SimulatedIpvs, tmp_path: Path, request) -> None:
    original_settings.open_record(tmp_path / "record")
    request.addfinalizer(original_settings.close_record)
    plane = IpvsPlane(PlaneTimeouts(tcp_s=60, udp_s=5))
    table(plane)
    KernelIpvs().set_timeouts(PlaneTimeouts(0, 7, 8))
    asyncio.run(plane.remove())
    assert KernelIpvs().timeouts() == PlaneTimeouts(900, 7, 8)
    assert not original_settings.has_changes(tmp_path / "record")


def test_removed_sysctl_is_restored_to_its_original_value(tmp_path: Path) -> None:
    plane, file = IpvsPlane(), tmp_path / "sync_threshold"
    file.write_text("3\t50\n")
    for values in ((1, 10), (2, 20)):
        assert asyncio.run(plane.set_sysctls([Sysctl("sync_threshold", values)])) == []
    assert file.read_text() == "2 20\n"
    (refusal,) = asyncio.run(plane.set_sysctls([Sysctl("missing", (1,))]))
    assert ("net.ipv4.vs.missing" in refusal, file.read_text()) == (True, "3\t50\n")


def test_kernel_error_raises_plane_error_and_next_call_retries(ipvs: SimulatedIpvs) -> None:
    plane, ipvs.error = IpvsPlane(), errno.ENOMEM
    with pytest.raises(PlaneError, match="Cannot allocate memory"):
        asyncio.run(plane.observe())
    ipvs.error = 0
    assert table(plane) == {}


def test_connections_and_templates_are_read_from_proc() -> None:
    listed = asyncio.run(IpvsPlane().connections())
    assert listed.pop().protocol == "SCTP"
    assert [(connection.template, connection.mark) for connection in listed] == [(False, 0)] * 3 + [(True, 0)] * 2 + [(True, 7)]
    first = listed[0]
    assert (first.client, first.virtual, first.server) == (Endpoint("10.1.0.2", 52968), WEB.endpoint, FIRST.endpoint)
    assert (first.state, first.expires_s) == ("ESTABLISHED", 899)


@pytest.mark.parametrize(("expires", "by"), [("0", TraceDecision.TEMPLATE), ("1", TraceDecision.SCHEDULER)])
def test_trace_honours_expire_quiescent_template(tmp_path: Path, expires: str, by: TraceDecision) -> None:
    plane, service = IpvsPlane(), ServiceEntry(key=WEB, persistence_timeout_s=50, persistence_granularity=32)
    (tmp_path / "expire_quiescent_template").write_text(f"{expires}\n")
    table(plane, AddService(service), AddServer(WEB, FIRST), AddServer(WEB, replace(SECOND, weight=0)))
    assert asyncio.run(plane.trace(Flow(Endpoint("10.1.0.3", 4000), WEB.endpoint))).by is by


@pytest.mark.usefixtures("lone_host")
def test_sync_daemons_are_restarted_only_when_the_task_changes(ipvs: SimulatedIpvs) -> None:
    plane, both = with_extensions(), replace(MASTER, roles=frozenset(SyncRole))
    start, stop = Command.NEW_DAEMON, Command.DEL_DAEMON
    for task, commands in [
        (MASTER, [start]),
        (MASTER, []),
        (both, [start]),
        (replace(both, max_length=1400), [stop, stop, start, start]),
        (replace(MASTER, sync_id=52, is_backup=True), [stop, stop, start, start]),
        (replace(MASTER, sync_id=52, roles=frozenset({SyncRole.BACKUP})), [stop]),
        (None, [stop]),
    ]:
        ipvs.commands.clear()
        assert (asyncio.run(plane.synchronise(task, print)), ipvs.commands) == ("", commands)
    assert asyncio.run(plane.sync_state(counted=False)) is None


@pytest.mark.parametrize(("backup_only", "daemons"), [(0, 2), (1, 1)])
@pytest.mark.usefixtures("lone_host")
def test_master_receives_as_backup_of_another_instance_unless_backup_only_is_set(
    ipvs: SimulatedIpvs, tmp_path: Path, backup_only: int, daemons: int
) -> None:
    (tmp_path / "backup_only").write_text(f"{backup_only}\n")
    plane = with_extensions()
    asyncio.run(plane.synchronise(replace(MASTER, is_backup=True), print))
    state = asyncio.run(plane.sync_state(counted=False))
    assert state is not None
    assert (len(ipvs.daemons), state.roles) == (daemons, (SyncRole.MASTER,))


def test_without_the_handover_a_master_runs_only_the_master_daemon(ipvs: SimulatedIpvs, tmp_path: Path) -> None:
    (tmp_path / "sync_threshold").write_text("3 50")
    plane = IpvsPlane()
    assert asyncio.run(plane.synchronise(MASTER, print)) == ""
    assert len(ipvs.daemons) == 1
    assert asyncio.run(plane.complete_sync()) == 0
    assert (tmp_path / "sync_threshold").read_text() == "3 50"


@pytest.mark.parametrize(("role", "sync_id"), [(SyncRole.MASTER, 51), (SyncRole.BACKUP, 0)])
@pytest.mark.usefixtures("lone_host")
def test_node_that_accepts_any_sync_id_still_sends_its_own(role: SyncRole, sync_id: int) -> None:
    plane = IpvsPlane()
    asyncio.run(plane.synchronise(replace(MASTER, roles=frozenset({role}), accepts_any_id=True), print))
    assert asyncio.run(plane.sync_state(counted=False)).sync_id == sync_id


@pytest.mark.usefixtures("lone_host")
def test_foreign_sync_daemons_are_reported_and_left_running(tmp_path: Path) -> None:
    asyncio.run(with_extensions().synchronise(replace(MASTER, is_backup=True), print))
    (tmp_path / "ip_vs_conn_sync").write_text("TCP 0A010002 CEE8 0A010064 0050 0A020001 1F90 ESTABLISHED SYNC 899\n")
    plane = IpvsPlane()
    asyncio.run(plane.synchronise(None, print))
    counted, uncounted = (asyncio.run(plane.sync_state(counted=counted)) for counted in (True, False))
    assert counted is not None and uncounted is not None
    assert (counted.roles, counted.interface, counted.sync_id, counted.port) == (tuple(SyncRole), "lo", 51, 8848)
    assert (counted.local, counted.received, uncounted.local, uncounted.received) == (0, 1, None, None)


@pytest.mark.parametrize(
    ("task", "keyword"), [(replace(MASTER, peers=("10.0.0.2",)), "peer"), (replace(MASTER, key_file="key"), "lvs_sync_key")]
)
@pytest.mark.usefixtures("lone_host")
def test_unsupported_sync_task_starts_no_daemon(ipvs: SimulatedIpvs, task: SyncTask, keyword: str) -> None:
    plane = IpvsPlane()
    problem = asyncio.run(plane.synchronise(task, print))
    state = asyncio.run(plane.sync_state(counted=False))
    assert state is not None
    assert (keyword in problem, ipvs.commands, state.problem, state.roles, state.sync_id) == (True, [], problem, (), 51)


@pytest.mark.usefixtures("lone_host")
def test_complete_sync_sends_transferable_connections_from_master() -> None:
    plane = with_extensions()
    with socket.socket(type=socket.SOCK_DGRAM) as peer:
        peer.settimeout(5)
        peer.bind(("127.0.0.1", 0))
        task = replace(MASTER, group="127.0.0.1", port=peer.getsockname()[1])
        for roles, count in (({SyncRole.BACKUP}, 0), ({SyncRole.MASTER}, 6), ({SyncRole.MASTER}, 0)):  # none is sent twice
            asyncio.run(plane.synchronise(replace(task, roles=frozenset(roles)), print))
            assert asyncio.run(plane.complete_sync()) == count
        entries = []
        while not entries:  # a notice has none
            entries = ipvs_sync.decode(peer.recv(2000), 51).entries
    template = ipvs_sync.TEMPLATE | ipvs_sync.INACTIVE
    assert [(entry.client_port, entry.state, entry.flags, entry.seconds, entry.mark) for entry in entries] == [
        (52968, 1, 0, 0, 0),
        (52969, 4, ipvs_sync.INACTIVE, 0, 0),
        (52970, 3, 0, 0, 0),
        (0, 1, template, 1, 0),
        (0, 0, template, 30, 7),
        (52968, 8, 0, 0, 0),
    ]


@pytest.mark.parametrize("scheduler", ["rr", "twos"])
def test_missing_persistence_engine_is_replaced_by_address_persistence(scheduler: str) -> None:
    plane = IpvsPlane()
    service = ServiceEntry(key=WEB, scheduler=scheduler, persistence_timeout_s=60, persistence_engine="absent")
    assert table(plane, AddService(service), AddServer(WEB, FIRST)) == {service: [FIRST]}
    texts = [event.text for event in plane.events()]
    assert texts[-1] == f"persistence_engine absent is not available in this kernel: {WEB} uses the client's address instead"
    assert len(texts) == 1 + (scheduler == "twos")


def test_persistence_engine_that_another_program_removes_is_a_difference() -> None:
    plane, service = IpvsPlane(), ServiceEntry(key=WEB, scheduler="rr", persistence_timeout_s=60, persistence_engine="sip")
    assert table(plane, AddService(service)) == table(IpvsPlane()) == {service: []}
    changed = replace(service, persistence_engine="")
    table(IpvsPlane(), EditService(changed))
    assert (table(plane), plane.events()) == ({changed: []}, [])
