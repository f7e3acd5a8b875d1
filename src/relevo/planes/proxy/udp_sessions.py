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
from itertools import takewhile
from pathlib import Path
from typing import Final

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
MAX_SPARE: Final = 64
"""Sockets that wait for their next client. Servers answer in bursts: sessions do not end in the order that new ones need."""
PORT_RANGE: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")

Address = tuple[str, int]
"""As the socket module has it: one of IPv6 has two more parts."""
Queue = OrderedDict["Session", None]
"""An ordered set, the session that has been silent longest first. A plain dict finds its first key slowly after deletions."""


class Session:
    """A socket connected to a server, and the client that has it. ``Sessions.begin`` gives it one, or its next one."""

    __slots__ = (
        "assignment", "by_client", "client", "from_client", "from_server", "has_ended", "queue", "requests", "seen", "socket",
        "tried",
    )  # fmt: skip

    client: Address
    assignment: Assignment
    tried: tuple[Server, ...]
    """The servers that have refused this client's requests."""
    requests: tuple[bytes, ...]
    """The client's first datagrams, kept until the server answers: if it refuses, another server gets them."""
    from_client: int  # datagrams
    from_server: int
    seen: float  # when the last one passed
    queue: Queue
    has_ended: bool

    def __init__(self, sock: socket.SocketType, by_client: dict[Address, Session]) -> None:
        self.socket = sock
        self.by_client = by_client  # the listener's index of its sessions, which holds this one for as long as it lasts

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
        self.spare: defaultdict[Server | None, list[Session]] = defaultdict(list)
        """Sessions that have made room, by server; under ``None`` those that must not be used again. A new client of the server
        gets such a socket: to open, watch and close one is a third of what a request costs."""
        self._follow_port_range()

    def begin(self, session: Session, client: Address, assignment: Assignment, tried: tuple[Server, ...]) -> None:
        """Give a new or a spare session to a client, whose first datagram is counted."""
        session.client = client
        session.assignment = assignment
        session.tried = tried
        session.requests = ()
        session.from_client = 1
        session.from_server = 0
        session.seen = self._loop.now
        session.has_ended = False
        session.queue = self._unanswered
        self._unanswered[session] = None
        session.by_client[client] = session
        self.count += 1

    def trim_spare(self) -> None:
        """Close the spare sockets that nobody may get, and all if they are too many. Their datagrams must have been sent."""
        for session in self.spare.pop(None, ()):
            self._close_socket(session)
        if sum(map(len, self.spare.values())) > min(MAX_SPARE, self.count // 16):  # a few sessions may be all that has ports
            self.close_spare()

    def close_spare(self) -> None:
        while self.spare:
            for session in self.spare.popitem()[1]:
                self._close_socket(session)

    def used(self, session: Session) -> None:
        """Move a session whose datagram was counted to the end of the queue that it belongs in."""
        session.seen = self._loop.now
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
        """End the session that is least likely to be used again, which becomes ``spare``; return whether there was one.

        Of ``answered`` and ``unanswered`` the longer queue gives way. So a flood of answered requests leaves slow servers their
        time, and a flood that nobody answers, as of syslog, does not cut handshakes short. Streams come last.
        """
        longer = self._answered if len(self._answered) >= len(self._unanswered) else self._unanswered
        queue = longer or self._streams
        oldest = next(iter(queue), None)
        if oldest is None or (queue is self._streams and self._loop.now - oldest.seen < STREAM_S):
            return False
        self._end(oldest)
        # No other client may get a socket on which an answer may come, or a datagram of this batch is yet to be sent.
        is_reusable = queue is self._answered and oldest.seen < self._loop.now
        self.spare[oldest.assignment.server if is_reusable else None].append(oldest)
        return True

    def ends_at(self, session: Session) -> float:
        """Return when a session ends if it stays idle."""
        return session.seen + (min(DNS_S, self.idle_s) if session.is_dns else self.idle_s)

    def expire(self, now: float) -> None:
        """Close the sessions that were idle for too long."""
        self._follow_port_range()  # an administrator may widen the range while this runs
        self.close_spare()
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
        session.has_ended = True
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
