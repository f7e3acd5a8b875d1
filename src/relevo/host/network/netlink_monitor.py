"""Runs a callback when the kernel announces a change in the multicast groups of a netlink protocol.

The messages are not decoded. The first one starts a short debounce delay, after which all are discarded and the callback runs
once, so a burst of changes costs one call.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Final

from relevo.host.network.netlink import drain

DEBOUNCE_S: Final = 0.02
"""Seconds between the first message of a burst and the callback."""


class NetlinkMonitor:
    """A subscription to ``groups``, a bit mask. ``changed`` runs in the event loop in which ``subscribe`` was last called."""

    def __init__(self, protocol: int, groups: int, changed: Callable[[], None]) -> None:
        self._protocol, self._groups, self._changed = protocol, groups, changed
        self._loop: asyncio.AbstractEventLoop | None = None
        self._socket: socket.socket | None = None

    def subscribe(self) -> None:
        """Subscribe in the running loop, if the kernel supports the protocol. The first call also runs the callback."""
        loop = asyncio.get_running_loop()
        if self._loop is loop:
            return
        self.close()
        kind = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        try:
            self._socket = socket.socket(socket.AF_NETLINK, kind, self._protocol)
            self._socket.bind((0, self._groups))
        except OSError:
            return
        self._loop = loop
        loop.add_reader(self._socket, self._start_debounce)
        self._changed()

    def _start_debounce(self) -> None:
        if self._loop is not None and self._socket is not None:
            self._loop.remove_reader(self._socket)  # the unread messages would call this again during the delay
            self._loop.call_later(DEBOUNCE_S, self._finish_debounce)

    def _finish_debounce(self) -> None:
        if self._loop is None or self._socket is None:
            return
        drain(self._socket)
        self._loop.add_reader(self._socket, self._start_debounce)
        self._changed()  # last, so that any later change starts a new delay and is not missed

    def close(self) -> None:
        """Unsubscribe; ``subscribe`` can subscribe again."""
        if self._socket is not None:
            if self._loop is not None and not self._loop.is_closed():
                self._loop.remove_reader(self._socket)
            self._socket.close()
        self._loop = self._socket = None
