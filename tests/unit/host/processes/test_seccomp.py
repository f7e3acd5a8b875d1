"""The seccomp filter: allowed calls work, and all others fail with EPERM instead of killing the process."""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import socket
import termios
import threading

import pytest

from relevo.daemon.sandbox import BASE_CALLS, IO_CALLS
from relevo.host import libc
from relevo.host.processes import seccomp
from tests.forked import errno_of, in_child

pytestmark = pytest.mark.skipif(not seccomp.available(), reason="libseccomp is not installed")


@pytest.mark.parametrize("threads", [False, True])
def test_only_listed_calls_are_allowed(threads: bool) -> None:
    def thread() -> bool:
        try:
            threading.Thread(target=int).start()
        except RuntimeError:
            return False
        return True

    def filtered() -> tuple[dict[str, int | None], bool]:
        calls = [*BASE_CALLS, *IO_CALLS, "getcwd", "a call of another architecture"]
        kept = seccomp.prepare(calls, [socket.AF_UNIX], [termios.FIONREAD], threads=threads)
        assert kept is not None
        libc.no_new_privileges()
        kept.load()
        ours, _ = socket.socketpair()
        return {
            "a call": errno_of(os.getcwd),
            "a family": errno_of(socket.socket, socket.AF_UNIX),
            "a request": errno_of(fcntl.ioctl, ours, termios.FIONREAD, bytes(4)),
            "a signal to itself": errno_of(signal.raise_signal, signal.SIGWINCH),
            "another call": errno_of(os.chdir, "/"),
            "another family": errno_of(socket.socket, socket.AF_INET),
            "another request": errno_of(fcntl.ioctl, ours, termios.FIONBIO, bytes(4)),
            "another process": errno_of(lambda: os.fork() or os._exit(0)),
        }, thread()

    errors, has_thread = in_child(filtered)
    assert (errors, has_thread) == ({name: errno.EPERM if name.startswith("another") else 0 for name in errors}, threads)
