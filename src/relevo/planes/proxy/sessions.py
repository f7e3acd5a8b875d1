"""The sessions of the proxy's UDP services: how long each lasts, and which one ends when there is no room for another.

Every session takes a port and a descriptor of this node, and UDP does not say when it is over. A DNS resolver uses a new port for
each request: with IPVS's time-out of five minutes, a hundred requests a second would use up all ports. So each session is in one
of three queues, by the datagrams that it has had, and ``make_room`` ends those first that are probably over:

    unanswered   the client has sent more datagrams than the server
    answered     the server has sent at least as many as the client
    streams      the server has answered, one side has sent more than ``BRIEF`` datagrams, and the service is not DNS

The eBPF plane has the same rules.
"""

from __future__ import annotations

import contextlib
import socket
from collections import OrderedDict, defaultdict
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path
from typing import Final

import msgspec

from relevo.planes.proxy.loop import Loop
from relevo.planes.servers import Server
from relevo.planes.table import Assignment, ServiceTable
from relevo.planes.user_space import IDLE

BRIEF: Final = 2
"""Datagrams each way that still count as one request and its answer: resolvers ask for both IP versions at once."""
DNS_PORT: Final = 53
"""A session of DNS is never a stream, though a busy resolver comes from the same port again and again."""
DNS_S: Final = 10.0
"""The idle time-out of DNS. Other sessions end early only for room: a telephone registers, and is called minutes later."""
STREAM_S: Final = 120.0
"""A stream is not ended for room until it has been silent for this long (RFC 4787 REQ-5)."""
PORT_RANGE: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")

Address = tuple[str, int]
Queue = OrderedDict["Session", None]
"""An ordered set, the session that has been silent longest first. A plain dict finds its first key slowly after deletions."""


class Session(msgspec.Struct, eq=False):
    """A client, and the socket connected to its server. ``seen`` is when the last datagram passed."""

    client: Address
    socket: socket.SocketType
    assignment: Assignment
    seen: float
    by_client: dict[Address, Session]
    """The listener's index of its sessions, which holds this session for as long as it lasts."""
    tried: tuple[Server, ...]
    """The servers that have refused this client's requests."""
    queue: Queue
    requests: list[bytes] = []
    """The client's first datagrams, kept until the server answers: if it refuses, another server gets them."""
    from_client: int = 0  # datagrams
    from_server: int = 0

    @property
    def is_dns(self) -> bool:
        return self.assignment.service.entry.key.endpoint.port == DNS_PORT


