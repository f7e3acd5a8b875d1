"""One TCP connection through the proxy: two flows, each from a source socket to a sink socket::

    client ──up──▶ server
    client ◀─down─ server

Small messages are read and written; a flow that fills its buffer switches to ``splice`` through a pipe, so that the bytes never
enter this process. A FIN is passed on as a half-close, and the other direction stays open. After an error on one side, the other
side receives the remaining data and then a reset.

Sockets are watched edge-triggered and registered once: a flow records the events of its source, and keeps them until it has read
the data.

This is the hot path of the proxy. It uses ``socket.SocketType`` and plain integers, because the Python wrappers of sockets and
flags cost as much as a system call.
"""

from __future__ import annotations

import errno
import fcntl
import os
import socket
import struct
from collections.abc import Callable
from select import EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLPRI, EPOLLRDHUP
from typing import Final, Protocol

from relevo.host import libc
from relevo.model.connection_log import EndReason
from relevo.planes.proxy import deferred_ack
from relevo.planes.proxy.connection_log import LogBuffer, Outcome
from relevo.planes.proxy.event_loop import RELAY_EVENTS
from relevo.planes.user_space_server import Server
from relevo.planes.user_space_table import Assignment

# -- pipes for splicing, kept for reuse --------------------------------------------------------------------------------

MAX_PIPES: Final = 256
"""Idle pipes kept for reuse; each holds two descriptors."""
PIPE_SIZE: Final = 1 << 20
"""The default of pipe-max-size, the limit for unprivileged processes (pipe(7))."""

Pipe = tuple[int, int]
"""The read and write descriptors of a pipe."""


class PipePool:
    def __init__(self) -> None:
        self._idle: list[Pipe] = []

    def take(self) -> Pipe | None:
        """Return an empty pipe; ``None`` if no descriptor is free, in which case the flow continues to copy."""
        if self._idle:
            return self._idle.pop()
        try:
            pipe = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError:
            return None
        try:
            fcntl.fcntl(pipe[0], fcntl.F_SETPIPE_SZ, PIPE_SIZE)
        except OSError:
            pass  # the per-user limit of pipe pages is reached: a smaller pipe works too
        return pipe

    def put(self, pipe: Pipe, *, clean: bool) -> None:
        """Return a pipe to the pool; one that still holds data (not ``clean``) is closed."""
        if clean and len(self._idle) < MAX_PIPES:
            self._idle.append(pipe)
        else:
            _close(pipe)

    def close(self) -> None:
        for pipe in self._idle:
            _close(pipe)
        self._idle.clear()


def _close(pipe: Pipe) -> None:
    os.close(pipe[0])
    os.close(pipe[1])


# -- the relay ---------------------------------------------------------------------------------------------------------

