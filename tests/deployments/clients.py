"""Clients that open new connections, and sessions that stay open."""

from __future__ import annotations

import contextlib
import errno
import itertools
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Final

from tests.deployments.machine import Machine
from tests.deployments.protocols import TIMEOUT_S, Connection, RequestRejected

NEW_PORTS: Final = itertools.cycle(range(10000, 30000))
"""The kernel would choose random source ports, and so reuse one now and then."""
PORTS_ON_NODES: Final = itertools.cycle(range(61000, 65536))
"""With connection sync, FULLNAT avoids these like the ephemeral ports. The health checks would compete for the latter."""
REQUEST_INTERVAL_S: Final = 0.5
RECEIVE_BUFFER: Final = 8192
"""A small window stops a download soon after its ACKs are lost. With DR, only the ACKs pass through the node."""


@dataclass
class Client:
    """A group of clients of one service."""

    name: str
    machine: Machine
    protocol: type[Connection]
    service: tuple[str, int]
    addresses: Iterator[str] = field(default_factory=lambda: itertools.repeat(""))
    ports: Iterator[int] = NEW_PORTS
    is_majority: bool = False
    """Whether these are most of the service's clients, so that the status must report their failure."""

    @property
    def service_name(self) -> str:
        transport = "TCP" if self.protocol.socket_type == socket.SOCK_STREAM else "UDP"
        return f"{transport} {self.service[0]}:{self.service[1]}"

    def send_syn(self) -> socket.socket | None:
        """Begin a connection without waiting for it. Return ``None`` if an earlier connection still has the source port."""
        family = socket.AF_INET6 if ":" in self.service[0] else socket.AF_INET
        sock = self.machine.host.socket(family, self.protocol.socket_type)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER)
        sock.setblocking(False)
        try:
            sock.bind((next(self.addresses), next(self.ports)))
        except OSError as error:
            sock.close()
            if error.errno == errno.EADDRINUSE:
                return None
            raise
        sock.connect_ex(self.service)  # the first request fails if this has failed
        sock.settimeout(TIMEOUT_S)
        return sock


class Activity(Enum):
    REQUESTS = auto()
    """The client sends requests all the time."""
    IDLE = auto()
    """The client sends one request after each step."""
    DOWNLOADS = auto()
    """The server sends all the time."""
    READS = auto()
    """The server sends one message after each step."""


@dataclass(frozen=True)
class SessionKind:
    name: str
    activity: Activity
    prepare: Callable[[Any], None] = lambda connection: connection.request()


class Session:
    """An established connection. Like most applications, it has neither a timeout nor TCP keepalive."""

    def __init__(self, kind: SessionKind, connection: Connection) -> None:
        kind.prepare(connection)
        connection.sock.settimeout(None)
        self.kind = kind
        self.connection = connection
        self.has_responded = False
        self.has_ended = False
        self._request_due = threading.Event()
        threading.Thread(target=self._run, daemon=True).start()

    def test(self) -> None:
        """Forget earlier responses, and let a client that sends requests send one now."""
        self.has_responded = False
        self._request_due.set()

    def close(self) -> None:
        sock = self.connection.sock
        with sock, contextlib.suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            sock.shutdown(socket.SHUT_RDWR)
        self._request_due.set()

    def _run(self) -> None:
        with contextlib.suppress(Exception):
            while True:
                self._exchange()
                self.has_responded = True
        self.has_ended = True

    def _exchange(self) -> None:
        if self.kind.activity in (Activity.DOWNLOADS, Activity.READS):
            self.connection.receive()
            return
        self._request_due.wait(REQUEST_INTERVAL_S if self.kind.activity is Activity.REQUESTS else None)
        self._request_due.clear()
        with contextlib.suppress(RequestRejected):
            self.connection.request()
