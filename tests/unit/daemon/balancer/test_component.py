"""The supervisor's side of the balancer process."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from relevo.api import schema
from relevo.config import compile_text
from relevo.daemon.balancer.component import BalancerComponent
from relevo.daemon.balancer.ipc_messages import FromWorker, UseOverrides
from relevo.daemon.balancer.worker import BalancerWorker
from relevo.daemon.bgp.ipc_messages import SpeakerReport
from relevo.daemon.host_setup import EchoRequests
from relevo.fsm.check import Result
from relevo.fsm.events import QuorumChanged
from relevo.model import Configuration, Endpoint, Forwarding, Protocol, RealServer, ServerMode, ServerOverride, VirtualServer
from relevo.model.server_states import Failure
from relevo.model.single_writer import Eligibility, WriterMemory
from relevo.node.balancer.effects import RememberWriters
from relevo.node.balancer.inputs import ServersReady, UseConfiguration
from relevo.node.recorder.ring_buffer import SIZE
from relevo.node.vrrp.inputs import Standby
from relevo.planes.memory import MemoryPlane
from relevo.planes.registry import Choice
from tests import recordings
from tests.unit.daemon.fake_daemon import FakeDaemon, FakeProcess
from tests.unit.node.balancer.scenario import at, configuration_of, server, service, tcp

CONF = """
virtual_server 192.0.2.1 80 {
    protocol TCP
    discover file /etc/servers
    real_server * 80 {
        %s {
        }
    }
}
"""


class FakeEchoRange:
    """A fake ``ping_group_range``."""

    def __init__(self):
        self.allowed = False

    def allow(self, _group):
        self.allowed = True
        return ""

    def restore(self):
        self.allowed = False


def test_ping_is_allowed_before_servers_with_ping_check_are_discovered(monkeypatch, tmp_path):
    component, groups = EchoRequests(FakeDaemon(tmp_path)), FakeEchoRange()
    monkeypatch.setattr(component, "_range", groups)
    for check, allowed in (("PING_CHECK", True), ("TCP_CHECK", False)):
        component.configure(compile_text(CONF % check, "a.conf").configuration)
        assert groups.allowed is allowed


SERVER = RealServer(endpoint=Endpoint("10.0.0.1", 80))
SERVICE = VirtualServer(endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP, real_servers=(SERVER,))


class FakeComponents:
    """A fake for the VRRP and tracker components."""

    masters = ()

    def observed(self) -> tuple[()]:
        return ()


def test_replacement_worker_gets_the_services_that_reloads_removed(tmp_path: Path) -> None:
    """The dead worker may not have removed them yet."""
    component = BalancerComponent(FakeDaemon(tmp_path, FakeComponents()))
    other = msgspec.structs.replace(SERVICE, endpoint=Endpoint("192.0.2.2", 80))
    for services in ((SERVICE, other), (SERVICE,), ()):
        component.configure(Configuration(virtual_servers=services))
    assert cast(Any, component.entry_point()).args[0].state.removed == {*SERVICE.keys, *other.keys}
    component.configure(Configuration(virtual_servers=(other,)))
    assert cast(Any, component.entry_point()).args[0].state.removed == {*SERVICE.keys}


@pytest.mark.parametrize(("name", "expected"), [("ebpf", [True, False]), ("proxy", [True, True])])
async def test_probes_know_which_servers_have_source_nat(tmp_path: Path, name: str, expected: list[bool]) -> None:
    start = cast(Any, BalancerComponent(FakeDaemon(tmp_path, FakeComponents())).entry_point()).args[0]
    plane = cast(Any, MemoryPlane())
    capabilities = msgspec.structs.replace(plane.capabilities(), name=name)
    plane.capabilities = lambda: capabilities
    worker = BalancerWorker(start, cast(Any, FakeProcess()), plane, bytearray(SIZE))
    for fullnat, other in ((server(1), server(2)), (server(2), server(1))):
        servers = (msgspec.structs.replace(fullnat, forwarding=Forwarding.FULLNAT), other)
        worker._feed(UseConfiguration(configuration_of(service(*servers))))
        assert [worker._engine.has_source_nat(each.endpoint.address) for each in servers] == expected
    worker._engine.close()


def test_replacement_worker_and_its_replay_restore_the_table(tmp_path: Path) -> None:
    daemon = FakeDaemon(tmp_path, FakeComponents())
    daemon.configuration = configuration_of(
        service(*(server(n, tcp(n, alpha=n < 3, retry=0)) for n in (1, 2, 3)), quorum=2, hysteresis=1)
    )
    component = BalancerComponent(daemon)

    async def run_worker(*rounds: set[Endpoint]) -> tuple[list[Endpoint], list[bool]]:
        """Run a worker for some check rounds, each a set of failed servers. Return its table and the replayed quorum states."""
        start, process, plane, memory = cast(Any, component.entry_point()).args[0], FakeProcess(), MemoryPlane(), bytearray(SIZE)
        worker = BalancerWorker(start, cast(Any, process), plane, memory)
        worker._feed(UseConfiguration(start.configuration))
        for dead in rounds:
            probes = worker._recorder.expire(time.monotonic() + 60)  # they are not sent
            worker._finish_probes([(p.key, Result(Failure.CONNECTION_REFUSED if p.key.server in dead else None)) for p in probes])
            await worker._reconcile()
        await worker._reconcile()
        cast(Any, worker._timer).cancel()
        worker._engine.close()
        for message in process.sent:
            component.handle_message(msgspec.msgpack.decode(msgspec.msgpack.encode(message), type=FromWorker))
        quorums = recordings.decisions(recordings.segments(balancer=memory), QuorumChanged)
        return sorted(s.server.endpoint for s in (await plane.observe())[0].servers), [quorum.up for quorum in quorums]

    assert asyncio.run(run_worker({at(3)}, set(), {at(2)})) == ([at(1), at(3)], [True])
    assert asyncio.run(run_worker()) == ([at(1), at(3)], [True])


def test_undiscovered_server_is_removed_before_its_maint_override(tmp_path: Path) -> None:
    component, process = BalancerComponent(FakeDaemon(tmp_path)), FakeProcess()
    component.process = process.as_process()
    component.overrides.active = (ServerOverride(SERVICE.name, str(SERVER.endpoint), ServerMode.MAINT),)
    component.receive(UseConfiguration(Configuration(virtual_servers=(msgspec.structs.replace(SERVICE, real_servers=()),))))
    assert [type(message) for message in process.sent] == [UseConfiguration, UseOverrides]


def test_speaker_report_is_forwarded_to_the_balancer(tmp_path: Path) -> None:
    component, worker = BalancerComponent(FakeDaemon(tmp_path)), FakeProcess()
    component.process = worker.as_process()
    component.receive(SpeakerReport())
    assert worker.sent == [SpeakerReport()]


async def test_reload_without_a_balancer_reports_no_prefix_list_problem(tmp_path: Path) -> None:
    """A VRRP-only daemon has no balancer, whichever data plane its host supports."""

    daemon = FakeDaemon(tmp_path)
    daemon.plane = Choice("ebpf", "")
    BalancerComponent(daemon).configure(Configuration())
    await asyncio.gather(*daemon._tasks)
    assert daemon.lines == []


@pytest.mark.parametrize(("stopping", "problems"), [(False, 2), (True, 0)])
async def test_interrupted_prefix_lists_are_problems_except_during_a_stop(tmp_path, stopping, problems) -> None:
    daemon = FakeDaemon(tmp_path)
    daemon.stopping = stopping
    await BalancerComponent(daemon)._send_access_files()
    assert len(daemon.lines) == problems


def with_password_file(file: Path) -> Configuration:
    file.write_text("secret")
    file.chmod(0o600)
    check = f"REDIS_CHECK {{\npassword_file {file}\n}}"
    return compile_text(f"virtual_server 192.0.2.1 80 {{\nreal_server 10.0.0.1 80 {{\n{check}\n}}\n}}", "").configuration


async def test_reload_with_an_unusable_secret_fails_and_the_next_worker_gets_the_loaded_one(tmp_path: Path) -> None:
    component, file = BalancerComponent(FakeDaemon(tmp_path, FakeComponents())), tmp_path / "password"
    configuration = with_password_file(file)
    assert component.configure(configuration) is None
    file.unlink()
    assert "keep the loaded secret" in (await component.configure(configuration)).error
    assert cast(Any, component.entry_point()).args[0].files.secrets[str(file)].key == b"secret"


def test_next_worker_gets_the_writer_and_the_next_daemon_only_the_outdated_servers(tmp_path: Path) -> None:
    outdated = (at(2), Eligibility.OUTDATED)
    memory = {"db": WriterMemory(selected=7, eligibility=(outdated, (at(3), Eligibility.REPLICA)))}
    first, second = (BalancerComponent(FakeDaemon(tmp_path, FakeComponents())) for _ in range(2))
    first.handle_message(RememberWriters(memory))
    second.daemon.starting = True
    second.configure(Configuration())
    restored = [cast(Any, component.entry_point()).args[0].state.writer_memory for component in (first, second)]
    assert restored == [memory, {"db": WriterMemory(eligibility=(outdated,))}]


def test_ready_reaches_the_worker_although_it_changes_no_override(tmp_path: Path) -> None:
    component, process = BalancerComponent(FakeDaemon(tmp_path)), FakeProcess()
    component.process = process.as_process()
    for mode in (ServerMode.READY, ServerMode.DRAIN):
        component.overrides.apply(schema.Server("all", "10.0.0.1", mode), Configuration(virtual_servers=(SERVICE,)), "anna")
    assert [type(message) for message in process.sent] == [ServersReady, UseOverrides]


@pytest.mark.parametrize(("name", "drained"), [("bgp", True), ("VI_1", False)])
def test_worker_starts_without_routes_that_are_in_maintenance(tmp_path: Path, name: str, drained: bool) -> None:
    daemon = FakeDaemon(tmp_path, FakeComponents())
    daemon.configuration = Configuration(bgp=cast(Any, object()))
    component = BalancerComponent(daemon)
    component.receive(Standby(in_maintenance=frozenset([name])))
    assert cast(Any, component.entry_point()).args[0].state.drained is drained
