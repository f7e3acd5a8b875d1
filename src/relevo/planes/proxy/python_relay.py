"""One TCP connection through the proxy: two flows, each from a source socket to a sink socket::

    client ──up──▶ server
    client ◀─down─ server

Small messages are read and written; a flow that keeps filling its buffer switches to ``splice`` through a pipe, so that the
bytes never enter this process. The end of one direction is passed on as a half-close, and the other stays open.

Sockets are watched edge-triggered and registered once: a flow therefore moves data until the kernel returns EAGAIN, and an
event is only a hint to try. ``relay.c`` is used instead if it can be loaded, and saves a packet. Keep the two in step.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
from collections.abc import Callable, Iterable, Sequence
from select import EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLPRI, EPOLLRDHUP
from typing import Final, Protocol

from relevo.host import libc
from relevo.planes.proxy import relay_interface
from relevo.planes.proxy.event_loop import RELAY_EVENTS
from relevo.planes.proxy.splice_pipes import Pipe, PipePool
from relevo.planes.user_space_server import Server, address_number
from relevo.planes.user_space_table import Assignment

CHUNK: Final = 32_768
"""Read size. Requests and small responses fit; two full chunks in a row indicate bulk transfer."""
FULL_READS_BEFORE_SPLICE: Final = 2
SPLICE_SIZE: Final = 1 << 20
"""Bytes requested per ``splice``, limited by the pipe size (1 MiB, the unprivileged maximum)."""
ROUNDS: Final = 16
"""Chunks that one flow copies before other connections are served."""
ENDED: Final = EPOLLPRI | EPOLLRDHUP | EPOLLHUP | EPOLLERR
"""Events after which a short read does not mean an empty socket: an end, an error or an urgent byte may follow."""
READABLE: Final = EPOLLIN | ENDED
_SPLICE_FLAGS: Final = libc.SPLICE_F_MOVE | libc.SPLICE_F_NONBLOCK
_RESET: Final = struct.pack("ii", 1, 0)  # SO_LINGER on, 0 s: close sends RST
_IP_LOCAL_PORT_RANGE: Final = 51
_ALL_PORTS: Final = struct.pack("I", 65_535 << 16)
"""The kernel finds a free port faster for a socket with its own port range. It clamps this range to the host's."""

_read, _write = os.read, os.write  # saves one lookup per chunk
_splice: Callable[..., int] = getattr(os, "splice", libc.splice)  # Python's own is faster, but optional


class Owner(relay_interface.Owner, Protocol):
    """The engine members that these relays use in addition to ``relay_interface.Owner``: the event loop and the pipes."""

    pipes: PipePool

    def watch(self, descriptor: int, mask: int, handler: Callable[[int], None]) -> None:
        """Call ``handler`` with the mask of each event."""

    def closing(self, *descriptors: int) -> None:
        """Remove the handlers of descriptors that are about to be closed."""

    def defer(self, task: Callable[[], None]) -> None:
        """Run ``task`` when the current batch of events is done."""


