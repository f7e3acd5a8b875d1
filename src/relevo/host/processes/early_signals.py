"""Defers signals that arrive during startup, such as an immediate reload by a controller or a probe's state dump request.

Their default action terminates the process, and the daemon's imports take seconds on a booting host. This module is therefore
loaded first, and imports almost nothing.
"""

import os
import signal

CONTROL_SIGNALS = (
    signal.SIGHUP,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGRTMIN + 2,  # as in keepalived, like the next one: write a JSON snapshot
    signal.SIGRTMAX - 1,  # clear the statistics
)
"""The signals that request an action from the daemon without stopping it."""

_pending: set[int] = set()


def defer() -> None:
    """Queue these signals until ``replay``. A stop signal exits immediately, because nothing needs cleaning up yet."""
    for number in CONTROL_SIGNALS:  # not blocked or ignored: a startup_script would inherit that
        signal.signal(number, lambda arrived, _: _pending.add(arrived))
    if os.getpid() == 1:  # the kernel discards signals for which PID 1 has no handler (pid_namespaces(7))
        signal.signal(signal.SIGTERM, lambda arrived, _: os._exit(128 + arrived))


def replay() -> None:
    """Raise each deferred signal once. The daemon's own handlers must be installed by now."""
    while _pending:
        signal.raise_signal(_pending.pop())
