"""Resets both ends of connections whose sequence numbers are unknown.

TCP accepts a reset only with the exact next sequence number. It reveals that number in the ACK with which it responds to an
unexpected segment (RFC 5961, RFC 9293 §3.10.7.4), so each end is sent such a probe, in the name of the other end:

    end                    its response goes    it is reset
    client                 to this node         by the data plane or the host; from here if they send no reset
    client of a moved VIP  to the new master    with the sequence number of the server's response; it is not probed
    NAT, FULLNAT server    to this node         with the acknowledgement number of its response
    DR, TUN server         to the client        with the sequence number of the client's ACK, or of the client's reset

Probes alternate between segments with and without SYN. A stateful firewall drops an ACK outside the window, but passes a SYN.
Linux before 6.0 responds to only 1,000 unexpected SYNs per second, but to any number of ACKs.

A reset has no response, so the next probe confirms it: an end without the connection responds with a reset, or accepts the SYN.

Invariants:

- An end counts as closed only after a segment from it has shown that.
- A reset has the addresses and ports of an ended connection, and goes to its client or its former server. A forged segment can
  therefore affect no other connection.
- A client may reuse its port for a connection to another server. It is reset from here only while the data plane drops its
  segments or has no entry for it, and never after a SYN. The capture may lose that SYN, so a missing entry applies only to
  segments with the same acknowledgement number. A probe does not harm an established connection.
- The work for a connection ends after ``ATTEMPTS`` probes, whether or not its ends respond.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from relevo.model import Endpoint, Forwarding
from relevo.model.ended_connections import EndedConnection
from relevo.wire.tcp import ACK, RST, SYN, Segment

ATTEMPTS: Final = 10
"""They last longer than the few seconds for which a new master suppresses the resets of its host."""
ATTEMPT_S: Final = 0.6
"""Seconds between two probes. A Linux socket responds to one in 0.5 s (``tcp_invalid_ratelimit``)."""
BURST: Final = 40
BURST_S: Final = 0.004
"""At most ``BURST`` connections are probed in this time."""

Direction = tuple[Endpoint, Endpoint]
"""The source and the destination of segments."""


class Send(NamedTuple):
    segment: Segment
    connection: EndedConnection
    to_server: bool


class _Lookup(enum.Enum):
    """The search for a client's entry in the data plane."""

    NOT_NEEDED = enum.auto()
    QUEUED = enum.auto()
    BEGUN = enum.auto()
    NO_ENTRY = enum.auto()


class _Progress(msgspec.Struct):
    connection: EndedConnection
    is_server_open: bool
    is_client_open: bool = True
    attempts: int = 0
    due: float = 0.0
    server_expects: int | None = None
    """The sequence number with which a NAT or FULLNAT server was reset."""
    unanswered: Segment | None = None
    """The client's last segment, unless this node has responded with a reset."""
    lookup: _Lookup = _Lookup.NOT_NEEDED
    client_expects: int | None = None
    """The acknowledgement number of the client's last segment."""

    @property
    def is_direct(self) -> bool:
        """Whether the server's segments bypass this node."""
        return self.connection.forwarding in (Forwarding.DR, Forwarding.TUN)


