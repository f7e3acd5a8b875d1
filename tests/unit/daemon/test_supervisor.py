"""How the supervisor drives its components."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest

from relevo.api.schema import Reloaded
from relevo.daemon import supervisor as supervisors
from relevo.daemon.balancer.find_component import balancer_of
from relevo.daemon.balancer.ipc_messages import UseOverrides
from relevo.daemon.child_process import Process
from relevo.daemon.component import Component
from relevo.daemon.config.load_protocol import LoadResult
from relevo.daemon.ipc_messages import Reload, ReloadSteps
from relevo.daemon.options import EXIT_FAILED, Options
from relevo.daemon.pid_files import PidFiles
from relevo.daemon.supervisor import Supervisor
from relevo.daemon.trackers import TrackersComponent
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.daemon.worker_component import ProcessStarted
from relevo.errors import PartialReload
from relevo.model import Configuration, Endpoint, GlobalDefs, Protocol, RealServer, ServerMode, ServerOverride, VirtualServer
from relevo.model.config_diff import differences
from relevo.model.reason import Reason, ReasonKind
from tests.support.waiting import async_wait_until
from tests.unit.daemon.fake_daemon import FakeDaemon, FakeProcess

SERVER = RealServer(endpoint=Endpoint("10.0.0.1", 80))
SERVICE = VirtualServer(endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP, real_servers=(SERVER,))
BURST = 600


def fail(*_: object) -> None:
    raise OSError("no process")


def supervisor_in(directory: Path, configuration: Configuration | None = None, **options: Any) -> Supervisor:
    return Supervisor(Options("-", directory, directory, **options), configuration or Configuration())


async def test_snapshot_does_not_wait_for_a_worker_that_closed_its_channel(tmp_path: Path) -> None:
    supervisor = supervisor_in(tmp_path)
    component = balancer_of(supervisor)
    component.process = Process(socket.socket.close, "hangs-up", component.from_worker)
    await component.process.listen(component.handle_message, fail)
    loop = asyncio.get_running_loop()
    begun = loop.time()
    snapshot = await supervisor.snapshot()
    assert loop.time() - begun < 0.5
    assert not snapshot.workers[0].answered


async def test_worker_started_during_a_snapshot_is_not_included(tmp_path: Path) -> None:
    supervisor = supervisor_in(tmp_path)
    balancer_of(supervisor).process = (process := FakeProcess()).as_process()
    taking = asyncio.create_task(supervisor._take_snapshot())
    await async_wait_until(lambda: process.sent != [], 10)
    supervisor.find(VrrpComponent).process = FakeProcess().as_process()
    process.requests.resolve_all(None)
    assert [worker.role for worker in (await taking).workers] == ["balancer"]


async def test_burst_of_script_exits_loses_no_signal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    supervisor = supervisor_in(tmp_path)
    stopped = asyncio.Event()
    monkeypatch.setattr(supervisor, "stop", lambda _: stopped.set())
    supervisor._handle_signals(asyncio.get_running_loop())
    for _ in range(BURST):
        os.waitpid(os.posix_spawn("/bin/true", ["true"], {}), 0)
    os.kill(os.getpid(), signal.SIGTERM)
    async with asyncio.timeout(30):
        await stopped.wait()


@pytest.mark.parametrize("ignore_sigint", [False, True])
async def test_sigint_stops_the_daemon_unless_it_is_ignored(tmp_path: Path, ignore_sigint: bool) -> None:
    supervisor, calls = supervisor_in(tmp_path, ignore_sigint=ignore_sigint), []
    supervisor.stop = lambda *_: calls.append("stop")
    supervisor.log = lambda text, *_: calls.append(text)
    supervisor._handle_signals(asyncio.get_running_loop())
    os.kill(os.getpid(), signal.SIGINT)
    await async_wait_until(lambda: calls != [], 10)
    assert calls[0] == ("Ignoring SIGINT (--ignore-sigint)" if ignore_sigint else "stop")


# -- races between reloads, restarts and stops ------------------------------------------------------------------------


async def test_reload_removes_a_server_before_its_maint_override(tmp_path: Path) -> None:
    previous = Configuration(virtual_servers=(SERVICE,))
    new = Configuration(virtual_servers=(msgspec.structs.replace(SERVICE, real_servers=()),))

    supervisor = supervisor_in(tmp_path, previous)
    supervisor.starting = False
    component, process = balancer_of(supervisor), FakeProcess()
    component.process = process.as_process()
    component.overrides.active = (ServerOverride(SERVICE.name, str(SERVER.endpoint), ServerMode.MAINT, 0, False),)
    reload = asyncio.create_task(supervisor._apply(new))
    await asyncio.sleep(0)
    process.requests.resolve_all(ReloadSteps(1))
    await reload
    assert [type(message) for message in process.sent if isinstance(message, Reload | UseOverrides)] == [Reload, UseOverrides]


async def test_worker_is_replaced_only_after_the_reload(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The web process may have a client that is waiting for the reload to finish."""
    served = Configuration(virtual_servers=(SERVICE,))
    supervisor = supervisor_in(tmp_path, served)
    supervisor.starting = False
    component, process, replaced = balancer_of(supervisor), FakeProcess(), asyncio.Event()
    component.process = process.as_process()
    monkeypatch.setattr(component, "reloaded", replaced.set)
    monkeypatch.setattr(component, "start", lambda: None)
    reload = asyncio.create_task(supervisor._apply(served))
    await async_wait_until(lambda: any(isinstance(message, Reload) for message in process.sent), 10)
    assert not replaced.is_set()
    process.requests.resolve_all(ReloadSteps(1))
    await reload
    assert replaced.is_set()


