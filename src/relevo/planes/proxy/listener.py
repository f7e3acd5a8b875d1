"""The listening socket of a TCP service, and the binding of service addresses."""

from __future__ import annotations

import errno
import select
import socket
from collections.abc import Iterable
from typing import Final, Protocol

from relevo.model import Endpoint, ServiceKey
from relevo.model import Protocol as Transport
from relevo.planes.interface import RejectReason
from relevo.planes.proxy import detect_keepalive_probes
from relevo.planes.proxy.accept_clients import ClientQueue
from relevo.planes.proxy.event_loop import Loop
from relevo.planes.proxy.relay import Owner, Relay
from relevo.planes.proxy.resource_exhaustion import ExhaustionLog, reason_for_errno
from relevo.planes.user_space_table import Service

MAX_ACCEPTS: Final = 64
"""Maximum connections accepted from one listener before the others are served."""
BACKLOG: Final = 4096
"""Length of the accept queue; net.core.somaxconn caps it."""
FULL_PAUSE_S: Final = 0.01
"""A full proxy leaves new connections in the accept queue and tries again after this long."""
MAX_QUEUED_S: Final = 1.0
"""Once the proxy has been full for this long, new clients are rejected instead of left in the queue."""
_IP_FREEBIND: Final = 15  # the socket module has no names for these two
_IPV6_FREEBIND: Final = 78
_TRANSIENT: Final = (errno.EAGAIN, errno.ECONNABORTED, errno.EPROTO, errno.EINTR)
"""Transient errors of accept(2). Others, such as descriptor exhaustion, persist for a while."""
REBIND_S: Final = 1.0
"""Interval at which a listener that could not bind tries again."""


class Acceptor(Owner, Protocol):
    """The engine methods that a listener uses."""

    exhaustion: ExhaustionLog

    def free_connections(self) -> int:
        """Return how many further connections can be accepted now."""

    def pause(self, listener: TcpListener, pause_s: float) -> None:
        """Stop watching the listener for a while."""

    def refuse(self, relay: Relay, service: Service) -> None:
        """Reset a client that gets no server."""

    def reject(self, service: Service, reason: RejectReason, endpoint: Endpoint) -> None:
        """Count a client that gets no server."""

    def accepted(self, service: Service, relays: Iterable[Relay]) -> None:
        """Take ownership of new connections."""


class TcpListener:
    """The listening socket of a TCP service, open only while the service has a server: otherwise the kernel refuses clients."""

    def __init__(self, loop: Loop, acceptor: Acceptor, service: Service) -> None:
        self.loop = loop
        self.acceptor = acceptor
        self.service = service
        self.socket: socket.socket | None = None
        self._queue: ClientQueue  # valid while ``socket`` is open
        self._full_since: float | None = None

    def open(self) -> None:
        """Listen; ``OSError`` when the address cannot be bound."""
        self.socket = bound_socket(self.service.entry.key)
        self.socket.listen(BACKLOG)
        self._queue = ClientQueue(self.socket, self.acceptor)
        # Level-triggered, unlike relays: clients that are left in the queue raise the event again.
        self.loop.watch(self.socket.fileno(), select.EPOLLIN, self.on_event)

    def close(self) -> None:
        """Stop listening. Connections stay."""
        if self.socket is not None:
            self.loop.unwatch(self.socket.fileno())
            self.socket.close()
            self.socket = None

    def on_event(self, mask: int) -> None:
        self.loop.defer(self.accept)

    def accept(self) -> None:
        if self.socket is None:
            return  # closed after the event, in the same batch
        capacity = self.acceptor.free_connections()
        if capacity > 0:
            self._full_since = None
        else:
            self._full_since = self._full_since or self.loop.now
            if self.loop.now - self._full_since < MAX_QUEUED_S:
                self._pause(RejectReason.TOO_MANY_CONNECTIONS, FULL_PAUSE_S)
                return
        try:
            relays = self._queue.accept(capacity if 0 < capacity < MAX_ACCEPTS else MAX_ACCEPTS)
        except OSError as error:
            if error.errno not in _TRANSIENT:
                self.service.refused[reason_for_errno(error.errno)] += 1
                self._pause(reason_for_errno(error.errno), REBIND_S)
            return
        if capacity > 0:
            self.acceptor.accepted(self.service, relays)
            return
        for relay in relays:
            self.acceptor.reject(self.service, RejectReason.TOO_MANY_CONNECTIONS, self.service.entry.key.endpoint)
            self.acceptor.refuse(relay, self.service)

    def _pause(self, reason: RejectReason, pause_s: float) -> None:
        """Record the resource exhaustion, and leave the clients in the accept queue for a while."""
        self.acceptor.exhaustion.record(reason, self.service.entry.key.endpoint, refused=False)
        self.acceptor.pause(self, pause_s)


def bound_socket(key: ServiceKey) -> socket.socket:
    """Return a non-blocking socket bound to a service's address, which need not be on this host yet (IP_FREEBIND)."""
    family = socket.AF_INET6 if ":" in key.endpoint.address else socket.AF_INET
    kind = socket.SOCK_STREAM if key.protocol is Transport.TCP else socket.SOCK_DGRAM
    sock = socket.socket(family, kind | socket.SOCK_NONBLOCK)
    try:
        if kind == socket.SOCK_STREAM:
            # Connections of a previous process stay in TIME_WAIT for a minute, and would block the bind.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_OOBINLINE, 1)  # otherwise the next urgent byte can replace an unread one
            detect_keepalive_probes.enable(sock)  # a client may have ended its connection while another node had the VIP
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)  # [::]:80 and 0.0.0.0:80 are two services
            sock.setsockopt(socket.IPPROTO_IPV6, _IPV6_FREEBIND, 1)
        else:
            sock.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        sock.bind((key.endpoint.address, key.endpoint.port))
    except OSError:
        sock.close()
        raise
    return sock
