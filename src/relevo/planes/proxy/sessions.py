"""The sessions of all UDP services: how long each lasts, and which one makes room.

    unanswered ◀──▶ answered          a question, which waits for an answer or has all
    stream                            a server has answered, one side has sent a third datagram, and it is not DNS

UDP has no end, and a resolver takes a new port for each question. A session has a port and a descriptor of this node, so that at
a hundred questions a second IPVS's five minutes would use all. The eBPF plane has the same rules.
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
"""Datagrams each way that are still a question and its answer: resolvers ask for both IP versions at once."""
DNS_PORT: Final = 53
"""All its sessions are questions: a busy resolver comes from each port again and again."""
DNS_S: Final = 10.0
"""Their idle time-out. Others end early only for room: a telephone registers with two datagrams, and is called minutes later."""
STREAM_S: Final = 120.0
"""Silence that a stream outlasts in any case (RFC 4787 REQ-5)."""
PORT_RANGE: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")

Address = tuple[str, int]


class Session(msgspec.Struct, eq=False):
    """A client, and the socket connected to its server. ``seen`` is when the last datagram passed."""

    client: Address
    socket: socket.SocketType
    assignment: Assignment
    seen: float
    of_service: dict[Address, Session]
    """The sessions of its service by client, from which it is taken when it ends."""
    tried: tuple[Server, ...]
    """The servers that this client's questions were sent to before."""
    kind: OrderedDict[Session, None]
    """The queue that it is in: unanswered, answered, or streams."""
    questions: list[bytes] = []
    """What another server gets if this one refuses; nothing after an answer."""
    asked: int = 0  # datagrams of the client
    answered: int = 0  # and of the server

    @property
    def is_dns(self) -> bool:
        """Whether it is of a name service."""
        return self.assignment.service.entry.key.endpoint.port == DNS_PORT


class Sessions:
    """``max_sessions`` is three quarters of the ports: the node's other programs and the health checks need UDP too."""

    def __init__(self, loop: Loop, table: ServiceTable) -> None:
        self.idle_s: float = IDLE.udp_s
        self.max_sessions = 20_000  # where the kernel does not tell
        self.count = 0
        self._loop = loop
        self._table = table
        # The one that was silent for longest comes first. A plain dict finds its first key slowly after deletions.
        self._unanswered: OrderedDict[Session, None] = OrderedDict()
        self._answered: OrderedDict[Session, None] = OrderedDict()
        self._streams: OrderedDict[Session, None] = OrderedDict()
        # While ``recycling``: ended sessions by the server to which their sockets are connected; under ``None`` those to close.
        self._spare: dict[Server | None, list[Session]] | None = None
        self._read_ports()

    def add(
        self,
        client: Address,
        sock: socket.SocketType,
        assignment: Assignment,
        of_service: dict[Address, Session],
        tried: tuple[Server, ...],
    ) -> Session:
        """Return a new session, which is in ``of_service`` as long as it lasts."""
        session = of_service[client] = Session(client, sock, assignment, self._loop.now, of_service, tried, self._unanswered)
        assignment.server.connections.add(session)
        self._unanswered[session] = None
        self.count += 1
        return session

    @contextlib.contextmanager
    def recycling(self) -> Iterator[None]:
        """Have answered questions that make room meanwhile leave their sockets to new clients of their servers.

        To open, watch and close a socket is a third of what a question costs. No socket is closed before the end.
        """
        self._spare = defaultdict(list)
        try:
            yield
        finally:
            self.close_spare()
            self._spare = None

    def recycle(self, client: Address, assignment: Assignment, tried: tuple[Server, ...]) -> Session | None:
        """Return a new session on a socket that another one has left, which is still watched; ``None`` if there is none."""
        spare = self._spare and self._spare[assignment.server]
        if not spare:
            return None
        session = spare.pop()
        session.client, session.assignment, session.tried, session.kind = client, assignment, tried, self._unanswered
        session.asked = session.answered = 0
        session.of_service[client] = session
        self._unanswered[session] = None
        self.count += 1
        return session

    def close_spare(self) -> None:
        """Close the sockets that sessions have left."""
        while self._spare:
            for session in self._spare.popitem()[1]:
                self._close_socket(session)

    def used(self, session: Session, *, by_server: bool) -> None:
        """Note a datagram."""
        session.seen = self._loop.now
        if by_server:
            session.answered += 1
            session.questions.clear()  # this server works: no other will need them
        else:
            session.asked += 1
        if session.answered and (session.asked > BRIEF or session.answered > BRIEF) and not session.is_dns:
            kind = self._streams
        else:
            kind = self._unanswered if session.answered < session.asked else self._answered
        if kind is session.kind:
            kind.move_to_end(session)
            return
        del session.kind[session]
        session.kind, kind[session] = kind, None
        self._table.settle(session.assignment, settled=kind is self._answered)

    def make_room(self) -> bool:
        """End a question, or else a stream that has been silent for long; return whether there was one.

        The question is of the kind of which there are more: a flood of answered ones leaves slow answers their time, and one of
        messages that nobody answers, as syslog's, leaves handshakes theirs.
        """
        questions = self._answered if len(self._answered) >= len(self._unanswered) else self._unanswered
        kind = questions or self._streams
        oldest = next(iter(kind), None)
        if oldest is None or (kind is self._streams and self._loop.now - oldest.seen < STREAM_S):
            return False
        self._end(oldest)
        if self._spare is None:
            self._close_socket(oldest)
        else:  # while an answer may come, or a datagram of this batch is still to be sent, the socket goes to nobody
            is_done = kind is self._answered and oldest.seen < self._loop.now
            self._spare[oldest.assignment.server if is_done else None].append(oldest)
        return True

    def ends_at(self, session: Session) -> float:
        """Return when a session ends if it stays idle."""
        return session.seen + (min(DNS_S, self.idle_s) if session.is_dns else self.idle_s)

    def expire(self, now: float) -> None:
        """Close the sessions that were idle for too long."""
        self._read_ports()  # an administrator may widen the range while this runs
        # Only the front of each queue can have ended. To go through all of a busy name service would hold its queries up.
        silent_since = now - min(DNS_S, self.idle_s)
        for kind in (self._streams, self._answered, self._unanswered):
            for session in list(takewhile(lambda session: session.seen <= silent_since, kind)):
                if self.ends_at(session) <= now:
                    self.close(session)

    def close(self, session: Session) -> None:
        """End a session."""
        self._end(session)
        self._close_socket(session)

    def _end(self, session: Session) -> None:
        del session.kind[session]
        del session.of_service[session.client]
        self._table.close(session.assignment)
        self.count -= 1

    def _close_socket(self, session: Session) -> None:
        session.assignment.server.connections.discard(session)
        self._loop.closing(session.socket.fileno())
        session.socket.close()

    def _read_ports(self) -> None:
        with contextlib.suppress(OSError, ValueError):
            first, last = map(int, PORT_RANGE.read_bytes().split())
            self.max_sessions = (last - first + 1) * 3 // 4