class ConnectionResets:
    """The connections that are being reset. ``sequence`` is a random number below 2³¹ for the probes."""

    def __init__(self, sequence: int) -> None:
        self.total = 0
        self.moved = 0
        self.unconfirmed_clients = 0
        self.unconfirmed_servers = 0
        self._sequence = sequence
        self._by_client: dict[Direction, _Progress] = {}
        self._by_server: dict[Direction, _Progress] = {}
        self._new: list[_Progress] = []  # the newest is taken first, so that a large backlog does not delay a later switchover
        self._probed: deque[_Progress] = deque()  # ordered by ``due``
        self._next_burst_at = 0.0
        self._unanswered: list[_Progress] = []

    def add(self, connection: EndedConnection, *, is_server_open: bool = True) -> Collection[Direction]:
        """Begin to reset a connection. Return the directions whose segments ``receive`` needs."""
        progress = _Progress(connection, is_server_open, is_client_open=not connection.has_moved)
        self._by_client[connection.client, connection.virtual] = progress
        if not progress.is_direct:
            self._by_server[connection.destination, connection.source] = progress
        self._new.append(progress)
        self.total += 1
        self.moved += connection.has_moved
        return (connection.client, connection.virtual), (connection.destination, connection.source)

    def has_client(self, client: Endpoint, virtual: Endpoint) -> bool:
        return (client, virtual) in self._by_client

    def deadline(self) -> float | None:
        if self._new:
            return self._next_burst_at
        if self._probed:
            return max(self._next_burst_at, self._probed[0].due)
        return None

    def expire(self, now: float) -> list[Send]:
        if now < self._next_burst_at:
            return []
        self._next_burst_at = now + BURST_S
        sends = []
        for _ in range(BURST):
            if self._new:
                sends += self._attempt(self._new.pop(), now)
            elif self._probed and self._probed[0].due <= now:
                sends += self._attempt(self._probed.popleft(), now)
        return sends

    def _attempt(self, progress: _Progress, now: float) -> list[Send]:
        connection = progress.connection
        with_syn = progress.attempts % 2 == 0
        if progress.is_client_open and progress.unanswered is not None and progress.lookup is _Lookup.NOT_NEEDED:
            progress.lookup = _Lookup.QUEUED
            self._unanswered.append(progress)
        sends = []
        if progress.is_client_open:
            sends.append(self._client_probe(connection, with_syn=with_syn))
        if progress.is_server_open:
            sends.append(_to_server(connection, SYN if with_syn else ACK, self._sequence))
        if not sends or progress.attempts == ATTEMPTS:
            self._finish(progress)
            return []
        progress.attempts += 1
        progress.due = now + ATTEMPT_S
        self._probed.append(progress)
        return sends

    def _client_probe(self, connection: EndedConnection, *, with_syn: bool) -> Send:
        """With known numbers, a keepalive comes first, because every firewall passes it unless they are outdated."""
        if connection.numbers is None:
            return _to_client(connection, SYN | ACK if with_syn else ACK, self._sequence, self._sequence)
        if not with_syn:
            return _to_client(connection, SYN | ACK, self._sequence, self._sequence)
        sequence, acknowledged = connection.numbers
        return _to_client(connection, ACK, (sequence - 1) % (1 << 32), acknowledged)

    def _finish(self, progress: _Progress) -> None:
        connection = progress.connection
        self.unconfirmed_clients += progress.is_client_open
        self.unconfirmed_servers += progress.is_server_open
        # A later connection with the same ports may have replaced this one.
        if self._by_client.get((connection.client, connection.virtual)) is progress:
            del self._by_client[connection.client, connection.virtual]
        if self._by_server.get((connection.destination, connection.source)) is progress:
            del self._by_server[connection.destination, connection.source]

    def take_unanswered(self) -> list[EndedConnection]:
        """Return the connections whose clients have responded, and have got no reset from this node.

        Either the firewall blocks the host's reset, or the client's port has a new connection. Only the data plane's table shows
        which, so the caller must read it after this call, and pass it to ``apply_entries``.
        """
        unanswered, self._unanswered = self._unanswered, []
        for progress in unanswered:
            progress.lookup = _Lookup.BEGUN
        return [progress.connection for progress in unanswered]

    def apply_entries(self, unanswered: Iterable[EndedConnection], servers: Mapping[Direction, str]) -> list[Send]:
        """Reset the clients that have no entry. ``servers`` has the server address of each entry, by the client's direction."""
        sends = []
        for connection in unanswered:
            direction = connection.client, connection.virtual
            progress = self._by_client.get(direction)
            if progress is None or progress.connection is not connection or not progress.is_client_open:
                continue
            if progress.lookup is not _Lookup.BEGUN:  # the table may be older than the client's connection
                continue
            if direction not in servers:
                progress.lookup = _Lookup.NO_ENTRY
                if progress.unanswered is not None:
                    sends.append(_reset_client(connection, progress.unanswered))
            elif servers[direction] != connection.server:
                progress.is_client_open = False
        return sends

    def receive(self, segment: Segment, *, is_outgoing: bool) -> list[Send]:
        """Process a captured segment. A server on this node responds with an outgoing one."""
        direction = segment.source, segment.destination
        if direction in self._by_server:
            return self._from_server(self._by_server[direction], segment)
        if direction in self._by_client and not is_outgoing:  # probes for a DR server have this direction too
            return self._from_client(self._by_client[direction], segment)
        if is_outgoing and segment.flags & RST and (progress := self._by_client.get((segment.destination, segment.source))):
            progress.unanswered = None
        return []

    def _from_server(self, progress: _Progress, segment: Segment) -> list[Send]:
        connection = progress.connection
        if not progress.is_server_open:
            return []
        if segment.flags & (RST | SYN):
            progress.is_server_open = False
            accepts_probe = segment.flags & SYN and segment.acknowledged == self._sequence + 1
            return [_to_server(connection, RST, segment.acknowledged)] if accepts_probe else []
        if connection.has_moved:
            if not progress.attempts:  # only the response to a probe is certain to have the number that the client expects
                return []
            to_client = _to_client(connection, RST | ACK, segment.sequence, segment.acknowledged)
            return [to_client, _to_server(connection, RST, segment.acknowledged)]
        # The server receives no more data, so another number may belong to a new connection with the same ports.
        if progress.server_expects not in (None, segment.acknowledged):
            return []
        progress.server_expects = segment.acknowledged
        return [_to_server(connection, RST, segment.acknowledged)]

    def _from_client(self, progress: _Progress, segment: Segment) -> list[Send]:
        connection = progress.connection
        resets_server = progress.is_direct and progress.is_server_open
        if segment.flags & SYN:
            progress.is_client_open = False
            return []
        if segment.flags & RST:
            progress.is_client_open = False
            if not resets_server or segment.sequence == self._sequence:  # the latter responds to the client's own probe
                return []
            if segment.sequence == self._sequence + 1:  # the server has accepted the SYN of a probe
                progress.is_server_open = False
            return [_to_server(connection, RST, segment.sequence)]
        if not progress.is_client_open:
            return []
        if segment.acknowledged != progress.client_expects and progress.lookup is not _Lookup.QUEUED:
            progress.lookup = _Lookup.NOT_NEEDED  # this may be a new connection, which needs its own lookup
        progress.client_expects = segment.acknowledged
        sends = []
        if connection.drops_client or progress.lookup is _Lookup.NO_ENTRY:
            sends.append(_reset_client(connection, segment))
        else:
            progress.unanswered = segment
        if resets_server:  # the number is too high if the server has missed data; its next probe then provides the right one
            sends.append(_to_server(connection, RST, segment.sequence))
        return sends


