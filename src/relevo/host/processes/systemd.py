"""The service manager's notification socket (sd_notify(3)), when there is one."""

from __future__ import annotations

import asyncio
import os
import socket


def notify(state: str) -> None:
    """Send ``state`` to systemd, such as ``READY=1``; without systemd nothing happens."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not path:
        return
    address = "\0" + path[1:] if path.startswith("@") else path  # "@" stands for an abstract socket (unix(7))
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sock:
            sock.sendto(state.encode(), address)
    except OSError:
        pass  # supervision is optional: its absence must not stop the daemon


def feed_watchdog() -> None:
    """If the unit has ``WatchdogSec``, notify systemd from the running event loop, now and three times per timeout."""
    timeout_us = os.environ.get("WATCHDOG_USEC", "")
    if timeout_us.isdecimal() and int(timeout_us) and os.environ.get("WATCHDOG_PID") in (None, str(os.getpid())):
        notify("WATCHDOG=1")
        asyncio.get_running_loop().call_later(int(timeout_us) / 3e6, feed_watchdog)