class Sessions:
    """The sessions of all UDP services."""

    def __init__(self, loop: Loop, table: ServiceTable) -> None:
        self.idle_s: float = IDLE.udp_s
        self.max_sessions = 20_000  # if the kernel's range of ports cannot be read
        self.count = 0
        self._loop = loop
        self._table = table
        self._unanswered: Queue = OrderedDict()
        self._answered: Queue = OrderedDict()
        self._streams: Queue = OrderedDict()
        # Only during ``recycling``: ended sessions whose sockets are still open, by server. Those under ``None`` are not reused.
        self._spare: dict[Server | None, list[Session]] | None = None
        self._follow_port_range()

    def add(
        self,
        client: Address,
        sock: socket.SocketType,
        assignment: Assignment,
        by_client: dict[Address, Session],
        tried: tuple[Server, ...],
    ) -> Session:
        """Return a new session, which is in ``by_client`` as long as it lasts."""
        session = by_client[client] = Session(client, sock, assignment, self._loop.now, by_client, tried, self._unanswered)
        assignment.server.connections.add(session)
        self._unanswered[session] = None
        self.count += 1
        return session

    @contextlib.contextmanager
    def recycling(self) -> Iterator[None]:
        """Within this context ``make_room`` closes no socket, so that ``recycle`` can give it to a new client of its server.

        To open, watch and close a socket is a third of what a request costs.
        """
        self._spare = defaultdict(list)
        try:
            yield
        finally:
            self.close_spare()
            self._spare = None

    def recycle(self, client: Address, assignment: Assignment, tried: tuple[Server, ...]) -> Session | None:
        """Return a new session on a spare socket of the assigned server, which is still watched; ``None`` if there is none."""
        spare = self._spare and self._spare[assignment.server]
        if not spare:
            return None
        session = spare.pop()
        session.client = client
        session.assignment = assignment
        session.tried = tried
        session.queue = self._unanswered
        session.from_client = session.from_server = 0
        session.by_client[client] = session
        self._unanswered[session] = None
        self.count += 1
        return session

    def close_spare(self) -> None:
        while self._spare:
            _, sessions = self._spare.popitem()
            for session in sessions:
                self._close_socket(session)

    def used(self, session: Session, *, by_server: bool) -> None:
        """Count a datagram, and move its session to the end of the queue that it belongs in."""
        session.seen = self._loop.now
        if by_server:
            session.from_server += 1
            session.requests.clear()  # this server works: no other will need them
        else:
            session.from_client += 1
        if session.from_server and (session.from_client > BRIEF or session.from_server > BRIEF) and not session.is_dns:
            queue = self._streams
        elif session.from_server < session.from_client:
            queue = self._unanswered
        else:
            queue = self._answered
        if queue is session.queue:
            queue.move_to_end(session)
            return
        del session.queue[session]
        queue[session] = None
        session.queue = queue
        self._table.settle(session.assignment, settled=queue is self._answered)

    def make_room(self) -> bool:
        """End the session that is least likely to be used again; return whether there was one.

        Of ``answered`` and ``unanswered`` the longer queue gives way. So a flood of answered requests leaves slow servers their
        time, and a flood that nobody answers, as of syslog, does not cut handshakes short. Streams come last.
        """
        longer = self._answered if len(self._answered) >= len(self._unanswered) else self._unanswered
        queue = longer or self._streams
        oldest = next(iter(queue), None)
        if oldest is None or (queue is self._streams and self._loop.now - oldest.seen < STREAM_S):
            return False
        self._end(oldest)
        if self._spare is None:
            self._close_socket(oldest)
        else:  # no other client may get a socket on which an answer may come, or a datagram of this batch is yet to be sent
            is_reusable = queue is self._answered and oldest.seen < self._loop.now
            self._spare[oldest.assignment.server if is_reusable else None].append(oldest)
        return True

    def ends_at(self, session: Session) -> float:
        """Return when a session ends if it stays idle."""
        return session.seen + (min(DNS_S, self.idle_s) if session.is_dns else self.idle_s)

    def expire(self, now: float) -> None:
        """Close the sessions that were idle for too long."""
        self._follow_port_range()  # an administrator may widen the range while this runs
        # Only the front of each queue can have ended. Going through all sessions would delay a busy DNS service.
        silent_since = now - min(DNS_S, self.idle_s)
        for queue in (self._streams, self._answered, self._unanswered):
            for session in list(takewhile(lambda session: session.seen <= silent_since, queue)):
                if self.ends_at(session) <= now:
                    self.close(session)

    def close(self, session: Session) -> None:
        self._end(session)
        self._close_socket(session)

    def _end(self, session: Session) -> None:
        del session.queue[session]
        del session.by_client[session.client]
        self._table.close(session.assignment)
        self.count -= 1

    def _close_socket(self, session: Session) -> None:
        session.assignment.server.connections.discard(session)
        self._loop.closing(session.socket.fileno())
        session.socket.close()

    def _follow_port_range(self) -> None:
        """Allow three quarters of the node's ports: other programs and the health checks need UDP too."""
        with contextlib.suppress(OSError, ValueError):
            first, last = map(int, PORT_RANGE.read_bytes().split())
            self.max_sessions = (last - first + 1) * 3 // 4
