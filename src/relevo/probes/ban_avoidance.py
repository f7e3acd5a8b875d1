"""Keeps health checks from getting this node banned by servers that count connections without a login, such as MySQL and SSH."""

from __future__ import annotations

import asyncio
import contextlib
import re
import select
import socket
from collections import Counter
from typing import Final

import msgspec

from relevo.model import Endpoint
from relevo.model.checks import NetworkCheck

# -- servers that need a half-open probe -------------------------------------------------------------------------------

EVERY: Final = 32
"""One of this many probes reads the greeting, in case a server was not ready for the first. MySQL bans after 100."""
GREETING_TIMEOUT_S: Final = 15.0
"""MySQL looks up the client's name before its greeting, which takes 10 s if the name server does not respond."""
MAX_SOCKETS: Final = 128
"""Maximum number of sockets that wait for a greeting; each uses a file descriptor."""
SKIPPED_CONNECTIONS: Final = 64
"""Half-open probes of a local service between two complete ones. MariaDB's accept queue of 80 must not have filled by then."""
HUNG_AFTER_S: Final = 1.0
"""A local service that is running sends its greeting within this time."""
MAX_REMEMBERED: Final = 1 << 17
"""Number of endpoints at which all are forgotten, because discovered servers come and go."""
_GREETING: Final = rb"(?s)SSH-\d|.[\x00\x01]\x00\x00(?:\x0a\d+\.|\xff.\x04)"
"""An SSH identification, or MySQL's packet number 0 with protocol version 10 or with an error such as "too many connections"."""


class BanningServers:
    """Recognises MySQL, MariaDB and SSH servers on any port by their greeting, so that TCP_CHECK does not get this node banned.

    These servers ban an address after repeated connections without a login, and with source NAT that blocks all clients. A
    half-open probe avoids the ban, but it never fills the accept queue of a hung application, so it is automatic only for these
    servers, and only with source NAT. The check of a ``vrrp_script`` may run ten times a second, so it spares every server that
    greets: such a server, for example one for mail, logs each connection.

    A script's check must still fail as soon as complete connections would have filled the queue. Its server is therefore
    identified again at intervals, and receives the skipped connections if it then sends no greeting.

    The greeting is read after the probe has its result and has sent its FIN. Neither the check nor the server sees a difference.
    """

    def __init__(self) -> None:
        self.endpoints: set[Endpoint] = set()
        self._probes: dict[Endpoint, int] = {}  # modulo ``EVERY``
        self._skipped: Counter[Endpoint] = Counter()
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

    def read_greeting(self, endpoint: Endpoint, sock: socket.socket, *, accepts_any: bool = False) -> None:
        """End the connection, and close ``sock`` when the server has sent something or has closed its side."""
        with contextlib.suppress(OSError):
            sock.shutdown(socket.SHUT_WR)
        self._loop.add_reader(sock.fileno(), self._receive, endpoint, sock, accepts_any)
        self._waiting[sock] = self._loop.call_later(GREETING_TIMEOUT_S, self._release, sock)

    def skips_connection(self, endpoint: Endpoint) -> bool:
        """Return whether the next probe of a local service is half-open. Otherwise it identifies the server."""
        if endpoint not in self.endpoints:
            return False
        if self._skipped[endpoint] == SKIPPED_CONNECTIONS:
            self.forget(endpoint)
            self._loop.call_later(HUNG_AFTER_S, self._connect_if_hung, endpoint)
            return False
        self._skipped[endpoint] += 1
        return True

    def _connect_if_hung(self, endpoint: Endpoint) -> None:
        """The handshake on the loopback interface ends within the system call. A closed connection stays in the accept queue."""
        if endpoint in self.endpoints:
            return
        family = socket.AF_INET6 if ":" in endpoint.address else socket.AF_INET
        for _ in range(SKIPPED_CONNECTIONS):
            with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock:
                sock.connect((endpoint.address, endpoint.port))

    def forget(self, endpoint: Endpoint) -> None:
        self.endpoints.discard(endpoint)
        self._probes.pop(endpoint, None)
        self._skipped.pop(endpoint, None)

    def close(self) -> None:
        for sock in list(self._waiting):
            self._release(sock)

    def _receive(self, endpoint: Endpoint, sock: socket.socket, accepts_any: bool) -> None:
        with contextlib.suppress(OSError):
            greeting = sock.recv(512, socket.MSG_DONTWAIT)
            if re.match(_GREETING, greeting) or (greeting and accepts_any):
                self.endpoints.add(endpoint)
        self._release(sock)

    def _release(self, sock: socket.socket) -> None:
        self._waiting.pop(sock).cancel()
        self._loop.remove_reader(sock.fileno())
        sock.close()


# -- servers that hang before their greeting ---------------------------------------------------------------------------

MAX_REUSES: Final = 256
"""Maximum number of probes on one connection. With a probe every 3 s, a ban needs a hang of 20 hours."""
UNUSED_S: Final = 60.0
"""Seconds by which the next probe may be overdue. After that, its check is assumed to have been removed."""


class _Hang(msgspec.Struct):
    timeouts: int
    cleanup: asyncio.TimerHandle
    sock: socket.socket | None = None


class PendingGreetings:
    """Keeps the connection of a probe that timed out before the server's greeting, so that the next probe waits on it again.

    The kernel of a hung MySQL server still accepts connections. When the server resumes, it counts each one that the client has
    closed towards ``max_connect_errors`` (100 by default), and then bans this node until an administrator intervenes.

    The connection is replaced after 1, 2, 4, 8 … timeouts, in case only that connection hangs.
    """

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
