"""The sessions of all UDP services: how long each lasts, and which one makes room.

    unanswered ──an answer──▶ answered ──a datagram, 2 s after the first answer──▶ stream

UDP has no end, and a resolver takes a new port for each question. A session has a port and a descriptor of this node, so that at
a hundred questions a second IPVS's five minutes would use all. Connection tracking tells questions from streams by the same times
(nf_conntrack_proto_udp.c), and what works behind a router is made for them.
"""

from __future__ import annotations

import contextlib
import socket
from collections import OrderedDict
from pathlib import Path
from typing import Final

import msgspec

from relevo.planes.proxy.loop import Loop
from relevo.planes.servers import Server
from relevo.planes.table import Assignment, ServiceTable
from relevo.planes.user_space import IDLE

STREAM_AFTER_S: Final = 2.0
ANSWERED_S: Final = 30.0
"""The idle time-out of a question that has its answer."""
PORT_RANGE: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")

Address = tuple[str, int]


class Session(msgspec.Struct, eq=False):
    """A client, and the socket connected to its server. ``seen`` is when the last datagram passed."""

    client: Address
    socket: socket.SocketType
    assignment: Assignment
    seen: float
    of_service: dict[Address, Session]
    tried: tuple[Server, ...]
    questions: list[bytes] = []
    """What another server gets if this one refuses; nothing after an answer."""
    answered_at: float | None = None


class Sessions:
    """``max_sessions`` is three quarters of the ports: the node's other programs and the health checks need UDP too."""

    def __init__(self, loop: Loop, table: ServiceTable) -> None:
        self.idle_s: float = IDLE.udp_s
        self.max_sessions = 20_000  # where the kernel does not tell
        self._loop = loop
        self._table = table
        # The one that was silent for longest comes first. A plain dict finds its first key slowly after deletions.
        self._unanswered: OrderedDict[Session, None] = OrderedDict()
        self._answered: OrderedDict[Session, None] = OrderedDict()
        self._streams: set[Session] = set()
        self._read_ports()

    def __len__(self) -> int:
        return len(self._unanswered) + len(self._answered) + len(self._streams)

    def add(self, session: Session) -> None:
        """Keep a new session."""
        session.of_service[session.client] = session
        session.assignment.server.connections.add(session)
        self._unanswered[session] = None

    def used(self, session: Session, *, by_server: bool) -> None:
        """Note a datagram."""
        now = session.seen = self._loop.now
        if session.answered_at is None and by_server:
            session.answered_at = now
            session.questions.clear()
            del self._unanswered[session]
            self._answered[session] = None
            self._table.settle(session.assignment, settled=True)
        elif session.answered_at is None:
            self._unanswered.move_to_end(session)
        elif now - session.answered_at < STREAM_AFTER_S:
            self._answered.move_to_end(session)
        elif session.assignment.settled:
            del self._answered[session]
            self._streams.add(session)
            self._table.settle(session.assignment, settled=False)

    def make_room(self) -> bool:
        """End a session that is no stream; return whether there was one.

        It is of the kind of which there are more: a flood of answered questions leaves slow answers their time, and one of
        messages that nobody answers, as syslog's, leaves handshakes theirs.
        """
        crowded = max(self._answered, self._unanswered, key=len)
        if not crowded:
            return False
        self.close(next(iter(crowded)))
        return True

    def ends_at(self, session: Session) -> float:
        """Return when a session ends if it stays idle."""
        return session.seen + (min(ANSWERED_S, self.idle_s) if session.assignment.settled else self.idle_s)

    def expire(self, now: float) -> None:
        """Close the sessions that were idle for too long."""
        self._read_ports()
        for session in [*self._streams, *self._answered, *self._unanswered]:
            if self.ends_at(session) <= now:
                self.close(session)

    def close(self, session: Session) -> None:
        """End a session."""
        if session.answered_at is None:
            del self._unanswered[session]
        elif session.assignment.settled:
            del self._answered[session]
        else:
            self._streams.remove(session)
        del session.of_service[session.client]
        session.assignment.server.connections.discard(session)
        self._loop.closing(session.socket.fileno())
        session.socket.close()
        self._table.close(session.assignment)

    def _read_ports(self) -> None:
        with contextlib.suppress(OSError, ValueError):
            first, last = map(int, PORT_RANGE.read_bytes().split())
            self.max_sessions = (last - first + 1) * 3 // 4
