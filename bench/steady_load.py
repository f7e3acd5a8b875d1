"""A light TCP load at a fixed rate, and servers for it that can fail. Both run in the asyncio event loop of the benchmark."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import socket
import struct
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Any

from relevo.model import Endpoint

Namespace = Callable[[], AbstractContextManager[Any]]
"""Returns a context in which new sockets belong to a network namespace."""

GREETING = b"hello\n"
TIMEOUT_S = 10.0
"""Time after which a client abandons a connection. It covers a proxy's connect timeout and its second attempt."""
SO_ATTACH_FILTER = 26
DROP_ALL = struct.pack("HBBI", 0x06, 0, 0, 0)
"""The classic BPF program ``ret #0``."""


class Server:
    """Sends a greeting on each connection and closes it."""

    def __init__(self, namespace: Namespace, endpoint: Endpoint, checker: str = "") -> None:
        """Connections from the address ``checker`` are health checks, whose times are recorded."""
        with namespace():
            self._listener = socket.create_server((endpoint.address, endpoint.port), backlog=1024)
        self._listener.setblocking(False)
        self._checker = checker
        self.checked_at: list[float] = []
        asyncio.get_running_loop().add_reader(self._listener, self._accept)

    def _accept(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while True:
                peer, (address, _) = self._listener.accept()
                if address == self._checker:
                    self.checked_at.append(time.monotonic())
                with peer, contextlib.suppress(ConnectionError):  # a health check may reset its connection
                    peer.send(GREETING)

    def silence(self) -> None:
        """Drop every SYN, as a host without power does."""
        program = ctypes.create_string_buffer(DROP_ALL)
        self._listener.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(program)))

    def close(self) -> None:
        """Stop listening. The kernel then responds to every SYN with a reset."""
        self._accept()  # closing would reset the queued connections, which no load balancer can prevent
        asyncio.get_running_loop().remove_reader(self._listener)
        self._listener.close()


@dataclass
class Outcomes:
    """The results of a client's connections."""

    served_s: list[float] = field(default_factory=list)
    """The time until the greeting, for each connection that received it."""
    unserved: int = 0

    @property
    def opened(self) -> int:
        return len(self.served_s) + self.unserved


@contextlib.asynccontextmanager
async def connecting(namespace: Namespace, to: Endpoint, rate: float) -> AsyncIterator[Outcomes]:
    """Open ``rate`` connections per second, regardless of how earlier ones end. Leaving the context waits for all of them."""
    loop, outcomes = asyncio.get_running_loop(), Outcomes()

    async def connect() -> None:
        with namespace():
            sock = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        started, received = loop.time(), b""
        with sock, contextlib.suppress(OSError):
            async with asyncio.timeout(TIMEOUT_S):
                sock.connect_ex((to.address, to.port))  # the first read reports a failure
                received = await loop.sock_recv(sock, len(GREETING))
        if received == GREETING:
            outcomes.served_s.append(loop.time() - started)
        else:
            outcomes.unserved += 1

    async def pace() -> None:
        due = loop.time()
        while True:
            connections.create_task(connect())
            due += 1 / rate
            await asyncio.sleep(due - loop.time())

    async with asyncio.TaskGroup() as connections:
        pacer = connections.create_task(pace())
        yield outcomes
        pacer.cancel()