@pytest.mark.parametrize(
    ("stopped", "expected"),
    [(True, "the daemon is stopping"), (False, "the new configuration was only partially applied: OSError: no process")],
)
async def test_reload_interrupted_by_a_stop_or_an_error_reports_the_cause(
    stopped: bool, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    supervisor = supervisor_in(tmp_path)

    async def read(*_: object) -> LoadResult:
        supervisor.stopping = stopped
        return LoadResult()

    monkeypatch.setattr(supervisors, "read_candidate", read)
    monkeypatch.setattr(supervisor, "_apply", fail)
    if stopped:
        assert await supervisor.reload() == expected
    else:
        with pytest.raises(PartialReload, match=expected):
            await supervisor.reload()


def test_exception_in_one_component_does_not_block_a_broadcast(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    received, lines = [], []

    supervisor = supervisor_in(tmp_path)
    monkeypatch.setattr(supervisor, "log", lambda text, *_: lines.append(text))
    monkeypatch.setattr(supervisor.find(TrackersComponent), "receive", fail)
    monkeypatch.setattr(supervisor.find(VrrpComponent), "receive", received.append)
    supervisor.broadcast("event")
    assert "event" in received
    assert lines[:1] == ["component trackers failed to process str: internal error: OSError: no process"]


async def _stopped(supervisor: Supervisor) -> int:
    supervisor._finished = asyncio.get_running_loop().create_future()
    supervisor.stop()
    async with asyncio.timeout(20):
        return await supervisor.finished()


@pytest.mark.parametrize("fails", [False, True])
async def test_stop_completes_despite_errors_and_removes_the_vips(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    given_up: list[str] = []

    supervisor = supervisor_in(tmp_path)
    vrrp = supervisor.find(VrrpComponent)
    vrrp._placed = frozenset({(1, "192.0.2.1", 32)})  # left by a VRRP process that was killed
    monkeypatch.setattr(vrrp, "on_give_up", lambda: given_up.append("vrrp"))
    if fails:
        monkeypatch.setattr(supervisor.find(TrackersComponent), "shutdown", AsyncMock(side_effect=OSError))
    assert await _stopped(supervisor) == (EXIT_FAILED if fails else 0)
    assert given_up == ["vrrp"]


async def test_components_stop_in_reverse_order_despite_failures(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Workers, firewall rules and PID files must not outlive the daemon because one component fails to stop."""
    ended, lines = [], []

    def fails(component: Component) -> Any:
        async def end() -> None:
            ended.append(type(component))
            raise OSError("no")

        return end

    supervisor = supervisor_in(tmp_path)
    monkeypatch.setattr(supervisor, "log", lambda text, *_: lines.append(text))
    for component in supervisor.components.values():
        monkeypatch.setattr(component, "shutdown", fails(component))
    assert await _stopped(supervisor) == EXIT_FAILED
    started = [type(component) for component in supervisor.components.values()]
    assert ended == started[::-1]
    assert sum("cannot stop component" in line for line in lines) == len(started)


async def test_pid_file_is_removed_even_if_draining_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:

    supervisor = supervisor_in(tmp_path, pid_files={"main": tmp_path / "pid"})
    (tmp_path / "pid").write_text(f"{os.getpid()}\n")
    monkeypatch.setattr(balancer_of(supervisor), "prepare_stop", AsyncMock(side_effect=OSError))
    assert await _stopped(supervisor) == EXIT_FAILED
    assert not (tmp_path / "pid").exists()


def test_pid_file_that_is_a_fifo_is_preserved(tmp_path: Path) -> None:
    daemon, pipe = FakeDaemon(tmp_path), tmp_path / "pipe"
    daemon.options = Options("-", tmp_path, tmp_path, pid_files={"main": pipe, "vrrp": tmp_path / "pid"})
    component = PidFiles(daemon)
    os.mkfifo(pipe)
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    for number, name in enumerate(("main", "vrrp", "balancer")):
        component.receive(ProcessStarted(name, number))
    assert (os.read(reader, 9), (tmp_path / "pid").read_text()) == (b"0\n", "1\n")
    os.close(reader)
    asyncio.run(component.shutdown())
    assert os.listdir(tmp_path) == ["pipe"]


async def test_reload_event_counts_and_lists_the_changes(tmp_path: Path) -> None:
    supervisor = supervisor_in(tmp_path)
    changes = differences(Configuration(), Configuration(global_defs=GlobalDefs(router_id="new")))
    supervisor._report_reloaded(Reloaded(changes=changes), "file")
    (event,) = supervisor.history_store.history.latest(9)
    assert (event.kind, event.state) == ("reload", "done")
    assert event.why == Reason(ReasonKind.RELOADED, ("1", "0", '~ global_defs router_id: "" → new'))
