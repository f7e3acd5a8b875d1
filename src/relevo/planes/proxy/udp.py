"""The proxy's UDP services. Each client has a session (``udp_sessions.py``), with a socket that is connected to its server.

    client ─▶ the service's socket ─▶ _receive ─▶ _forward ─▶ _flush ─▶ the session's socket ─▶ server
    client ◀─ the service's socket ◀───────────── _reply ◀───────────── the session's socket ◀─ server

A client keeps its server while its session lasts, as with IPVS. If a server's port turns out to be closed before its first
reply, ``_redispatch`` resends the client's requests to another server. ``on_unserved`` is called for clients with no server.

A batch of datagrams is first read, then assigned, then sent, because the interpreter is slower right after a system call.
"""

from __future__ import annotations

import contextlib
import select
import socket
import struct
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, Protocol

from relevo.model import Endpoint
from relevo.model import Protocol as Transport
from relevo.model.connection_log import EndReason
from relevo.model.service_table import Connection
from relevo.planes.interface import RejectReason
from relevo.planes.proxy.event_loop import Loop
from relevo.planes.proxy.failure_reports import FailureReports
from relevo.planes.proxy.listener import bound_socket
from relevo.planes.proxy.relay import MAX_TRIES
from relevo.planes.proxy.resource_exhaustion import ExhaustionLog, reason_for_errno
from relevo.planes.proxy.udp_sessions import SHORT_FLOW_DATAGRAMS, Address, Session, Sessions
from relevo.planes.user_space_server import Server, address_number
from relevo.planes.user_space_table import Assignment, Service, ServiceTable
from relevo.wire.proxy_protocol import header

MAX_BATCH: Final = 64
"""Maximum datagrams read from one socket before the others are served."""
MAX_DATAGRAM: Final = 65_535
RECEIVE_BUFFER: Final = 4 << 20
"""Receive buffer of a service, capped by net.core.rmem_max. The default size is full after 256 small datagrams."""
MAX_RESEND_SIZE: Final = 1500
"""Requests up to this size are kept, so that they can be resent to another server."""
OVERLOAD_DROPS: Final = 100
"""Drops between two sweeps that indicate overload. A few are normal: the kernel also counts bad checksums."""
_SO_MEMINFO: Final = 55
_DROPS: Final = struct.Struct("=32xI")  # the field SK_MEMINFO_DROPS of that option


class SessionOwner(Protocol):
    """The engine members that a UDP listener uses."""

    table: ServiceTable
    sessions: Sessions
    exhaustion: ExhaustionLog
    failures: FailureReports
    on_unserved: Callable[[Address, Endpoint], None]

    def session_capacity(self) -> int:
        """Return how many sessions the descriptors allow, including the open ones."""

    def reject(self, service: Service, reason: RejectReason, endpoint: Endpoint) -> None:
        """Count a client that gets no server."""


