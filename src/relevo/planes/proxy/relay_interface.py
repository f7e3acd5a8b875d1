"""What the engine asks of whoever accepts clients and moves bytes: Python (``relay``) or the compiled relay (``compiled``)."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from typing import Final, Protocol

from relevo.planes.servers import Server
from relevo.planes.table import Assignment

MAX_TRIES: Final = 3
"""Servers tried for one connection before the client is refused."""


class Relay(Protocol):
    """A client, and its connection to a server once ``connect`` was called. It ends by itself, or by ``abort``."""

    address: int
    """The client's, as a number: few connections ever need it as text."""
    port: int
    assignment: Assignment
    tried: tuple[Server, ...]
    connected: bool
    connect_by: float
    seen: float

    def connect(self, server: Server, preface: bytes) -> None:
        """Begin to connect to a server, or have ``flush`` begin. The server gets ``preface`` before the client's first byte."""

    def disconnect(self) -> None:
        """Give up an attempt to connect; another server may follow."""

    def turn_away(self) -> None:
        """Reset a client that has no server; the owner hears nothing of it."""

    def abort(self) -> None:
        """Reset both sides."""

    def descriptors(self) -> tuple[int, int]:
        """Return the sockets of the client and of the server, which must be connected."""


class Owner(Protocol):
    """What a relay reports to."""

    now: float

    def clock(self) -> float:
        """Return the present time; ``now`` is that of the current batch."""

    def connect_failed(self, relay: Relay, error: int = 0) -> None:
        """The attempt to connect is over, and its socket closed. ``error`` is the errno if it could not even begin."""

    def half_closed(self, relay: Relay) -> None:
        """One direction has ended."""

    def forget(self, relay: Relay) -> None:
        """The relay has ended, and its sockets are closed."""


class Mover(Protocol):
    """Makes relays and waits for events."""

    def accept(self, listener: socket.socket, limit: int) -> Sequence[Relay]:
        """Accept up to ``limit`` clients; ``OSError`` when there is none, or the first cannot be accepted."""

    def flush(self) -> None:
        """Begin the connections that relays were told to make."""

    def wait(self, limit_s: float) -> Sequence[tuple[int, int]]:
        """Wait for events, and set the owner's ``now``; return those that are not of relays, as descriptor and mask."""

    def count(self) -> None:
        """Bring ``seen``, ``connected`` and the half-closes of all relays up to date, and the bytes of their servers."""

    def close(self) -> None:
        """Close what is kept for reuse."""
