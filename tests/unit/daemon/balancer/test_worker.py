"""The balancer process: reporting failed reloads, and its privileges when the data plane cannot be opened."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from relevo.api.schema import Table
from relevo.daemon.balancer import ROLES
from relevo.daemon.balancer.ipc_messages import ReconcileResult, Start
from relevo.daemon.balancer.plane_calls import change_table
from relevo.daemon.balancer.worker import BalancerWorker, PendingReload, serve
from relevo.daemon.bgp.ipc_messages import SpeakerReport
from relevo.daemon.ipc_messages import Reload, ReloadSteps, Stop
from relevo.errors import PlaneError
from relevo.fsm.check import Result
from relevo.fsm.events import Log
from relevo.fsm.reporting import Incident
from relevo.host import libc
from relevo.host.files.health_check_files import CheckFiles
from relevo.model import (
    Configuration,
    Endpoint,
    GlobalDefs,
    Protocol,
    RealServer,
    Script,
    ServerMode,
    ServerOverride,
    ServiceKey,
    VirtualAddress,
    VirtualServer,
    VrrpInstance,
    VrrpNotify,
)
from relevo.model.bgp import Bgp, BgpRoute
from relevo.model.problem_kinds import IncidentKind
from relevo.model.process import PlaneAtStop
from relevo.model.reload import StepAction
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    EditServer,
    EditService,
    Operation,
    ServerEntry,
    ServiceEntry,
)
from relevo.node.balancer.inputs import CountersRead, ProbeFinished, UseConfiguration, UseOverrides
from relevo.node.balancer.select_bgp_routes import BgpRoutes
from relevo.node.balancer.table.external_changes import DeletedServices
from relevo.node.recorder.ring_buffer import SIZE
from relevo.node.vrrp.effects import InstanceHandover, LocalAddresses
from relevo.planes.interface import Capabilities, PlaneEvent, Refused
from relevo.planes.memory import MemoryPlane
from relevo.planes.refusals import Kind, Refusal
from relevo.reload.steps.balancer import BalancerBefore
from relevo.speakers.base import SpeakerState
from tests.forked import in_child
from tests.sim import writer_cluster
from tests.support.waiting import async_wait_until
from tests.unit.virtual_time import on_virtual_clock

SERVICE = VirtualServer(
    endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP, real_servers=(RealServer(endpoint=Endpoint("10.0.0.1", 80)),)
)


class FakeChannel:
    """Delivers the ``incoming`` messages, and then stays open."""

    def __init__(self, *incoming: Any) -> None:
        self.incoming = incoming
        self.sent: list[Any] = []
        self.open, self.drain = AsyncMock(), AsyncMock()

    def send(self, message: Any) -> None:
        self.sent.append(message)

    async def messages(self) -> AsyncIterator[Any]:
        for message in self.incoming:
            yield message
        await asyncio.Event().wait()

    def answers(self) -> list[ReloadSteps]:
        return [each for each in self.sent if isinstance(each, ReloadSteps)]


def new_worker(channel: Any = None, plane: MemoryPlane | None = None) -> BalancerWorker:
    return BalancerWorker(Start(Configuration()), channel or FakeChannel(), plane or MemoryPlane(), bytearray(SIZE))


def pending_reload(number: int, before: BalancerBefore, effects: list[Any]) -> PendingReload:
    """Return a reload of a balancer that had no services."""
    return PendingReload(number, before, effects, Configuration(), {})


async def reload(plane: MemoryPlane) -> ReloadSteps:
    """Reload a balancer with its first service, and return its response."""
    channel = FakeChannel()
    worker = new_worker(channel, plane)
    before = BalancerBefore(worker.balancer.services)
    effects = worker.balancer.receive(UseConfiguration(Configuration(virtual_servers=(SERVICE,))), 0.0)
    worker._reload = pending_reload(7, before, effects)
    reconciler = asyncio.create_task(worker._reconcile_loop())
    await async_wait_until(channel.answers, 10)
    reconciler.cancel()
    return channel.answers()[0]


async def test_reload_reports_its_steps() -> None:
    result = await reload(MemoryPlane())
    assert (result.number, result.error) == (7, "")
    assert [step.do for step in result.steps] == [StepAction.ADD_SERVICE, StepAction.ADD_SERVER, StepAction.CHANGE_QUORUM]


async def test_data_plane_failure_is_reported_immediately() -> None:
    plane = MemoryPlane()
    plane.apply = AsyncMock(side_effect=PlaneError("the plane is gone"))
    result = await reload(plane)
    assert (result.number, result.error) == (7, "cannot update the data plane: the plane is gone")


async def run(channel: FakeChannel, plane: MemoryPlane | None = None) -> None:
    await asyncio.wait_for(new_worker(channel, plane).run([], CheckFiles()), 10)


async def test_worker_exits_if_the_reconcile_task_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(libc, "freeze_and_trim_memory", Mock(side_effect=OSError("an unexpected error")))
    with pytest.raises(OSError, match="unexpected error"):
        await run(FakeChannel())


async def test_worker_exits_if_a_message_cannot_be_processed() -> None:
    with pytest.raises(AttributeError):
        await run(FakeChannel(Reload(7, cast(Any, None))))


async def test_stop_waits_for_a_pending_kernel_call_before_closing_the_plane(monkeypatch: pytest.MonkeyPatch) -> None:
    plane, entered, result = MemoryPlane(), asyncio.Event(), list[str]()

    class Stopping(FakeChannel):
        async def messages(self) -> AsyncIterator[Any]:
            await entered.wait()
            yield Stop(PlaneAtStop.KEEP)

    async def observe() -> Any:
        entered.set()
        try:
            await asyncio.sleep(60)
        finally:  # like ``in_thread``, which returns only after the kernel has responded
            await asyncio.sleep(0.01)
            result.append("the kernel's answer")

    async def close() -> None:
        result.append("closed")

    monkeypatch.setattr(plane, "observe", observe)
    monkeypatch.setattr(plane, "close", close)
    await run(Stopping(), plane)
    assert result == ["the kernel's answer", "closed"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root has capabilities to drop")
def test_capabilities_are_dropped_even_if_the_plane_cannot_be_opened(monkeypatch: pytest.MonkeyPatch) -> None:
    """The process keeps its user, because opening the data plane later needs root's files."""
    role = ROLES["memory"]

    monkeypatch.setattr(MemoryPlane, "prepare", Mock(side_effect=PlaneError("no")))
    monkeypatch.setattr(BalancerWorker, "run", started := AsyncMock())

    def serve_and_report() -> tuple[int, list[str]]:
        _, theirs = socket.socketpair()
        serve(Start(Configuration()), MemoryPlane(), bytearray(SIZE), theirs)
        return libc.effective_capabilities(), started.call_args.args[0]

    capabilities, limitations = in_child(serve_and_report)
    assert capabilities == sum(1 << number for number in role.capabilities)
    assert limitations == ["no: the balancer process keeps its user and file access so that it can retry"]


