"""What process 1 of a container has to do: it gets every orphan, and waits for its end. The daemon runs in a child."""

from __future__ import annotations

import os
import signal
from typing import Final, NoReturn

from relevo.host import libc

SI_KERNEL: Final = 0x80
"""``si_code`` of a signal that a terminal sends to its whole foreground group (sigaction(2))."""


def guard(name: str) -> None:
    """Return in a child, where this is process 1. The parent passes signals on, waits for orphans, and ends as the child does.

    ``name`` is what a list of processes shows for it.
    """
    if os.getpid() != 1:
        return
    # Blocked, because process 1 takes its signals by sigwaitinfo(2) alone, and one that comes before must not get lost.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    child = os.fork()
    if child:
        libc.set_process_name(name)
        _wait_for(child)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _wait_for(child: int) -> NoReturn:
    while True:
        arrived = signal.sigwaitinfo(signal.valid_signals())
        if arrived.si_signo != signal.SIGCHLD:
            if arrived.si_code != SI_KERNEL:  # else the child has got it from the terminal, too
                os.kill(child, arrived.si_signo)
            continue
        while True:  # one signal may stand for several ends (signal(7), "Queueing and delivery semantics for standard signals")
            pid, status = os.waitpid(-1, os.WNOHANG)
            if pid == child:
                code = os.waitstatus_to_exitcode(status)
                os._exit(code if code >= 0 else 128 - code)  # 128 and the signal's number, as shells have it
            if not pid:
                break
