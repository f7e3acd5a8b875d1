"""Recognises MySQL, MariaDB and SSH servers on any port by their greeting, so that TCP_CHECK does not get this node banned.

These servers ban an address after repeated connections without a login, and with source NAT that blocks all clients. A half-open
probe avoids the ban, but it never fills the accept queue of a hung application, so it is automatic only for these servers,
and only with source NAT.

The greeting is read after the probe has its result and has sent its FIN. Neither the check nor the server sees a difference.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import socket
from typing import Final

from relevo.model import Endpoint

EVERY: Final = 32
"""One of this many probes reads the greeting, in case a server was not ready for the first. MySQL bans after 100."""
GREETING_TIMEOUT_S: Final = 15.0
"""MySQL looks up the client's name before its greeting, which takes 10 s if the name server does not respond."""
MAX_SOCKETS: Final = 128
"""Maximum number of sockets that wait for a greeting; each uses a file descriptor."""
MAX_REMEMBERED: Final = 1 << 17
"""Number of endpoints at which all are forgotten, because discovered servers come and go."""
_GREETING: Final = rb"(?s)SSH-\d|.[\x00\x01]\x00\x00(?:\x0a\d+\.|\xff.\x04)"
"""An SSH identification, or MySQL's packet number 0 with protocol version 10 or with an error such as "too many connections"."""


class BanningServers:
    def __init__(self) -> None:
        self.endpoints: set[Endpoint] = set()
        self._probes: dict[Endpoint, int] = {}  # modulo ``EVERY``
        self._waiting: dict[socket.socket, asyncio.TimerHandle] = {}
        self._loop = asyncio.get_running_loop()

    def is_due(self, endpoint: Endpoint) -> bool:
        """Count a completed connection; return whether its greeting is to be read."""
        if len(self._probes) >= MAX_REMEMBERED:
            self._probes.clear()
            self.endpoints.clear()
        number = self._probes.get(endpoint, 0)
        if not number and len(self._waiting) >= MAX_SOCKETS:
            return False
        self._probes[endpoint] = (number + 1) % EVERY
        return not number

    def read_greeting(self, endpoint: Endpoint, sock: socket.socket) -> None:
        """End the connection, and close ``sock`` when the server has sent something or has closed its side."""
        with contextlib.suppress(OSError):
            sock.shutdown(socket.SHUT_WR)
        self._loop.add_reader(sock.fileno(), self._receive, endpoint, sock)
        self._waiting[sock] = self._loop.call_later(GREETING_TIMEOUT_S, self._release, sock)

    def forget(self, endpoint: Endpoint) -> None:
        self.endpoints.discard(endpoint)
        self._probes.pop(endpoint, None)

    def close(self) -> None:
        for sock in list(self._waiting):
            self._release(sock)

    def _receive(self, endpoint: Endpoint, sock: socket.socket) -> None:
        with contextlib.suppress(OSError):
            if re.match(_GREETING, sock.recv(512, socket.MSG_DONTWAIT)):
                self.endpoints.add(endpoint)
        self._release(sock)

    def _release(self, sock: socket.socket) -> None:
        self._waiting.pop(sock).cancel()
        self._loop.remove_reader(sock.fileno())
        sock.close()