class Flow:
    """One direction of a relay, between two descriptors."""

    __slots__ = ("eof", "full_reads", "pending", "pipe", "piped", "relay", "shut", "sink", "source", "transferred", "writes")

    relay: Relay

    def __init__(self, source: int, sink: int) -> None:
        self.source = source
        self.sink = sink
        self.pending = b""  # read, but not yet taken by the sink
        self.pipe: Pipe | None = None  # once the flow splices
        self.piped = 0  # bytes in the pipe
        self.full_reads = 0
        self.transferred = 0  # bytes since the last ``Relay.update_counters``
        self.writes = 0
        self.eof = False  # the source has reached EOF
        self.shut = False  # the sink has been shut down

    def pump(self, ended: bool) -> None:
        """Forward the source's data. With ``ended``, EOF or an error follows the data."""
        if self.eof or ((self.pending or self.piped) and not self.flush()):
            return  # backpressure: the source is not read while the sink is full
        if self.pipe is not None:
            self._splice()
            return
        for _ in range(ROUNDS):
            size = self._copy()
            if size <= 0:
                return
            if size < CHUNK:
                if not ended:
                    return  # a short read has emptied the socket (epoll(7)): new data raises an event
                self.full_reads = 0
                continue
            self.full_reads += 1
            if self.full_reads >= FULL_READS_BEFORE_SPLICE and self._take_pipe():
                self._splice()
                return
        self.relay.owner.defer(self._resume)

    def _copy(self) -> int:
        """Read and write once; return the bytes moved, 0 when there is nothing more to do now."""
        try:
            data = _read(self.source, CHUNK)
        except BlockingIOError:
            return 0
        except OSError:
            self.relay.abort()
            return 0
        size = len(data)
        if not size:
            self._finish()
            return 0
        self.transferred += size
        try:
            sent = _write(self.sink, data)
        except BlockingIOError:
            sent = 0
        except OSError:
            self.relay.abort()
            return 0
        if sent < size:
            self.pending = data[sent:]
            return 0
        self.writes += 1
        if self.writes == 2:  # the first message is never delayed, and many connections have only one
            self.relay.no_delay(self)
        return size

    def flush(self) -> bool:
        """Write pending data to the sink; True when nothing is left."""
        try:
            if self.pending:
                sent = _write(self.sink, self.pending)
                self.pending = self.pending[sent:]
                if self.pending:
                    return False
            while self.piped:
                assert self.pipe is not None
                self.piped -= _splice(self.pipe[0], self.sink, self.piped, flags=_SPLICE_FLAGS)
        except BlockingIOError:
            return False
        except OSError:
            self.relay.abort()
            return False
        if self.eof:
            self._shut_sink()
        return True

    def _splice(self) -> None:
        assert self.pipe is not None
        reader, writer = self.pipe
        for _ in range(ROUNDS):
            try:
                moved = _splice(self.source, writer, SPLICE_SIZE, flags=_SPLICE_FLAGS)
                if moved == 0:
                    self._finish()
                    return
                self.transferred += moved
                self.piped += moved
            except BlockingIOError:  # the source is empty, or the pipe is full
                if not self.piped:
                    return
            except OSError:
                self.relay.abort()
                return
            try:
                while self.piped:
                    self.piped -= _splice(reader, self.sink, self.piped, flags=_SPLICE_FLAGS)
            except BlockingIOError:
                return
            except OSError:
                self.relay.abort()
                return
        self.relay.owner.defer(self._resume)

    def _resume(self) -> None:
        """Continue a flow that yielded to other connections: no new event will arrive for this data."""
        if not self.relay.closed:
            self.pump(ended=True)

    def _take_pipe(self) -> bool:
        self.pipe = self.relay.owner.pipes.take()
        return self.pipe is not None

    def _finish(self) -> None:
        self.eof = True
        if not self.pending and not self.piped:
            self._shut_sink()

    def _shut_sink(self) -> None:
        if not self.shut:
            self.shut = True
            self.relay.finished(self)


NO_FLOW: Final = Flow(-1, -1)
"""Both flows of a relay that has ended."""
NO_FLOW.eof = NO_FLOW.shut = True