def _reset_client(connection: EndedConnection, received: Segment) -> Send:
    return _to_client(connection, RST | ACK, received.acknowledged, received.sequence)


def _to_client(connection: EndedConnection, flags: int, sequence: int, acknowledged: int) -> Send:
    return Send(Segment(connection.virtual, connection.client, flags, sequence, acknowledged), connection, to_server=False)


def _to_server(connection: EndedConnection, flags: int, sequence: int) -> Send:
    return Send(Segment(connection.source, connection.destination, flags, sequence), connection, to_server=True)


PATTERN_S: Final = 2.0
"""How long a pattern applies. The data plane repeats it for as long as the listing runs."""
MAX_MATCHES: Final = 20_000
"""Forged segments cause resets too, so the number of probed connections is limited."""


class ConnectionPatterns:
    """Identifies ended connections that the data plane has not listed, by the resets that the host sends to their clients.

    While IPVS lists a large table, it deletes the entries of busy clients. Their servers must be reset too. If a client never
    had a connection to an ended server, that server receives only a probe.
    """

    def __init__(self) -> None:
        self._applies_until: dict[EndedConnection, float] = {}
        self._matches: set[EndedConnection] = set()

    def add(self, pattern: EndedConnection, now: float) -> None:
        self._applies_until[pattern] = now + PATTERN_S

    def deadline(self) -> float | None:
        return min(self._applies_until.values(), default=None)

    def expire(self, now: float) -> None:
        self._applies_until = {pattern: until for pattern, until in self._applies_until.items() if now < until}

    def match(self, sent: Segment) -> set[EndedConnection]:
        """Return the connections that a segment of this host may have ended. Each is returned once."""
        if sent.flags != RST or len(self._matches) >= MAX_MATCHES:
            return set()
        patterns = (pattern for pattern in self._applies_until if pattern.virtual == sent.source)
        matches = {replace(pattern, client=sent.destination, source=sent.destination) for pattern in patterns} - self._matches
        self._matches |= matches
        return matches
