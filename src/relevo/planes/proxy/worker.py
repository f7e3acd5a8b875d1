"""The proxy process: an engine, and the control socket on which it receives the balancer's requests.

It survives the balancer: if the balancer dies, connections stay open and the next balancer finds the table unchanged. The
supervisor creates the Unix socket, so that a restarted proxy process keeps the same address.
"""

from __future__ import annotations

import contextlib
import gc
import select
import socket
from typing import Final

from relevo.host import libc
from relevo.model import Endpoint
from relevo.model.service_table import ServerKey
from relevo.planes.capacity import ResourceUse
from relevo.planes.proxy.engine import Engine
from relevo.planes.proxy.ipc_messages import (
    Apply,
    AwaitFailures,
    DropConnections,
    ListConnections,
    Observe,
    ReadLog,
    Reply,
    Request,
    SetLocal,
    SetTimeouts,
    TraceFlow,
    Unserved,
    decode_request,
    pack,
)
from relevo.planes.proxy.udp_sessions import Address
from relevo.wire.ipc_framing import PROBE, Deframer

READ_SIZE: Final = 1 << 16
ICMP_ERRORS_PER_S: Final = 200
"""Rate limit for ICMP errors, like the kernel's. Further datagrams without a server are dropped silently."""


class ControlConnection:
    """One connection from a balancer: requests in, replies out, in order."""

    def __init__(self, engine: Engine, connection: socket.socket) -> None:
        self.engine = engine
        self.connection = connection
        self.received = Deframer()
        self.unsent = bytearray()  # a large table does not fit into the socket, and relays must not wait for the balancer
        connection.setblocking(False)
        engine.watch(connection.fileno(), select.EPOLLIN | select.EPOLLOUT | select.EPOLLRDHUP | select.EPOLLET, self.on_event)

    def on_event(self, mask: int) -> None:
        """Read requests, reply to the complete ones, and flush pending output."""
        try:
            if mask & select.EPOLLOUT and self.unsent:
                self._flush()
            while data := self.connection.recv(READ_SIZE):
                for body in self.received.feed(data):
                    request = decode_request(body)
                    if isinstance(request, AwaitFailures):
                        self.engine.failures.request(self._send_failures)
                    else:
                        self.unsent += pack(self._handle(request))
                        self._flush()
            self.close()  # the balancer has closed its end
        except BlockingIOError:
            return
        except (OSError, ValueError):  # ValueError: unknown request type
            self.close()

    def _send_failures(self, servers: list[ServerKey]) -> None:
        self.unsent += pack(Reply(failing=servers))
        with contextlib.suppress(OSError):  # the balancer has exited; later failures are reported to the next one
            self._flush()

    def _handle(self, request: Request) -> Reply:
        match request:
            case Apply(operations=operations, retained=retained):
                # By identity, because two operations may be equal.
                reasons = {id(refused.operation): refused.reason for refused in self.engine.apply(operations, retained)}
                identities = enumerate(map(id, operations))
                return Reply(refused={index: reasons[identity] for index, identity in identities if identity in reasons})
            case Observe():
                engine = self.engine
                services, descriptors, sessions = engine.observe(), 2 * engine.max_connections, engine.sessions
                usage: ResourceUse = {
                    "descriptors": (descriptors - engine.session_capacity() + sessions.count, descriptors),
                    "udp_sessions": (sessions.count, sessions.max_sessions),
                }
                return Reply(services=services, events=engine.exhaustion.take(), descriptors=descriptors, usage=usage)
            case ListConnections():
                return Reply(connections=self.engine.connections())
            case DropConnections(wanted=wanted):
                return Reply(dropped=self.engine.drop(wanted))
            case TraceFlow(flow=flow):
                return Reply(trace=self.engine.trace(flow))
            case ReadLog(enabled=enabled):
                self.engine.log.enabled = enabled
                return Reply(log=self.engine.log.take())
            case SetLocal(addresses=addresses, elsewhere=elsewhere):
                self.engine.set_local(addresses, elsewhere)
            case SetTimeouts(timeouts=timeouts):
                self.engine.set_timeouts(timeouts)
        return Reply()

    def _flush(self) -> None:
        try:
            sent = self.connection.send(self.unsent)
        except BlockingIOError:
            return
        del self.unsent[:sent]

    def close(self) -> None:
        self.engine.unwatch(self.connection.fileno())
        self.connection.close()


class IcmpErrorRequester:
    """Requests ICMP errors for unserved datagrams from the supervisor: this process must not have CAP_NET_RAW."""

    def __init__(self, engine: Engine, alive: socket.socket) -> None:
        self._engine = engine
        self._alive = alive
        self._second = 0
        self._sent = 0  # requests in that second

    def __call__(self, client: Address, virtual: Endpoint) -> None:
        if self._second != int(self._engine.now):
            self._second, self._sent = int(self._engine.now), 0
        if self._sent < ICMP_ERRORS_PER_S:
            self._sent += 1
            # Frames are never split: a Unix socket accepts such small writes whole or not at all.
            with contextlib.suppress(OSError):
                self._alive.send(pack(Unserved(Endpoint(*client), virtual)), socket.MSG_DONTWAIT)


def serve(commands: socket.socket, alive: socket.socket, *, logs: bool = False) -> None:
    """Run the proxy until the supervisor sends a message on ``alive`` or closes it. ``commands`` listens for balancers.

    ``logs`` enables the connection log at once.
    """
    engine = Engine()
    engine.log.enabled = logs
    engine.on_unserved = IcmpErrorRequester(engine, alive)
    commands.setblocking(False)

    def accept_balancer() -> None:
        try:
            connection, _ = commands.accept()
        except OSError:
            return  # the balancer has closed it, or no descriptor is left: it connects again
        ControlConnection(engine, connection)  # the engine keeps it alive through its handler

    def read_supervisor(mask: int) -> None:
        with contextlib.suppress(OSError):  # the supervisor has exited
            if alive.recv(len(PROBE)) == PROBE:
                alive.sendall(PROBE)
                return
        engine.stop()

    engine.watch(commands.fileno(), select.EPOLLIN, lambda mask: engine.defer(accept_balancer))
    engine.watch(alive.fileno(), select.EPOLLIN | select.EPOLLRDHUP, read_supervisor)
    libc.freeze_and_trim_memory()
    # Collect garbage rarely: closed relays leave no cycles, and a full collection over 10 000 connections would delay every
    # packet by tens of milliseconds.
    gc.set_threshold(200_000, 50, 1000)
    engine.run()
    if engine.log.enabled:  # the balancer has already exited, so the last records go directly to the supervisor
        engine.log.enabled = False
        with contextlib.suppress(OSError):
            alive.sendall(pack(engine.log.take()))