class Relay:
    """A client's connection and the one to its server. It starts unconnected and ends by ``close`` or ``abort``."""

    __slots__ = (
        "address",
        "assignment",
        "client",
        "closed",
        "connect_by",
        "connected",
        "down",
        "owner",
        "port",
        "seen",
        "server",
        "tried",
        "up",
        "watched",
    )

    assignment: Assignment

    def __init__(self, owner: Owner, client: socket.socket, address: int, port: int) -> None:
        self.owner = owner
        self.client = client
        self.address = address
        self.port = port
        self.tried: tuple[Server, ...] = ()
        self.connected = False
        self.connect_by = 0.0
        self.closed = False
        self.watched = False
        self.seen = owner.now
        self.server: socket.socket
        self.up: Flow
        self.down: Flow

    def attach(self, server: socket.socket, preface: bytes) -> None:
        """Set the socket to the server; ``preface`` is sent before the client's first byte."""
        self.server = server
        self.up = Flow(self.client.fileno(), server.fileno())
        self.down = Flow(server.fileno(), self.client.fileno())
        self.up.relay = self.down.relay = self
        self.up.pending = preface

    def connect(self, server: Server, preface: bytes) -> None:
        endpoint = server.entry.endpoint
        family = socket.AF_INET6 if ":" in endpoint.address else socket.AF_INET
        try:
            sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        except OSError as error:
            self.owner.connect_failed(self, error.errno or 0)
            return
        self.attach(sock, preface)
        with contextlib.suppress(OSError):  # before Linux 6.3
            sock.setsockopt(socket.IPPROTO_IP, _IP_LOCAL_PORT_RANGE, _ALL_PORTS)
        try:
            with contextlib.suppress(BlockingIOError):
                sock.connect((endpoint.address, endpoint.port))
            self.owner.watch(sock.fileno(), RELAY_EVENTS, self.on_server)
            if not self.watched:  # otherwise this is a retry with another server
                self.owner.watch(self.client.fileno(), RELAY_EVENTS, self.on_client)
                self.watched = True
        except OSError as error:
            self.disconnect()
            self.owner.connect_failed(self, error.errno or 0)

    def disconnect(self) -> None:
        self.owner.closing(self.server.fileno())
        self.server.close()

    def descriptors(self) -> tuple[int, int]:
        return self.client.fileno(), self.server.fileno()

    def reject(self) -> None:
        self.closed = True
        self.owner.closing(self.client.fileno())
        self.client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
        self.client.close()

    # -- events ------------------------------------------------------------------------------------------------

    def on_client(self, mask: int) -> None:
        self.seen = self.owner.now
        if mask & READABLE and self.connected:
            self.up.pump(bool(mask & ENDED))
        if mask & EPOLLOUT and not self.closed and (self.down.pending or self.down.piped) and self.down.flush():
            self.down.pump(ended=True)  # the source was not read while the sink was full, and may have ended

    def on_server(self, mask: int) -> None:
        self.seen = self.owner.now
        if not self.connected:
            if mask & (EPOLLERR | EPOLLHUP):
                self.disconnect()
                self.owner.connect_failed(self)
                return
            if not mask & EPOLLOUT:
                return
            self.connected = True
            self.up.pump(ended=True)  # data and EOF that the client sent in the meantime
            if self.closed:
                return
        if mask & READABLE:
            self.down.pump(bool(mask & ENDED))
        if mask & EPOLLOUT and not self.closed and (self.up.pending or self.up.piped) and self.up.flush():
            self.up.pump(ended=True)

    def no_delay(self, flow: Flow) -> None:
        """Disable Nagle's algorithm, which would delay small messages after the first until an ACK arrives."""
        sink = self.server if flow is self.up else self.client
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def finished(self, flow: Flow) -> None:
        """Forward the EOF of ``flow``, which has delivered all its data; close when both directions have ended."""
        if self.up.shut and self.down.shut:
            self.close()
            return
        self.owner.half_closed(self)
        try:
            (self.server if flow is self.up else self.client).shutdown(socket.SHUT_WR)
        except OSError:
            self.abort()

    def update_counters(self) -> None:
        """Add the bytes transferred since the last call to the server's counters."""
        self.assignment.server.bytes_in += self.up.transferred
        self.assignment.server.bytes_out += self.down.transferred
        self.up.transferred = self.down.transferred = 0

    # -- closing -----------------------------------------------------------------------------------------------

    def abort(self) -> None:
        if not self.closed:
            for side in (self.client, self.server):
                try:
                    side.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
                except OSError:
                    pass
            self.close()

    def close(self) -> None:
        """Close both sides and remove the connection from the counters."""
        if self.closed:
            return
        self.closed = True
        self.update_counters()
        for flow in (self.up, self.down):
            flow.eof = flow.shut = True
            if flow.pipe is not None:
                self.owner.pipes.put(flow.pipe, clean=not flow.piped)
                flow.pipe = None
                flow.piped = 0
            flow.pending = b""
        self.owner.closing(self.client.fileno(), self.server.fileno())
        self.client.close()
        self.server.close()
        self.owner.relay_closed(self)
        # Break the reference cycle with the flows; otherwise each connection stays in memory until garbage collection.
        self.up = self.down = NO_FLOW


class PythonBackend:
    def __init__(
        self, owner: Owner, relays: Iterable[relay_interface.Relay], poll: Callable[[float], Sequence[tuple[int, int]]]
    ) -> None:
        self._owner = owner
        self._relays = relays
        self.wait = poll

    def accept(self, listener: socket.socket, limit: int) -> list[Relay]:
        accepted: list[Relay] = []
        while len(accepted) < limit:
            try:
                client, address = listener.accept()
            except OSError:
                if accepted:
                    break
                raise
            client.setblocking(False)
            accepted.append(Relay(self._owner, client, address_number(address[0]), address[1]))
        return accepted

    def flush(self) -> None:
        """Do nothing: a relay connects at once."""

    def update_counters(self) -> None:
        for relay in self._relays:
            assert isinstance(relay, Relay)
            relay.update_counters()

    def close(self) -> None:
        self._owner.pipes.close()
