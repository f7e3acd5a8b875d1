"""The daemon supervises its workers on every build of Python and without pidfds, and reports it if supervision fails."""

from __future__ import annotations

import asyncio
import errno
import os
import re
import signal
import socket
import urllib.request
from pathlib import Path
from typing import NoReturn
from unittest.mock import Mock

import pytest

import relevo
from relevo.api import schema
from relevo.daemon import trackers, worker_component
from relevo.daemon.balancer.worker import BalancerWorker
from relevo.host import libc
from relevo.model.problem_kinds import Kind, Level
from relevo.model.snapshot import Snapshot
from relevo.observe.health import health_of
from tests.conftest import free_ports
from tests.support.waiting import wait_until
from tests.unit.in_process_daemon import FIRST, TIMEOUT_S, RunningDaemon, instance, service

OPTIONAL = r"""
    os\.(?:pidfd_open|P_PIDFD|memfd_create|MFD_\w+|eventfd\w*|EFD_\w+|splice|SPLICE_\w+|copy_file_range|getrandom|GRND_\w+
        |preadv|pwritev|RWF_\w+|setns|unshare|CLONE_\w+|timerfd_\w+|TFD_\w+|statx)
    |signal\.pidfd_send_signal|select\.EPOLLEXCLUSIVE|mmap\.MADV_FREE|fcntl\.F_(?:\w+_SEALS|SEAL_\w+)
    |socket\.(?:IP_BIND_ADDRESS_NO_PORT|IPPROTO_MPTCP|IPV6_DONTFRAG|IPV6_\w*PATHMTU|SO_INCOMING_CPU|TCP_NOTSENT_LOWAT)
"""
"""Names that Python omits if the headers of its build lack them, as those of conda and uv do."""
SCRIPT = "vrrp_script S {\nscript /bin/true\ninterval 0.1\n}\n"
TRACK = "track_script {\nS\n}"


def fail(*_: object, **__: object) -> NoReturn:
    raise RuntimeError("a bug")


def pid_of(snapshot: Snapshot, role: str) -> int:
    return {worker.role: worker.pid for worker in snapshot.workers}[role]


def test_source_uses_no_optional_name_of_the_standard_library() -> None:
    package = Path(relevo.__file__).parent
    pattern = re.compile(rf"\b(?:{OPTIONAL})\b", re.VERBOSE)
    used = {(path.name, name) for path in package.rglob("*.py") for name in pattern.findall(path.read_text(encoding="utf-8"))}
    assert used == {("run_command.py", "os.pidfd_open")}  # it tests whether asyncio can use the function


@pytest.mark.parametrize("kernel_has_pidfds", [True, False])
def test_workers_and_scripts_are_supervised_without_the_optional_functions(
    kernel_has_pidfds: bool, tmp_path: Path, served_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in dir(os):
        if re.fullmatch(OPTIONAL, f"os.{name}", re.VERBOSE):
            monkeypatch.delattr(os, name)
    if not kernel_has_pidfds:
        monkeypatch.setattr(libc, "pidfd_open", Mock(side_effect=OSError(errno.ENOSYS, "Function not implemented")))
    (port,) = free_ports(1)
    with RunningDaemon(tmp_path, f"web {{\nlisten 127.0.0.1 {port}\n}}\n" + SCRIPT + instance(served_port, TRACK)) as daemon:
        killed = pid_of(daemon.wait_for_state("MASTER"), "vrrp")
        os.kill(killed, signal.SIGKILL)
        daemon.wait_for(lambda snapshot: pid_of(snapshot, "vrrp") != killed and snapshot.vrrp.instances)
        urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=TIMEOUT_S).close()
        assert daemon.relevo("stop").status == 0
    assert "did not exit in time" not in daemon.log()


def test_splice_of_the_c_library_moves_data_and_raises_like_pythons() -> None:
    (sender, receiver), (read_end, write_end) = socket.socketpair(), os.pipe()
    with sender, receiver, open(read_end, "rb", buffering=0) as pipe, open(write_end, "wb"):
        receiver.setblocking(False)
        sender.send(b"data")
        assert (libc.splice(receiver.fileno(), write_end, 100, flags=libc.SPLICE_F_NONBLOCK), pipe.read(100)) == (4, b"data")
        with pytest.raises(BlockingIOError):
            libc.splice(receiver.fileno(), write_end, 100, flags=libc.SPLICE_F_NONBLOCK)


def test_daemon_that_cannot_supervise_the_vrrp_process_exits_with_a_failure(
    tmp_path: Path, served_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker_component, "wait_for_exit", fail)
    daemon = RunningDaemon(tmp_path, "child_wait_time 0\n" + instance(served_port))
    assert daemon.wait_for_exit() == 1
    assert "cannot supervise the VRRP process: stopping the daemon" in daemon.log()
    assert "RuntimeError: a bug" in daemon.log()


@pytest.mark.parametrize("place", ["task of the supervisor", "callback of the supervisor", "callback of a worker"])
def test_unhandled_exception_makes_the_node_critical(
    place: str, tmp_path: Path, served_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    if place == "task of the supervisor":
        monkeypatch.setattr(trackers, "run_with_last_line", fail)
    elif place == "callback of the supervisor":
        monkeypatch.setattr(trackers.TrackersComponent, "_expire", fail)
    else:
        monkeypatch.setattr(BalancerWorker, "_send_status", lambda _: asyncio.get_running_loop().call_soon(fail))
    daemon = RunningDaemon(tmp_path, SCRIPT + instance(served_port, TRACK) + service(served_port, FIRST))
    try:
        wait_until(lambda: "supervision has failed" in daemon.log(), 30, "the log line")
        health = health_of(daemon.request(schema.Status()))
    finally:
        os.kill(daemon.pid, signal.SIGTERM)
        daemon.wait_for_exit()
    assert health.level is Level.CRITICAL
    assert [problem.reason for problem in health.problems if problem.kind is Kind.SUPERVISION_FAILED] == ["RuntimeError: a bug"]
    assert f'File "{__file__}", line {fail.__code__.co_firstlineno + 1}, in fail' in daemon.log()