MAX_TRIES: Final = 3
"""Servers tried for one connection before the client is rejected."""
CHUNK: Final = 65_536
"""Read size. Requests and small responses fit; a full chunk indicates bulk transfer."""
SPLICE_SIZE: Final = 1 << 20
"""Bytes requested per ``splice``, limited by the pipe size (1 MiB, the unprivileged maximum)."""
ROUNDS: Final = 16
"""Chunks that one flow copies before other connections are served."""
SOURCE_EVENTS: Final = EPOLLIN | EPOLLPRI | EPOLLRDHUP
_NEW_DATA: Final = EPOLLIN | EPOLLOUT
"""The event of a socket that has received data, and is otherwise idle."""
_NONBLOCKING_STREAM: Final = int(socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
_TCP_INQ: Final = 36
_INT: Final = struct.Struct("i")
_SPLICE_FLAGS: Final = libc.SPLICE_F_MOVE | libc.SPLICE_F_NONBLOCK
_RESET: Final = struct.pack("ii", 1, 0)  # SO_LINGER on, 0 s: close sends RST
_IP_LOCAL_PORT_RANGE: Final = 51
_ALL_PORTS: Final = struct.pack("I", 65_535 << 16)
"""The kernel finds a free port faster for a socket with its own port range. It clamps this range to the host's."""

_splice: Callable[..., int] = getattr(os, "splice", libc.splice)  # Python's own is faster, but optional


class Owner(Protocol):
    """The engine members that a relay uses: the event loop, the pipes, and the callbacks that report its progress."""

    now: float
    log: LogBuffer
    pipes: PipePool

    def watch(self, descriptor: int, mask: int, handler: Callable[[int], None]) -> None:
        """Call ``handler`` with the mask of each event."""

    def rearm(self, descriptor: int) -> None:
        """Have epoll report the events of a socket again if any still apply."""

    def closing(self, *descriptors: int) -> None:
        """Remove the handlers of descriptors that are about to be closed."""

    def defer(self, task: Callable[[], None]) -> None:
        """Run ``task`` when the current batch of events is done."""

    def connect_failed(self, relay: Relay, error: int = 0) -> None:
        """The attempt failed, and its socket is closed. ``error`` is 0 after a reset or an ICMP error, else the errno."""

    def half_closed(self, relay: Relay) -> None:
        """One direction has ended."""

    def lingering(self, relay: Relay) -> None:
        """One side has failed, and the other has not acknowledged all its data yet. This may be reported repeatedly.

        The owner must abort the relay once it has ``delivered``, or after a time limit.
        """

    def relay_closed(self, relay: Relay) -> None:
        """The relay has ended, and its sockets are closed."""


class Flow:
    """One direction of a relay. Its methods raise ``OSError`` when the sink has failed."""

    __slots__ = (
        "eof",
        "events",
        "failed",
        "pending",
        "pipe",
        "piped",
        "shut",
        "sink",
        "source",
        "total",
        "transferred",
        "urgent",
        "writes",
    )

    def __init__(self, source: socket.SocketType, sink: socket.SocketType) -> None:
        self.source = source
        self.sink = sink
        self.events = 0  # the SOURCE_EVENTS that still apply; EPOLLRDHUP means that nothing more will arrive
        self.pending = b""  # read, but not yet taken by the sink
        self.urgent = False  # ``pending`` is an urgent byte
        self.pipe: Pipe | None = None  # once the flow splices
        self.piped = 0  # bytes in the pipe
        self.transferred = 0  # bytes since the last ``Relay.update_counters``
        self.total = 0  # bytes before that
        self.writes = 0
        self.failed = False  # the source has had an error; the data that it received before can still be read
        self.eof = False  # the source has been read to its end, which is a FIN or an error
        self.shut = False  # the FIN has been forwarded

    def record(self, mask: int) -> None:
        """Record the events of the source."""
        if mask & ~self.events & EPOLLPRI:  # a client's socket has inherited this option; for a server it is set only on demand
            self.source.setsockopt(socket.SOL_SOCKET, socket.SO_OOBINLINE, 1)
        self.events |= mask & SOURCE_EVENTS
        if mask & EPOLLERR:
            self.failed = True

    def pump(self, owner: Owner) -> bool:
        """Forward the source's data until its events are used up or the sink is full. Return True at the end of the data."""
        for _ in range(ROUNDS):
            if (self.pending or self.piped) and not self._flush():
                return False  # backpressure: the source is not read while the sink is full
            if self.eof:
                return True
            if self.events & EPOLLPRI and _ioctl(self.source, libc.SIOCATMARK):
                self._take_urgent_byte(owner)
            elif not self.events & (EPOLLIN | EPOLLRDHUP):
                return False
            elif self.pipe is None:
                self._copy(owner)
            else:
                self._fill_pipe(self.pipe)
        owner.rearm(self.source.fileno())
        return (not (self.pending or self.piped) or self._flush()) and self.eof

    def _flush(self) -> bool:
        """Write pending data to the sink; True when nothing is left."""
        try:
            if self.pending:
                self.pending = self.pending[self.sink.send(self.pending, self._send_flags()) :]
                self.urgent = False
            while self.piped:
                assert self.pipe is not None
                self.piped -= _splice(self.pipe[0], self.sink.fileno(), self.piped, flags=_SPLICE_FLAGS)
        except BlockingIOError:
            return False
        return not self.pending

    def _send_flags(self) -> int:
        if self.urgent:
            return socket.MSG_OOB
        if self.eof and not self.failed:  # the FIN follows at once, and shares a packet with the last data
            return socket.MSG_MORE
        return 0

    def is_between_messages(self) -> bool:
        """Whether the flow has only copied small messages, and has nothing to do until the next one."""
        return self.writes >= 2 and not (self.events or self.pending or self.pipe or self.eof or self.failed)

    def _copy(self, owner: Owner) -> None:
        """Read one chunk into ``pending``.

        A read stops before an urgent byte, but a read that starts at one loses its mark. Each read therefore needs a new event,
        which shows whether such a byte has arrived.
        """
        if self._receive(CHUNK):
            self.plan_next_read(owner)

    def plan_next_read(self, owner: Owner) -> None:
        """Decide from the size of ``pending``, which has just been read, whether the source has more data."""
        full = len(self.pending) == CHUNK
        if full:
            self.pipe = owner.pipes.take()  # splice never reads an urgent byte
        emptied = not full and not self.events & EPOLLPRI
        if self.events & EPOLLRDHUP:
            self.eof = emptied
        elif self.pipe is None:
            self.events &= ~EPOLLIN
            if not emptied:
                owner.rearm(self.source.fileno())

    def _take_urgent_byte(self, owner: Owner) -> None:
        if self._receive(1):
            self.urgent = True
            self.events &= EPOLLRDHUP
            owner.rearm(self.source.fileno())

    def _receive(self, size: int) -> bool:
        try:
            self.pending = self.source.recv(size)
        except BlockingIOError:
            self.events &= ~EPOLLIN
            return False
        except OSError:
            self.failed = True
        return self._has_read(len(self.pending))

    def _fill_pipe(self, pipe: Pipe) -> None:
        try:
            self.piped = _splice(self.source.fileno(), pipe[1], SPLICE_SIZE, flags=_SPLICE_FLAGS)
        except BlockingIOError:
            self.events &= ~EPOLLIN
            return
        except OSError:
            self.failed = True
        self._has_read(self.piped)

    def _has_read(self, size: int) -> bool:
        """Account for the result of a read from the source; return whether it has read data."""
        if not size:
            self.eof = bool(self.events & EPOLLRDHUP)  # without that event, splice may have stopped at an unreported urgent byte
            self.events = 0
            return False
        self.transferred += size
        self.writes += 1
        if self.writes == 2:  # from here on, Nagle's algorithm would delay small messages; many connections have only one
            self.sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return True

    def received_fin(self) -> bool:
        """Return whether a failed source received a FIN before its error.

        Only one system call reports the error, and a read then returns EOF in both cases. TCP_INQ counts a FIN as one unread
        byte (tcp_inq_hint()).
        """
        try:
            self.source.setsockopt(socket.IPPROTO_TCP, _TCP_INQ, 1)
            _, control, _, _ = self.source.recvmsg(1, socket.CMSG_SPACE(_INT.size))
        except OSError:
            return False
        return control == [(socket.IPPROTO_TCP, _TCP_INQ, _INT.pack(1))]

    def discard(self, owner: Owner) -> None:
        """Discard the data for a failed sink. A peer that is blocked in a send would otherwise never read what is left for it."""
        try:
            if all(self.source.recv(CHUNK) for _ in range(ROUNDS)):
                owner.rearm(self.source.fileno())
        except BlockingIOError:
            pass
        except OSError:
            self.failed = True


def _ioctl(sock: socket.SocketType, request: int) -> int:
    return int(_INT.unpack(fcntl.ioctl(sock, request, bytes(_INT.size)))[0])


class Relay:
    """A client's connection and the one to its server. It starts unconnected and ends by ``close`` or ``abort``."""

    __slots__ = (
        "address",
        "assignment",
        "client",
        "client_has_ended",
        "closed",
        "connect_by",
        "connected",
        "defers_ack",
        "down",
        "failure",
        "is_between_messages",
        "outcome",
        "owner",
        "port",
        "seen",
        "server",
        "server_ended_first",
        "started",
        "tried",
        "up",
        "watched",
    )

    assignment: Assignment
    outcome: Outcome
    """Set at the end if the log is enabled. Its reason names the side that failed first, or else is ``CLOSED``."""

    def __init__(self, owner: Owner, client: socket.SocketType, address: int, port: int) -> None:
        self.owner = owner
        self.client = client
        self.address = address  # an integer, because few connections ever need it as text
        self.port = port
        self.tried: tuple[Server, ...] = ()
        self.connected = False
        self.defers_ack = False
        self.is_between_messages = False  # both flows are, so ``_pass_message`` can handle the next one
        self.connect_by = 0.0
        self.closed = False
        self.client_has_ended = False
        self.server_ended_first = False
        self.watched = False
        self.seen = self.started = owner.now
        self.failure: EndReason | None = None
        self.server: socket.SocketType
        self.up: Flow
        self.down: Flow

    def attach(self, server: socket.SocketType, preface: bytes) -> None:
        """Set the socket to the server; ``preface`` is sent before the client's first byte."""
        self.server = server
        if self.watched:  # this is a retry, and the client's events still apply
            self.up.sink = server
        else:
            self.up = Flow(self.client, server)
        self.down = Flow(server, self.client)
        self.up.pending = preface

    def connect(self, server: Server, preface: bytes) -> None:
        """Start connecting to a server. ``preface`` is sent before the client's first byte."""
        endpoint = server.entry.endpoint
        family = socket.AF_INET6 if ":" in endpoint.address else socket.AF_INET
        try:
            sock = socket.SocketType(family, _NONBLOCKING_STREAM)
        except OSError as error:
            self.owner.connect_failed(self, error.errno or 0)
            return
        self.attach(sock, preface)
        try:
            sock.setsockopt(socket.IPPROTO_IP, _IP_LOCAL_PORT_RANGE, _ALL_PORTS)
        except OSError:
            pass  # before Linux 6.3
        try:
            self.defers_ack = deferred_ack.defer_if_possible(sock, server)
            number = sock.connect_ex((endpoint.address, endpoint.port))
            if number not in (0, errno.EINPROGRESS):
                raise OSError(number, os.strerror(number))
            self.owner.watch(sock.fileno(), RELAY_EVENTS, self.on_server)
            if not self.watched:  # otherwise this is a retry with another server
                self.owner.watch(self.client.fileno(), RELAY_EVENTS, self.on_client)
                self.watched = True
        except OSError as error:
            self.disconnect()
            self.owner.connect_failed(self, error.errno or 0)

    def disconnect(self) -> None:
        """Abandon the connection attempt; another server may be tried next.

        The handshake may have completed since the last event. That server gets a reset, as a FIN would look like the client's.
        """
        self.owner.closing(self.server.fileno())
        self.server.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
        self.server.close()

    def reject(self) -> None:
        """Reset a client that has no server, without notifying the owner."""
        self.closed = True
        self.owner.closing(self.client.fileno())
        self.client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
        self.client.close()

    # -- events ------------------------------------------------------------------------------------------------

    def on_client(self, mask: int) -> None:
        self.seen = self.owner.now
        if mask == _NEW_DATA and self.is_between_messages:
            self._pass_message(self.up, self.down)
            return
        self.is_between_messages = False
        self.up.record(mask)
        if mask & EPOLLRDHUP:
            self.client_has_ended = True
        if self.connected:
            self._on_event(mask, self.up, self.down)

    def on_server(self, mask: int) -> None:
        self.seen = self.owner.now
        if mask == _NEW_DATA and self.is_between_messages:
            self._pass_message(self.down, self.up)
            return
        self.is_between_messages = False
        self.down.record(mask)
        if not self.connected:
            if mask & (EPOLLERR | EPOLLHUP):
                try:
                    self.server.recv(1, socket.MSG_PEEK)  # a server that has sent something before its reset has accepted
                except OSError:
                    self.disconnect()
                    self.owner.connect_failed(self)
                    return
            if not mask & EPOLLOUT:
                return
            self.connected = True
            self._resume(self.up, self.down)  # the preface, and what the client sent in the meantime
        if mask & EPOLLRDHUP and not self.client_has_ended:
            self.server_ended_first = True
        if mask & EPOLLIN and not self.down.writes:
            self._on_first_response(mask)
        self._on_event(mask, self.down, self.up)

    def _on_first_response(self, mask: int) -> None:
        server = self.assignment.server
        if not self.up.writes and not self.client_has_ended:  # a greeting, as in SMTP
            server.needs_ack = True
        if self.defers_ack:
            self.defers_ack = False
            deferred_ack.end(self.server, server, self.seen - self.started, has_ended=bool(mask & EPOLLRDHUP))

    def _pass_message(self, flow: Flow, reverse: Flow) -> None:
        """Forward a small message with one read and one write. Leave anything else to ``_forward``."""
        try:
            message = flow.source.recv(CHUNK)
        except BlockingIOError:
            return
        except OSError:
            message = b""
            flow.failed = True
        size = len(message)
        flow.transferred += size
        if size == CHUNK:
            flow.events = EPOLLIN
            flow.pending = message
            flow.plan_next_read(self.owner)
        elif size:
            try:
                sent = flow.sink.send(message)
                if sent == size:
                    return
                flow.pending = message[sent:]
            except BlockingIOError:
                flow.pending = message
            except OSError:
                reverse.failed = True
        self._forward(flow, reverse)

    def _on_event(self, mask: int, incoming: Flow, outgoing: Flow) -> None:
        if mask & EPOLLOUT and (outgoing.pending or outgoing.piped):
            self._resume(outgoing, incoming)
        if mask & SOURCE_EVENTS:
            self._forward(incoming, outgoing)

    def _resume(self, flow: Flow, reverse: Flow) -> None:
        """Forward a flow after this batch. A read would otherwise make a later event of the batch out of date."""
        self.owner.defer(lambda: self._forward(flow, reverse))

    def _forward(self, flow: Flow, reverse: Flow) -> None:
        """Pump a flow unless its sink, which is the source of ``reverse``, has failed. End the relay if nothing is left."""
        if self.closed:
            return
        try:
            if not reverse.failed and flow.pump(self.owner) and not flow.shut and (not flow.failed or flow.received_fin()):
                flow.shut = True
                if reverse.shut:
                    self.close()
                    return
                self.owner.half_closed(self)
                flow.sink.shutdown(socket.SHUT_WR)
        except OSError:
            reverse.failed = True
        self.is_between_messages = flow.is_between_messages() and reverse.is_between_messages()
        if flow.failed != reverse.failed:
            (reverse if flow.failed else flow).discard(self.owner)
        if flow.failed or reverse.failed:
            self.failure = self.failure or (EndReason.CLIENT_RESET if self.up.failed else EndReason.SERVER_RESET)
            if self.delivered():
                self.abort()
            else:
                self.owner.lingering(self)

    def delivered(self) -> bool:
        """Return whether nothing is left to deliver after an error. A reset would discard data that is not acknowledged yet."""
        if self.up.failed and self.down.failed:
            return True
        flow = self.up if self.up.failed else self.down
        return flow.eof and not flow.pending and not flow.piped and not _ioctl(flow.sink, libc.SIOCOUTQ)

    def update_counters(self) -> None:
        """Add the bytes transferred since the last call to the server's counters."""
        self.assignment.server.bytes_in += self.up.transferred
        self.assignment.server.bytes_out += self.down.transferred
        self.up.total += self.up.transferred
        self.down.total += self.down.transferred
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
        if self.server_ended_first and not self.down.total:
            self.assignment.server.ended_without_data += 1
        if self.owner.log.enabled:
            self.outcome = self.failure or EndReason.CLOSED, self.up.total, self.down.total
        for flow in (self.up, self.down):
            if flow.pipe is not None:
                self.owner.pipes.put(flow.pipe, clean=not flow.piped)
                flow.pipe = None
                flow.piped = 0
            flow.pending = b""
        self.owner.closing(self.client.fileno(), self.server.fileno())
        self.client.close()
        self.server.close()
        self.owner.relay_closed(self)
