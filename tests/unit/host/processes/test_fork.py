"""A child that is forked without exec: what it keeps of its parent, and how it ends."""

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

from relevo.host.processes.fork import end, fork, fork_connected, how_it_ended
from tests.forked import errno_of


def ended(pid: int) -> str:
    return how_it_ended(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))


@pytest.mark.parametrize(
    ("body", "how"),
    [
        (lambda: None, "ended with status 0"),
        (lambda: 1 / 0, "ended with status 1"),
        (lambda: sys.exit(0), "ended with status 1"),
        (lambda: signal.raise_signal(signal.SIGKILL), "was ended by signal 9"),
        (lambda: [signal.raise_signal(number) for number in (1, 2, 10, 12, 15, 36, 63)], "ended with status 0"),
    ],
    ids=["done", "a fault", "exit", "killed", "the signals of the supervisor"],
)
def test_a_child_never_returns_into_the_code_of_its_parent(body: Callable[[], None], how: str) -> None:
    assert ended(fork(body, "child", [])) == how


def test_a_child_has_its_name_a_loop_of_its_own_and_only_the_descriptors_that_it_keeps() -> None:
    def tell(sock: socket.socket) -> None:
        asyncio.run(asyncio.sleep(0))
        present = [not errno_of(os.fstat, descriptor) for descriptor in descriptors]
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, [])
        sock.send(f"{Path('/proc/self/comm').read_text().strip()} {present} {blocked}".encode())
        time.sleep(60)

    async def parent() -> tuple[int, socket.socket]:
        return fork_connected(tell, "a-name-of-sixteen", keep=descriptors[1:2])

    descriptors = [os.open(os.devnull, os.O_RDONLY) for _ in range(3)]
    pid, sock = asyncio.run(parent())
    try:
        assert sock.recv(200) == b"a-name-of-sixte [False, True, False] set()"
    finally:
        end(pid, sock)
        for descriptor in descriptors:
            os.close(descriptor)
    assert (sock.fileno(), Path(f"/proc/{pid}").exists(), signal.pthread_sigmask(signal.SIG_BLOCK, [])) == (-1, False, set())
