"""The daemon as PID 1 of a container."""

from __future__ import annotations

import os
import signal
import time

import pytest

from relevo.host import libc
from relevo.host.processes import pid1
from tests.forked import errno_of, in_child


@pytest.mark.namespaces
@pytest.mark.usefixtures("namespaces")
@pytest.mark.parametrize(("signalled", "status"), [(False, 7), (True, 128 + signal.SIGTERM)])
def test_pid_1_reaps_orphans_forwards_signals_and_exits_with_the_daemon(signalled: bool, status: int) -> None:
    def container() -> None:
        pid1.fork_if_pid1("relevo")
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(5)
        orphan = in_child(lambda: os.fork() or os._exit(0))
        while not errno_of(os.kill, orphan, 0):  # kill(2) also succeeds for a zombie
            time.sleep(0.001)
        if signalled:
            os.kill(1, signal.SIGTERM)
            signal.pause()
        os._exit(7)

    def run() -> int:
        libc.unshare(0x20000000)  # CLONE_NEWPID
        pid = os.fork()
        if not pid:
            try:
                container()
            finally:
                os._exit(1)
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])

    assert in_child(run) == status