@pytest.mark.parametrize("reloads", [True, False])
async def test_routes_are_not_evaluated_while_a_reload_is_pending(reloads: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Discovery updates do not postpone the evaluation: they arrive constantly, and a failed service must lose its route."""
    added = msgspec.structs.replace(SERVICE, endpoint=Endpoint("192.0.2.1", 443))
    new = Configuration(virtual_servers=(SERVICE, added), bgp=Bgp())
    evaluations: list[Any] = []

    worker = new_worker(plane=(plane := MemoryPlane()))
    worker.balancer.receive(UseConfiguration(Configuration(virtual_servers=(SERVICE,), bgp=Bgp())), 0.0)
    apply = plane.apply

    async def change_meanwhile(operations: Any, retained: Any = None, ended: Any = None) -> Any:
        before = BalancerBefore(worker.balancer.services)
        effects = worker.balancer.receive(UseConfiguration(new), 0.0)
        worker._reload = pending_reload(7, before, effects) if reloads else None
        return await apply(operations, retained)

    monkeypatch.setattr(plane, "apply", change_meanwhile)
    monkeypatch.setattr(BgpRoutes, "evaluate", lambda *look: evaluations.append(look) or [])
    await worker._reconcile()
    assert bool(evaluations) is not reloads


async def test_speaker_report_updates_the_route_state() -> None:
    route = BgpRoute("192.0.2.1/32")

    class SpeakerChannel(FakeChannel):
        async def messages(self) -> AsyncIterator[Any]:
            yield SpeakerReport(present=SpeakerState(frozenset((route,))))

    worker = new_worker(SpeakerChannel(), MemoryPlane())
    await worker._receive_messages()
    assert worker.balancer.routes._installed == {route}


async def test_reload_that_arrives_during_another_stays_pending(monkeypatch: pytest.MonkeyPatch) -> None:
    worker = new_worker(channel := FakeChannel(), plane := MemoryPlane())
    before, apply = BalancerBefore(worker.balancer.services), plane.apply
    effects = worker.balancer.receive(UseConfiguration(Configuration(virtual_servers=(SERVICE,))), 0.0)
    worker._reload, second = pending_reload(7, before, effects), pending_reload(8, before, [])

    async def reload_meanwhile(operations: Any, retained: Any = None, ended: Any = None) -> Any:
        worker._reload = second
        return await apply(operations, retained)

    monkeypatch.setattr(plane, "apply", reload_meanwhile)
    await worker._reconcile()
    await asyncio.gather(*worker._tasks)
    assert [each.number for each in channel.answers()] == [7]
    assert worker._reload is second


async def test_unsupported_scheduler_changes_nothing() -> None:
    worker = new_worker()
    keys = (ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", port)) for port in (80, 81))
    first, other = (ServiceEntry(key=key, scheduler="rr") for key in keys)
    wrong = msgspec.structs.replace(first, scheduler="nonsense")
    operations: list[Operation] = [AddService(first), EditService(wrong), AddService(other)]
    answer = await change_table(Table(operations=operations), worker.plane, worker.balancer.reconciler.manual)
    assert answer.table is not None
    assert [state.service for state in answer.table.services] == [first, other]
    assert (answer.refused, answer.kinds) == (["", "no such scheduler", ""], ["", Kind.NO_SCHEDULER, ""])


async def test_only_the_second_of_two_equal_operations_is_rejected() -> None:
    worker = new_worker()
    key = ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", 80))
    twice = [AddService(ServiceEntry(key=key, scheduler="rr")) for _ in range(2)]
    answer = await change_table(Table(operations=[*twice]), worker.plane, worker.balancer.reconciler.manual)
    assert answer.kinds == ["", Kind.SERVICE_EXISTS]


@pytest.mark.parametrize("error", [PlaneError("it cannot be loaded"), OSError("it cannot be loaded")])
async def test_plane_open_error_is_in_the_snapshot(error: Exception) -> None:
    plane = MemoryPlane()
    plane.observe = plane.drop_counters = Mock(side_effect=error)
    assert (await new_worker(plane=plane).snapshot()).plane_error == "it cannot be loaded"


async def test_without_vrrp_no_address_is_marked_as_remote() -> None:
    """The data plane may have services that a previous daemon closed as a backup."""
    plane = MemoryPlane()
    plane.set_local = AsyncMock()
    await reload(plane)
    assert {floating - local for (local, floating), _ in plane.set_local.call_args_list} == {frozenset()}


class SharedPlane(MemoryPlane):
    """A table that other programs change too, like the kernel's."""

    def capabilities(self) -> Capabilities:
        return msgspec.structs.replace(super().capabilities(), shared=True)

    def weights(self) -> dict[str, int]:
        return {each.server.endpoint.address: each.server.weight for state in self.table.observe() for each in state.servers}


VIP = VirtualAddress(address=SERVICE.endpoint.address, prefix_length=32)
WITH_VRRP = Configuration(vrrp_instances=(VrrpInstance(name="V", interface="eth0", virtual_router_id=1, addresses=(VIP,)),))


class SharedTable:
    """A balancer whose service has one real server with weight 1 in a ``SharedPlane``."""

    KEY = SERVICE.keys[0]
    SERVER = SERVICE.real_servers[0].endpoint

    def __init__(self, configuration: Configuration | None = None) -> None:
        self.plane, self.channel = SharedPlane(), FakeChannel()
        self.configuration = configuration or Configuration()
        self.worker = new_worker(self.channel, self.plane)

    async def configure(self, weight: int) -> dict[str, int]:
        service = msgspec.structs.replace(SERVICE, real_servers=(RealServer(endpoint=self.SERVER, weight=weight),))
        configuration = msgspec.structs.replace(self.configuration, virtual_servers=(service,))
        self.worker.balancer.receive(UseConfiguration(configuration), 0.0)
        return await self.change()

    async def set_master(self, is_master: bool) -> dict[str, int]:
        self.worker._feed(LocalAddresses(frozenset([VIP.address] if is_master else []), frozenset()))
        return await self.change()

    async def change(self, *operations: Operation) -> dict[str, int]:
        """Apply the operations of another program, reconcile the table, and return its weights."""
        assert not self.plane.table.apply(operations, None)
        await self.worker._reconcile()
        return self.plane.weights()


@pytest.mark.parametrize(
    ("operation", "weights"),
    [
        (EditServer(SharedTable.KEY, ServerEntry(endpoint=SharedTable.SERVER, weight=0)), {"10.0.0.1": 0}),
        (DeleteServer(SharedTable.KEY, SharedTable.SERVER), {}),
        (AddServer(SharedTable.KEY, ServerEntry(endpoint=Endpoint("10.0.0.2", 80))), {"10.0.0.1": 1, "10.0.0.2": 1}),
    ],
    ids=["drained", "removed", "added"],
)
async def test_external_change_of_ipvs_is_kept_until_the_balancer_changes_that_server(
    operation: Operation, weights: dict[str, int]
) -> None:
    table = SharedTable()
    await table.configure(1)
    assert await table.change(operation) == await table.change() == await table.configure(1) == weights
    assert sum("changed externally" in getattr(message, "text", "") for message in table.channel.sent) == 1
    assert await table.configure(2) == weights | {"10.0.0.1": 2}


async def test_service_that_is_deleted_from_ipvs_is_restored() -> None:
    table = SharedTable()
    await table.configure(1)
    assert await table.change(DeleteService(table.KEY)) == {"10.0.0.1": 1}


async def test_backup_restores_a_deleted_service_only_when_it_becomes_master() -> None:
    table = SharedTable(WITH_VRRP)
    await table.set_master(False)
    assert await table.configure(1) == {"10.0.0.1": 1}
    for weight in (2, 3):
        assert await table.change(DeleteService(table.KEY)) == {}
        assert await table.configure(weight) == {}
        assert table.worker.balancer.table.rejected == {}
        assert await table.set_master(True) == {"10.0.0.1": weight}
        await table.set_master(False)
    assert sum("restores them" in getattr(message, "text", "") for message in table.channel.sent) == 2


async def test_notify_script_of_a_new_master_may_restore_the_services_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("relevo.node.balancer.table.external_changes.SCRIPTS_S", 0.2)
    instance = msgspec.structs.replace(WITH_VRRP.vrrp_instances[0], notify=VrrpNotify(master=Script(("restore",))))
    table = SharedTable(Configuration(vrrp_instances=(instance,)))
    await table.set_master(False)
    await table.configure(1)
    assert await table.change(DeleteService(table.KEY)) == {}
    assert await table.set_master(True) == {}
    assert table.worker.balancer.table.rejected == {}
    table.worker._wake.clear()
    await asyncio.wait_for(table.worker._wake.wait(), 10)
    assert await table.change() == {"10.0.0.1": 1}


async def test_service_that_a_script_deletes_during_a_planned_failover_returns_only_if_that_is_aborted() -> None:
    table = SharedTable(WITH_VRRP)
    await table.set_master(True)
    await table.configure(1)
    table.worker._feed(InstanceHandover("V", "BACKUP", 100))
    assert await table.change(DeleteService(table.KEY)) == {}
    table.worker._feed(InstanceHandover("V", "MASTER", 100))
    assert await table.change() == {"10.0.0.1": 1}


async def test_with_extensions_off_a_deleted_service_stays_absent_and_is_reported() -> None:
    table = SharedTable(Configuration(global_defs=GlobalDefs(extensions=False)))
    await table.configure(1)
    assert await table.change(DeleteService(table.KEY)) == {}
    assert "another program has deleted it" in table.worker.balancer.table.error_of(table.KEY, None)


@pytest.mark.parametrize(("is_replacement", "is_added"), [(False, True), (True, False)])
def test_replacement_worker_on_a_backup_does_not_add_a_missing_service(is_replacement: bool, is_added: bool) -> None:
    configuration = msgspec.structs.replace(WITH_VRRP, virtual_servers=(SERVICE,))
    deleted = DeletedServices()
    deleted.set_local(frozenset(), 0.0)
    deleted.start(configuration, is_replacement=is_replacement)
    operations, _ = deleted.select([AddService(ServiceEntry(key=SharedTable.KEY))], configuration)
    assert bool(operations) is is_added


@pytest.mark.parametrize("fails", [False, True], ids=["rejected", "failed"])
async def test_unapplied_change_is_not_mistaken_for_an_external_one(monkeypatch: pytest.MonkeyPatch, fails: bool) -> None:
    async def reject(operations: list[Operation], *_: object) -> list[Refused]:
        if fails:
            raise PlaneError("no response")
        return [Refused(operation, Refusal(Kind.NO_SCHEDULER)) for operation in operations]

    table = SharedTable()
    await table.configure(1)
    with monkeypatch.context() as patch, contextlib.suppress(PlaneError):
        patch.setattr(table.plane, "apply", reject)
        await table.configure(2)
    assert table.plane.weights() == {"10.0.0.1": 1}
    assert await table.change() == {"10.0.0.1": 2}


@pytest.mark.parametrize("is_master", [False, True])
async def test_only_a_backup_ends_its_local_clients_separately(monkeypatch: pytest.MonkeyPatch, is_master: bool) -> None:
    monkeypatch.setattr("relevo.node.balancer.table.reconciler.is_active", lambda *_: is_master)
    table, end = SharedTable(), AsyncMock(return_value=[])
    await table.configure(1)
    table.worker._kernel_table = Mock(end_local_clients=end)
    override = ServerOverride(service=SERVICE.name, server=str(table.SERVER), mode=ServerMode.MAINT)
    table.worker.balancer.receive(UseOverrides((override,)), 0.0)
    for _ in range(2):
        await table.change()
        await asyncio.gather(*table.worker._tasks)
        assert [list(call.args[0]) for call in end.call_args_list] == ([] if is_master else [[(table.KEY, table.SERVER)]])


@on_virtual_clock
async def test_server_in_maintenance_is_ended_once_even_if_it_has_no_entry() -> None:
    table = SharedTable()
    await table.configure(1)
    await table.change(DeleteServer(table.KEY, table.SERVER))
    table.plane.apply = AsyncMock(return_value=[])
    override = ServerOverride(service=SERVICE.name, server=str(table.SERVER), mode=ServerMode.MAINT)
    table.worker.balancer.receive(UseOverrides((override,)), 0.0)
    await table.change()
    await table.change()
    assert [list(call.args[2]) for call in table.plane.apply.call_args_list] == [[(table.KEY, table.SERVER)]]


@on_virtual_clock
async def test_ended_connections_reach_the_supervisor_in_parts_also_after_an_error() -> None:
    table, connections = SharedTable(), list(range(2500))
    table.plane.ended_connections = AsyncMock(side_effect=[OSError("no table"), [], connections, EOFError])
    with pytest.raises(EOFError):
        await table.worker._request_resets()
    incident, *messages = table.channel.sent
    assert incident.text == "cannot list ended connections to reset them: no table"
    assert [message.connections for message in messages] == [connections[:1000], connections[1000:2000], connections[2000:]]
    assert table.channel.drain.await_count == 3


@on_virtual_clock
async def test_server_that_another_program_adds_to_a_single_writer_service_is_removed() -> None:
    table = SharedTable()
    service = msgspec.structs.replace(SERVICE, single_writer=True, real_servers=())
    table.worker.balancer.receive(UseConfiguration(Configuration(virtual_servers=(service,))), 0.0)
    await table.change()
    assert await table.change(AddServer(table.KEY, ServerEntry(endpoint=table.SERVER))) == {}


class ReconcilingWorker(BalancerWorker):
    """A worker of a cluster with a ``single_writer`` service. It starts no probes."""

    def __init__(self, discarded: Any = None) -> None:
        super().__init__(Start(Configuration()), FakeChannel(), MemoryPlane(), bytearray(SIZE), discarded)
        self._engine = Mock()
        self._feed(UseConfiguration(writer_cluster.configuration()))
        self.task = asyncio.create_task(self._reconcile_loop())

    async def messages(self, kind: Any = object) -> list[Any]:
        """Return the messages of one reconciliation."""
        self.channel.sent.clear()
        self._wake.set()
        await asyncio.sleep(0.1)
        return [message for message in self.channel.sent if isinstance(message, kind)]


@pytest.fixture
def reconciling(monkeypatch: pytest.MonkeyPatch) -> type[ReconcilingWorker]:
    monkeypatch.setattr(libc, "freeze_and_trim_memory", Mock())
    return ReconcilingWorker


@on_virtual_clock
async def test_detached_program_fails_the_reconciliation_only_on_the_interface_of_a_vip(reconciling) -> None:
    worker = reconciling()
    assert await worker.messages(ReconcileResult) == [ReconcileResult("")]
    worker.plane.events = lambda: [PlaneEvent("lost", subject="eth7", detached=True), PlaneEvent("slow", subject="eth0")]
    assert await worker.messages(ReconcileResult) == []
    worker.plane.events = lambda: [PlaneEvent("again", restored=True), PlaneEvent("lost", subject="eth0", detached=True)] * 2
    assert await worker.messages(Incident | ReconcileResult) == [
        Incident("again", kind=IncidentKind.RESTORED),
        ReconcileResult("lost"),
    ]
    worker.plane.events = lambda: [PlaneEvent("attached")]
    assert await worker.messages(ReconcileResult) == [ReconcileResult("")]
    assert await worker.messages(Log) == [Log("attached")]


@pytest.mark.parametrize("fails", [False, True])
@on_virtual_clock
async def test_writer_claim_is_published_once_after_the_table_is_updated_or_has_failed(reconciling, fails: bool) -> None:
    worker = reconciling()
    may_finish = asyncio.Event()
    apply = worker.plane.apply

    async def apply_later(*arguments):
        await may_finish.wait()
        if fails:
            raise PlaneError("no pins")
        return await apply(*arguments)

    async def claims():
        return [message.writers for message in await worker.messages() if hasattr(message, "writers")]

    await claims()
    worker.plane.apply = apply_later
    for key in worker.balancer.services.checks.runners:
        worker._feed(ProbeFinished(key, Result(None if key.server == writer_cluster.A else writer_cluster.REPLICA)))
    assert await claims() == []
    may_finish.set()
    assert [await claims(), await claims()] == [[worker.balancer.services.claims()], []]


@pytest.mark.parametrize(("filters", "denied", "expected"), [(False, 0, (3, False)), (True, 1, (5, True))])
@on_virtual_clock
async def test_outage_monitor_gets_the_drops_of_the_firewall_and_the_use_of_the_deny_list(reconciling, filters, denied, expected):
    worker = reconciling(Mock(count=lambda ipv6: 4 if ipv6 else 3))
    worker.plane.capabilities = Mock(return_value=msgspec.structs.replace(worker.plane.capabilities(), flood_protection=filters))
    worker.plane.access_counts = lambda: (denied, 9)
    worker._drop_counters = lambda: {"drop_filtered": 5}
    worker._feed = Mock(wraps=worker._feed)
    await worker.messages()
    readings = [call.args[0] for call in worker._feed.mock_calls if isinstance(call.args[0], CountersRead)]
    assert {(read.discarded, read.denies_clients) for read in readings} == {expected}
