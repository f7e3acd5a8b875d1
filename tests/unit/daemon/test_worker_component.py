"""Forked workers: isolation from the parent's event loop, message handling, and failed starts."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import time
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from relevo.daemon import child_process, worker_component
from relevo.daemon.child_process import Process, wait_for_exit
from relevo.daemon.ipc_channel import pack
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.daemon.vrrp.ipc_messages import FromWorker
from relevo.daemon.worker_component import WorkerGivenUp
from relevo.host.processes import fork as forks
from relevo.host.processes.fork import fork
from relevo.host.processes.run_command import Outcome, run_command, use_pidfd_watcher
from relevo.host.processes.script_security import Command
from relevo.model import Configuration, VrrpInstance
from relevo.model.problem_kinds import Kind
from relevo.node.vrrp.effects import GroupChanged
from relevo.node.vrrp.inputs import PlaneFailing, Synced
from relevo.observe.event_history import EventKind, EventState
from tests.support.waiting import async_wait_until
from tests.unit.daemon.fake_daemon import FakeDaemon, FakeProcess, fail_first_fork
from tests.unit.virtual_time import on_virtual_clock

ONE_INSTANCE = Configuration(vrrp_instances=(VrrpInstance(name="VI", interface="lo", virtual_router_id=1),))


@pytest.fixture
def daemon(tmp_path: Path) -> FakeDaemon:
    daemon = FakeDaemon(tmp_path)
    daemon.configuration = ONE_INSTANCE
    return daemon


def test_fork_does_not_disturb_running_commands(tmp_path: Path) -> None:
    """The command runs before, during and after the fork, and its end is noticed."""
    begun, go = tmp_path / "begun", tmp_path / "go"

    async def work() -> Outcome:
        use_pidfd_watcher()
        script = f"touch {begun}; while ! test -e {go}; do sleep 0.02; done"
        command = asyncio.create_task(run_command(Command(("/bin/sh", "-c", script), None), timeout_s=30.0))
        async with asyncio.timeout(20):
            while not begun.exists():
                await asyncio.sleep(0.01)
            pid = fork(lambda: None, "forked", [])
            assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
            go.touch()
            return (await command).outcome

    assert asyncio.run(work()) is Outcome.EXITED


def test_a_worker_has_a_loop_of_its_own() -> None:
    async def work() -> int:
        use_pidfd_watcher()
        pid = fork(lambda: asyncio.run(asyncio.sleep(0)), "forked", [])
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])

    assert asyncio.run(work()) == 0


def test_early_signal_to_a_child_does_not_reach_its_parent(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, terminating a worker that has just started would stop the daemon."""
    leave = forks._leave_event_loop

    def leave_late() -> None:
        os.kill(os.getpid(), signal.SIGUSR1)
        leave()

    monkeypatch.setattr(forks, "_leave_event_loop", leave_late)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        theirs.setblocking(False)
        handler, descriptor = signal.signal(signal.SIGUSR1, lambda *_: None), signal.set_wakeup_fd(theirs.fileno())
        try:
            assert os.waitstatus_to_exitcode(os.waitpid(fork(lambda: None, "forked", []), 0)[1]) == 0
        finally:
            signal.set_wakeup_fd(descriptor)
            signal.signal(signal.SIGUSR1, handler)
        with pytest.raises(BlockingIOError):
            ours.recv(1)


def send_and_wait(data: bytes, sock: socket.socket) -> None:
    """Send data, and wait for the channel to close."""
    sock.sendall(data)
    sock.recv(1)


@pytest.mark.parametrize("data", [b"\xff" * 64, b"\0\0\0\1\xc1", b"\0\0\0\2\x93\1", pack(Synced(True))])
@pytest.mark.time_limit(10)
async def test_worker_that_sends_an_invalid_message_is_killed(data: bytes) -> None:
    """This includes another worker's message type, which means that the worker is compromised."""
    errors: list[str] = []
    process = Process(partial(send_and_wait, data), "lies", FromWorker)
    await process.listen(errors.append, lambda operation, error: errors.append(f"{operation}: {error}"))
    assert await wait_for_exit(process.pid) == -9
    assert "killed after sending an invalid message" in errors[0]
    assert data != pack(Synced(True)) or "Synced" in errors[0]


def test_message_handler_error_is_logged_and_the_next_message_is_processed(tmp_path: Path) -> None:
    received: list[Any] = []

    def take(message: Any) -> None:
        received.append(message)
        if len(received) == 1:
            raise OSError("no process")

    component = VrrpComponent(daemon := FakeDaemon(tmp_path))
    component.handle_message = take  # type: ignore[method-assign]
    for _ in range(2):
        component._handle(GroupChanged("VG", "MASTER"))
    assert daemon.lines[0] == "VRRP process: failed to process its GroupChanged message: internal error: OSError: no process"
    assert daemon.lines[-1].endswith("in take")  # the last frame of the traceback
    assert len(received) == 2


