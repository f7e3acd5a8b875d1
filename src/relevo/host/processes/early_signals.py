"""Signals that come while the daemon starts: a controller reloads it at once, or a probe asks for its state.

Their default action ends a process, and the daemon's imports take seconds on a host that boots. So this module comes before
them, and imports next to nothing.
"""

import os
import signal

REQUESTS = (
    signal.SIGHUP,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGRTMIN + 2,  # keepalived's, as the next one: write a snapshot in JSON
    signal.SIGRTMAX - 1,  # clear the statistics
)
"""The signals that ask something of a daemon that goes on."""

_arrived: set[int] = set()


def remember() -> None:
    """Keep requests until ``repeat``. A stop ends the process at once: it has begun nothing that others rely on."""
    for number in REQUESTS:  # not blocked or ignored: a startup_script would inherit that
        signal.signal(number, lambda arrived, _: _arrived.add(arrived))
    if os.getpid() == 1:  # the kernel discards what process 1 has no handler for (pid_namespaces(7))
        signal.signal(signal.SIGTERM, lambda arrived, _: os._exit(128 + arrived))


def repeat() -> None:
    """Send this process the requests that have come, each once. It must have its own handlers by now."""
    while _arrived:
        signal.raise_signal(_arrived.pop())
