"""Keeps the connection of a probe that timed out before the server's greeting, so that the next probe waits on it again.

The kernel of a hung MySQL server still accepts connections. When the server resumes, it counts each one that the client has
closed towards ``max_connect_errors`` (100 by default), and then bans this node until an administrator intervenes.

The connection is replaced after 1, 2, 4, 8 … timeouts, in case only that connection hangs.
"""

from __future__ import annotations

import asyncio
import select
import socket
from typing import Final

import msgspec

from relevo.model.checks import NetworkCheck

MAX_REUSES: Final = 256
"""Maximum number of probes on one connection. With a probe every 3 s, a ban needs a hang of 20 hours."""
UNUSED_S: Final = 60.0
"""Seconds by which the next probe may be overdue. After that, its check is assumed to have been removed."""


class _Hang(msgspec.Struct):
    timeouts: int
    cleanup: asyncio.TimerHandle
    sock: socket.socket | None = None


class PendingGreetings:
    def __init__(self) -> None:
        self._hangs: dict[NetworkCheck, _Hang] = {}

    def keep(self, check: NetworkCheck, sock: socket.socket) -> None:
        """Count a timeout, and take ownership of its socket."""
        timeouts = self._hangs[check].timeouts + 1 if check in self._hangs else 1
        self.forget(check)
        interval_s = max(check.timing.delay_loop_s, check.timing.delay_before_retry_s) + check.connect_timeout_s
        cleanup = asyncio.get_running_loop().call_later(interval_s + UNUSED_S, self.forget, check)
        hang = self._hangs[check] = _Hang(timeouts, cleanup)
        if timeouts.bit_count() == 1 or timeouts % MAX_REUSES == 0:
            sock.close()
            return
        hang.sock = sock
        # Only TCP keepalive reveals that the server's host has been restarted.
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)

    def take(self, check: NetworkCheck) -> socket.socket | None:
        """Return the socket that was kept for a check, unless its connection has ended since."""
        hang = self._hangs.get(check)
        if hang is None or hang.sock is None:
            return None
        sock, hang.sock = hang.sock, None
        ended = select.poll()
        ended.register(sock, select.POLLRDHUP)
        if ended.poll(0):
            sock.close()
            return None
        return sock

    def forget(self, check: NetworkCheck) -> None:
        hang = self._hangs.pop(check, None)
        if hang is None:
            return
        hang.cleanup.cancel()
        if hang.sock is not None:
            hang.sock.close()

    def close(self) -> None:
        for check in list(self._hangs):
            self.forget(check)