class UdpListener:
    """The socket of a UDP service, and the forwarding of its datagrams."""

    def __init__(self, loop: Loop, owner: SessionOwner, service: Service) -> None:
        self.loop = loop
        self.owner = owner
        self.service = service
        self.socket: socket.socket | None = None
        self._sessions = owner.sessions
        self._by_client: dict[Address, Session] = {}
        self._readable: list[Session | None] = []  # in this loop iteration; ``None`` is the service's own socket
        self._unsent: list[tuple[Session, bytes]] = []
        self._dropped = 0  # the kernel's counter when it was last read

    def open(self) -> None:
        """Bind; ``OSError`` when the address cannot be bound."""
        self.socket = bound_socket(self.service.entry.key)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER)
        self.loop.watch(self.socket.fileno(), select.EPOLLIN, partial(self._on_event, None))

    def close(self) -> None:
        self._sessions.close_spare()
        for session in list(self._by_client.values()):
            self._sessions.close(session, EndReason.SERVER_REMOVED)
        if self.socket is not None:
            self.loop.unwatch(self.socket.fileno())
            self.socket.close()
            self.socket = None

    def _on_event(self, session: Session | None, mask: int) -> None:
        """Queue a readable socket until the end of the batch, when new sockets may be opened (``event_loop.py``)."""
        if not self._readable:
            self.loop.defer(self._serve)
        self._readable.append(session)

    def _serve(self) -> None:
        readable, self._readable = self._readable, []
        if self.socket is not None:
            # Replies first: ``_receive`` may reuse the socket of an answered session.
            self._reply(self.socket, filter(None, readable))
            if None in readable:
                self._receive(self.socket)

    def _receive(self, listener: socket.socket) -> None:
        datagrams = []
        with contextlib.suppress(OSError):  # normally EAGAIN: no more datagrams
            for _ in range(MAX_BATCH):
                datagrams.append(listener.recvfrom(MAX_DATAGRAM))
        self._forward(datagrams)

    def _forward(self, datagrams: Iterable[tuple[bytes, Address]], tried: tuple[Server, ...] = ()) -> None:
        """Send datagrams to the servers of their clients."""
        sessions, virtual = self._sessions, self.service.entry.key.endpoint
        limit = min(sessions.max_sessions, self.owner.session_capacity())
        for data, client in datagrams:
            session = self._by_client.get(client)
            if session is not None:
                session.from_client += 1
                sessions.touch(session)
            elif (session := self._open(client, tried, limit)) is None:
                self.owner.on_unserved(client[:2], virtual)
                continue
            if not session.from_server and session.from_client <= SHORT_FLOW_DATAGRAMS and len(data) <= MAX_RESEND_SIZE:
                session.requests += (data,)
            version = session.assignment.server.entry.proxy_protocol  # not in the kept requests: the next server may have none
            preface = header(version, Endpoint(*client[:2]), virtual, stream=False) if version else b""
            session.bytes_in += len(data)
            self._unsent.append((session, preface + data))
        self._flush()
        sessions.trim_spare()

    def _flush(self) -> None:
        unsent, self._unsent = self._unsent, []
        for session, data in unsent:
            try:
                session.assignment.server.bytes_in += session.socket.send(data)
            except ConnectionRefusedError:  # the ICMP error of an earlier datagram
                self._refused(session)
            except OSError:
                pass  # the buffer is full: UDP may lose datagrams

    def _open(self, client: Address, tried: tuple[Server, ...], limit: int) -> Session | None:
        """Return a new session with a server that was not ``tried``; on failure, count the reason and return ``None``."""
        owner, sessions, service = self.owner, self._sessions, self.service
        while sessions.count >= limit:
            if not sessions.evict():
                reason = RejectReason.NO_PORT if limit == sessions.max_sessions else RejectReason.TOO_MANY_CONNECTIONS
                owner.reject(service, reason, service.entry.key.endpoint)
                return None
        assignment = owner.table.open(service, address_number(client[0]), client[1], self.loop.now, active=False, tried=tried)
        if not isinstance(assignment, Assignment):
            if tried:  # otherwise the table has counted it
                service.refused[RejectReason.CONNECT_FAILED] += 1
            return None
        server = assignment.server
        if spare := sessions.spare.get(server):
            session = spare.pop()
        else:
            try:
                session = Session(self._connect(server.entry.endpoint), self._by_client)
            except OSError as error:
                owner.reject(service, reason_for_errno(error.errno), server.entry.endpoint)
                owner.table.close(assignment, self.loop.now)
                return None
            server.connections.add(session)
            self.loop.watch(session.socket.fileno(), select.EPOLLIN, partial(self._on_event, session))
        sessions.begin(session, client, assignment, tried)
        return session

    def _connect(self, server: Endpoint) -> socket.SocketType:
        """Return a socket that is connected to a server, or raise ``OSError``. ``SocketType`` costs less than its subclass."""
        family = socket.AF_INET6 if ":" in server.address else socket.AF_INET
        sock = socket.SocketType(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            try:
                sock.connect((server.address, server.port))
            except BlockingIOError:  # other programs have used up the ports: release one of ours
                self._flush()
                self._sessions.evict()
                self._sessions.close_spare()
                sock.connect((server.address, server.port))
        except OSError:
            sock.close()
            raise
        return sock

    def _reply(self, listener: socket.socket, sessions: Iterable[Session]) -> None:
        """Forward the servers' replies to their clients."""
        replies, refused = [], []
        for session in sessions:
            if session.has_ended:  # its next client must not receive replies meant for the previous one
                self._sessions.close_spare()
                continue
            try:
                # A first reply is rarely followed by more. If it is, epoll reports the socket again.
                for _ in range(MAX_BATCH if session.from_server else 1):
                    data = session.socket.recv(MAX_DATAGRAM)
                    replies.append((session, len(data)))
                    listener.sendto(data, session.client)
                    self.service.udp_replies += 1
                    if not session.from_server:
                        self.service.completed += 1
            except ConnectionRefusedError:
                refused.append(session)
            except OSError:
                pass  # nothing more, another ICMP error of an earlier datagram, or a full buffer
        for session, size in replies:
            session.from_server += 1
            session.bytes_out += size
            session.requests = ()  # the server works, so they will not be resent
            self._sessions.touch(session)
            session.assignment.server.bytes_out += size
        for session in refused:
            self._refused(session)

    def _refused(self, session: Session) -> None:
        """End a session whose server's port is closed."""
        if not session.has_ended:  # ``evict`` may have ended it meanwhile
            self.owner.failures.add(session.assignment)
            self._sessions.close(session, EndReason.CONNECT_FAILED)
            self.loop.defer(lambda: self._redispatch(session))

    def _redispatch(self, session: Session) -> None:
        """Resend the requests of a refused session to another server, so that the client does not have to time out."""
        tried = (*session.tried, session.assignment.server)
        if self.socket is None or not session.requests or len(tried) == MAX_TRIES:
            self.service.refused[RejectReason.CONNECT_FAILED] += 1
            self.owner.on_unserved(session.client[:2], self.service.entry.key.endpoint)
            return
        self._forward([(request, session.client) for request in session.requests], tried)

    def count_dropped(self) -> None:
        """Count the datagrams that the kernel has dropped since the last call because this process read too slowly."""
        assert self.socket is not None
        with contextlib.suppress(OSError, struct.error):  # a sandboxed kernel may not support this
            (dropped,) = _DROPS.unpack(self.socket.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _DROPS.size))
            new_drops = (dropped - self._dropped) % 2**32  # the counter wraps around
            self._dropped = dropped
            if new_drops:
                self.service.refused[RejectReason.TOO_BUSY] += new_drops
            if new_drops >= OVERLOAD_DROPS:
                self.owner.exhaustion.record(RejectReason.TOO_BUSY, self.service.entry.key.endpoint, refused=True)

    def connections(self) -> list[Connection]:
        return [self._to_connection(session) for session in self._by_client.values()]

    def drop(self, matches: Callable[[Connection], bool]) -> int:
        """Close the sessions that match; return how many."""
        chosen = [session for session in self._by_client.values() if matches(self._to_connection(session))]
        for session in chosen:
            self._sessions.close(session, EndReason.DROPPED)
        return len(chosen)

    def _to_connection(self, session: Session) -> Connection:
        return Connection(
            protocol=Transport.UDP,
            client=Endpoint(*session.client[:2]),
            virtual=self.service.entry.key.endpoint,
            server=session.assignment.server.entry.endpoint,
            state="UDP",
            expires_s=max(0.0, self._sessions.expires_at(session) - self.loop.now),
        )
