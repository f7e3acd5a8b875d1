"""Children forked without exec: inherited state and exit status."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from relevo.host.processes.fork import describe_exit, fork, fork_connected, kill_and_reap
from tests.forked import errno_of


def wait_and_describe(pid: int) -> str:
    return describe_exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))


@pytest.mark.parametrize(
    ("body", "how"),
    [
        (lambda: None, "exited with status 0"),
        (lambda: 1 / 0, "exited with status 1"),
        (lambda: sys.exit(0), "exited with status 1"),
        (lambda: signal.raise_signal(signal.SIGKILL), "was killed by signal 9"),
        (lambda: [signal.raise_signal(number) for number in (1, 2, 10, 12, 15, 36, 63)], "exited with status 0"),
    ],
    ids=["return", "exception", "exit", "killed", "ignored signals"],
)
def test_child_never_returns_into_parent_code(body: Callable[[], None], how: str) -> None:
    assert wait_and_describe(fork(body, "child", [])) == how


def test_child_has_own_name_and_loop_and_only_kept_descriptors() -> None:
    def report(sock: socket.socket) -> None:
        asyncio.run(asyncio.sleep(0))
        present = [not errno_of(os.fstat, descriptor) for descriptor in descriptors]
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, [])
        sock.send(f"{Path('/proc/self/comm').read_text().strip()} {present} {blocked}".encode())
        time.sleep(60)

    async def parent() -> tuple[int, socket.socket]:
        return fork_connected(report, "a-name-of-sixteen", keep=descriptors[1:2])

    descriptors = [os.open(os.devnull, os.O_RDONLY) for _ in range(3)]
    pid, sock = asyncio.run(parent())
    try:
        assert sock.recv(200) == b"a-name-of-sixte [False, True, False] set()"
    finally:
        kill_and_reap(pid, sock)
        for descriptor in descriptors:
            os.close(descriptor)
    assert (sock.fileno(), Path(f"/proc/{pid}").exists(), signal.pthread_sigmask(signal.SIG_BLOCK, [])) == (-1, False, set())
