"""The process of the proxy plane: an engine, and the socket on which it takes the balancer's requests.

It outlives the balancer: when the balancer dies, connections go on and the next balancer finds the table as it was. It listens
on a Unix socket that the supervisor made, so that a restarted process keeps the same address.
"""

from __future__ import annotations

import contextlib
import gc
import select
import socket
from collections.abc import Callable
from ctypes import CDLL

from relevo.host import libc
from relevo.model import Endpoint
from relevo.planes.proxy.engine import Engine
from relevo.planes.proxy.messages import (
    Apply,
    DropConnections,
    ListConnections,
    Observe,
    Reply,
    SetLocal,
    SetTimeouts,
    TraceFlow,
    Unserved,
    decode_request,
    pack,
)
from relevo.planes.proxy.sessions import Address
from relevo.wire.framing import Deframer

READ_SIZE = 1 << 16
REFUSALS_PER_S = 200
"""Further datagrams without a server are dropped in silence, as the kernel limits its own refusals."""


class Commander:
    """One connection from a balancer: requests in, replies out, in order."""

    def __init__(self, engine: Engine, connection: socket.socket) -> None:
        self.engine = engine
        self.connection = connection
        self.received = Deframer()
        self.unsent = bytearray()
        connection.setblocking(False)
        engine.watch(connection.fileno(), select.EPOLLIN | select.EPOLLOUT | select.EPOLLRDHUP | select.EPOLLET, self.on_event)

    def on_event(self, mask: int) -> None:
        """Read requests, reply to complete ones, send what is unsent."""
        # A table of thousands of services does not fit into the socket. Relays go on while the balancer reads it.
        try:
            if mask & select.EPOLLOUT and self.unsent:
                self._send(b"")
            while data := self.connection.recv(READ_SIZE):
                for body in self.received.feed(data):
                    self._send(pack(self._handle(body)))
            self.close()
        except BlockingIOError:
            return
        except (OSError, ValueError):  # ValueError: no request that this release knows
            self.close()

    def _handle(self, body: bytes) -> Reply:
        match decode_request(body):
            case Apply(operations=operations, spared=spared):
                refused = {id(each.operation): each.reason for each in self.engine.apply(operations, spared)}
                return Reply(refused={at: refused[id(each)] for at, each in enumerate(operations) if id(each) in refused})
            case Observe():
                return Reply(services=self.engine.observe(), events=self.engine.shortages.take())
            case ListConnections():
                return Reply(connections=self.engine.connections())
            case DropConnections(wanted=wanted):
                return Reply(dropped=self.engine.drop(wanted))
            case TraceFlow(flow=flow):
                return Reply(trace=self.engine.trace(flow))
            case SetLocal(addresses=addresses, elsewhere=elsewhere):
                self.engine.set_local(addresses, elsewhere)
            case SetTimeouts(timeouts=timeouts):
                self.engine.set_timeouts(timeouts)
        return Reply()

    def _send(self, data: bytes) -> None:
        self.unsent += data
        try:
            sent = self.connection.send(self.unsent)
        except BlockingIOError:
            return
        del self.unsent[:sent]

    def close(self) -> None:
        """Close the connection; the engine is not affected."""
        self.engine.unwatch(self.connection.fileno())
        self.connection.close()


class Refuser:
    """Has the supervisor refuse datagrams, by the channel ``alive``: ICMP needs a right that this process must not have."""

    def __init__(self, engine: Engine, alive: socket.socket) -> None:
        self._engine = engine
        self._alive = alive
        self._second = self._sent = 0

    def __call__(self, client: Address, virtual: Endpoint) -> None:
        if self._second != int(self._engine.now):
            self._second, self._sent = int(self._engine.now), 0
        if self._sent < REFUSALS_PER_S:
            self._sent += 1
            with contextlib.suppress(OSError):  # a Unix socket takes so few bytes as a whole, or not at all
                self._alive.send(pack(Unserved(Endpoint(*client), virtual)), socket.MSG_DONTWAIT)


def serve(
    commands: socket.socket, alive: socket.socket, ready: Callable[[], None] = lambda: None, library: CDLL | None = None
) -> None:
    """Run the plane until the supervisor's end of ``alive`` closes. ``commands`` listens for balancers.

    ``library`` is the compiled relay; without it, Python moves the bytes.
    """
    engine = Engine(library=library)
    engine.unserved = Refuser(engine, alive)
    commands.setblocking(False)

    def accept(mask: int) -> None:
        engine.later(accept_pending)

    def accept_pending() -> None:
        try:
            connection, _ = commands.accept()
        except OSError:
            return  # the balancer has closed it, or no descriptor is left: it connects again
        Commander(engine, connection)

    engine.watch(commands.fileno(), select.EPOLLIN, accept)
    engine.watch(alive.fileno(), select.EPOLLIN | select.EPOLLRDHUP, lambda mask: engine.stop())
    libc.settle_memory()
    # Closing breaks the cycle of a relay and its flows, so that collections find next to nothing, and a full one
    # over 10 000 connections would delay every packet by tens of milliseconds.
    gc.set_threshold(200_000, 50, 1000)
    ready()
    engine.run()