async def test_fork_failure_suspends_the_worker_and_is_retried(daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its VIPs are not left in place without adverts, and the daemon still retries the start."""

    component = VrrpComponent(daemon)
    fail_first_fork(monkeypatch)
    monkeypatch.setattr(worker_component, "SLOW_RESTART_S", 0.01)
    monkeypatch.setattr(component, "entry_point", lambda: lambda sock: signal.pause())
    component.start()
    assert daemon.news[0] == WorkerGivenUp("vrrp")
    await async_wait_until(lambda: component.process is not None, 10)
    daemon.stopping = True
    component.process.kill()
    await asyncio.wait_for(component.process.ended.wait(), 10)


async def test_failed_restart_is_not_recorded_as_restarted(daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: Any) -> Any:
        raise BlockingIOError(11, "Resource temporarily unavailable")

    component = VrrpComponent(daemon)
    component.process = FakeProcess().as_process()
    component._ready = True
    monkeypatch.setattr(component, "entry_point", lambda: lambda sock: None)
    monkeypatch.setattr(child_process, "fork_connected", refuse)
    component._replace(component.process, "was killed by signal 9")
    assert daemon.lines[-1].endswith("VRRP process failed to start (Resource temporarily unavailable): retrying in 5 s")
    assert [event.state for event in daemon.history_store.history.latest(10)] == []


async def test_unneeded_worker_is_not_replaced(daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    component = VrrpComponent(daemon)
    monkeypatch.setattr(component, "entry_point", lambda: lambda sock: sock.recv(1))
    component.start()
    monkeypatch.setattr(component, "fixed_settings", lambda: "another configuration")
    component.reloaded()
    daemon.configuration = Configuration()  # another reload before the worker has exited
    try:
        await async_wait_until(lambda: component.process is None, 10)
    finally:
        component.force_stop()


@pytest.mark.parametrize("needed", [True, False])
async def test_reload_supersedes_the_pending_retry_of_a_failed_worker(
    needed: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    daemon, started, tried = FakeDaemon(tmp_path), [], asyncio.Event()
    component = VrrpComponent(daemon)

    def spawn() -> None:
        component.process = FakeProcess().as_process()
        started.append(component.process)

    monkeypatch.setattr(worker_component, "SLOW_RESTART_S", 0.0)
    monkeypatch.setattr(component, "_spawn", spawn)
    component.process = FakeProcess().as_process()
    component._give_up("it died")
    if needed:
        daemon.configuration = ONE_INSTANCE
        component.start()
        assert started == [component.process]
    asyncio.get_running_loop().call_later(0.001, tried.set)
    await tried.wait()
    assert [component.process] == (started if needed else [None])


@pytest.mark.time_limit(10)
async def test_worker_exit_is_handled_after_its_last_messages(daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    count, received = 20_000, []
    component = VrrpComponent(daemon)
    lost = asyncio.get_running_loop().create_future()
    monkeypatch.setattr(component, "entry_point", lambda: lambda sock: sock.sendall(pack(GroupChanged("VG", "MASTER")) * count))
    monkeypatch.setattr(component, "handle_message", received.append)
    monkeypatch.setattr(component, "on_death", lambda: lost.set_result(len(received)))
    monkeypatch.setattr(component, "_replace", lambda *_: None)
    component.start()
    assert await lost == count


@pytest.fixture
def supervised(daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch) -> VrrpComponent:
    """A component whose simulated workers exit with status 3 when they are killed."""
    exits: asyncio.Queue[int] = asyncio.Queue()
    monkeypatch.setattr(worker_component, "wait_for_exit", lambda _: exits.get())
    monkeypatch.setattr(worker_component, "describe_exit", "exited with {}".format)
    daemon.history_store = Mock()
    component = VrrpComponent(daemon)
    component.watchdog = Mock(watch=AsyncMock(), kill_reason="", hung_s=0.0)
    component._fork = lambda: Mock(
        started=time.monotonic() - 60,
        ended=asyncio.Event(),
        channel=Mock(closed=False),
        listen=AsyncMock(),
        kill=partial(exits.put_nowait, 3),
    )
    return component


@pytest.mark.parametrize("reason", ["exited with 3", "did not respond", "was rebuilt"])
@on_virtual_clock
async def test_each_exit_is_logged_with_its_cause_and_only_unplanned_ones_are_flapping(supervised, reason: str) -> None:
    daemon = supervised.daemon
    supervised.restart("has no effect without a worker")
    supervised._spawn()
    supervised.watchdog.kill_reason = reason if reason == "did not respond" else ""
    for _ in range(worker_component.MAX_DEATHS):
        supervised._ready = True
        if reason == "was rebuilt":
            supervised.restart(reason)
        else:
            supervised.process.kill()
        await asyncio.sleep(0.1)
    assert daemon.lines[0] == f"VRRP process {reason}: restarting it"
    assert [problem.kind for problem in daemon.problems.active()] == ([] if reason == "was rebuilt" else [Kind.FLAPPING])
    events = [(EventKind.WORKER, "vrrp", state) for state in (EventState.ENDED, EventState.RESTARTED)]
    assert [call.args for call in daemon.history_store.add.mock_calls] == events * worker_component.MAX_DEATHS


def test_instance_with_backup_after_stall_does_not_resume_as_master_after_a_hang(supervised) -> None:
    instances = (VrrpInstance(name=name, interface="lo", virtual_router_id=1, backup_after_stall=name == "A") for name in "AB")
    supervised.daemon.configuration = Configuration(vrrp_instances=tuple(instances))
    supervised.masters = {"A", "B"}
    for hung_s, masters, stalled in ((0.0, {"A", "B"}, set()), (2.0, {"B"}, set()), (2.1, {"B"}, {"B"})):
        supervised.watchdog.hung_s = hung_s
        supervised.on_death()
        assert (supervised.masters, supervised.stalled) == (masters, stalled)


def test_vrrp_process_gets_each_change_of_a_data_plane_failure_once(supervised) -> None:
    supervised.process = FakeProcess()
    failing = PlaneFailing(frozenset(["VI"]))
    for event in (PlaneFailing(), failing, failing, PlaneFailing()):
        supervised.receive(event)
    assert supervised.process.sent == [failing, PlaneFailing()]
