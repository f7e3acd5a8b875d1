"""The lab's processes. Each is forked from this one, runs on a lab host, is identified by a key, and exits with the lab."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

from relevo.errors import LabError
from relevo.host import libc
from relevo.lab.backends import Backend
from relevo.lab.topology import Host

EXIT_TIMEOUT_S: Final = 40.0
"""Seconds that a process may take to exit before it is killed. This is ``TimeoutStopSec`` of the daemon's systemd unit."""


class Processes:
    """Starts and stops processes on the hosts of ``backend``. Each is a session leader, so its children can be killed with it."""

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self._processes: dict[str, int] = {}

    def run_in(self, host: Host, key: str, argv: list[str], log: Path, at_exit: int = signal.SIGKILL) -> None:
        """Start a program on a host, with its output appended to ``log``. It gets the signal ``at_exit`` if the lab dies."""

        def exec_program() -> NoReturn:
            libc.die_with_parent(at_exit)
            output = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
            os.dup2(output, 1)
            os.dup2(output, 2)
            os.execv(argv[0], argv)

        self._start(key, host, exec_program)

    def terminate(self, key: str, signal_number: int = signal.SIGTERM) -> None:
        """Signal a process and wait until it exits. SIGKILL goes to its group; any other escalates after ``EXIT_TIMEOUT_S``."""
        pid = self._processes.pop(key, None)
        if pid is None:
            return
        with contextlib.suppress(ProcessLookupError, ChildProcessError):  # it has already exited
            if signal_number != signal.SIGKILL:
                os.kill(pid, signal_number)
                if _exits_in_time(pid):
                    return
            _kill_session(pid)
            os.waitpid(pid, 0)

    def kill_all(self) -> None:
        """Kill every process with its children."""
        for pid in self._processes.values():
            _kill_session(pid)
        for pid in self._processes.values():
            with contextlib.suppress(ChildProcessError):
                os.waitpid(pid, 0)
        self._processes.clear()

    def pid(self, key: str) -> int | None:
        """Return the PID of a lab process, which is also its process group ID; ``None`` if it is not running."""
        return self._processes[key] if self.running(key) else None

    def all_running(self) -> set[str]:
        return set(filter(self.running, tuple(self._processes)))

    def running(self, key: str) -> bool:
        pid = self._processes.get(key)
        if pid is None:
            return False
        if os.waitpid(pid, os.WNOHANG) == (0, 0):
            return True
        del self._processes[key]
        return False

    def _start(self, key: str, host: Host, work: Callable[[], NoReturn]) -> None:
        if self.running(key):
            raise LabError(f"cannot start {key}: it is already running")
        parent = os.getpid()
        with self.backend.inside(host):
            pid = os.fork()
            if pid == 0:  # the child never leaves the context, so it stays in the namespace
                _run_child(key, parent, work)
        self._processes[key] = pid


def _exits_in_time(pid: int) -> bool:
    """Poll until a child exits or the time is up, as waitpid(2) has no timeout."""
    deadline = time.monotonic() + EXIT_TIMEOUT_S
    while os.waitpid(pid, os.WNOHANG) == (0, 0):
        if time.monotonic() > deadline:
            return False
        time.sleep(0.005)
    return True


def _kill_session(pid: int) -> None:
    """Kill a process group, and the process itself in case it has not called setsid(2) yet."""
    for kill in (os.killpg, os.kill):
        with contextlib.suppress(ProcessLookupError):
            kill(pid, signal.SIGKILL)


def _run_child(key: str, parent: int, work: Callable[[], NoReturn]) -> NoReturn:
    try:
        os.setsid()
        if os.getppid() == parent:  # otherwise the lab has already exited, and no parent-death signal would arrive
            work()
    except BaseException as error:
        os.write(2, f"{key}: {error}\n".encode())
    finally:
        os._exit(1)
