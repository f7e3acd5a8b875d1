"""The interface between the engine and its TCP relay backends: ``python_relay`` in Python, and ``native_relay`` in C."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from typing import Final, Protocol

from relevo.planes.proxy.connection_log import LogBuffer, Outcome
from relevo.planes.user_space_server import Server
from relevo.planes.user_space_table import Assignment

MAX_TRIES: Final = 3
"""Servers tried for one connection before the client is rejected."""


class Relay(Protocol):
    """A client, and its connection to a server once ``connect`` was called. It ends by itself, or by ``abort``."""

    address: int
    """The client's address as an integer: few connections ever need it as text."""
    port: int
    assignment: Assignment
    tried: tuple[Server, ...]
    connected: bool
    connect_by: float
    seen: float
    started: float
    outcome: Outcome
    """Set at the end if the log is enabled. Its reason names the side that failed first, or else is ``CLOSED``."""

    def connect(self, server: Server, preface: bytes) -> None:
        """Start connecting to a server, now or at the next ``flush``. ``preface`` is sent before the client's first byte."""

    def disconnect(self) -> None:
        """Abandon the connection attempt; another server may be tried next."""

    def reject(self) -> None:
        """Reset a client that has no server, without notifying the owner."""

    def abort(self) -> None:
        """Reset both sides."""

    def delivered(self) -> bool:
        """Return whether an open relay that is lingering has nothing left to deliver."""

    def descriptors(self) -> tuple[int, int]:
        """Return the sockets of the client and of the server, which must be connected."""


class Owner(Protocol):
    """The callbacks through which a relay reports to the engine."""

    now: float
    log: LogBuffer

    def clock(self) -> float:
        """Return the current time; ``now`` is that of the current batch."""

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


class RelayBackend(Protocol):
    """A relay backend, which creates relays and waits for events."""

    def accept(self, listener: socket.socket, limit: int) -> Sequence[Relay]:
        """Accept up to ``limit`` clients; ``OSError`` when there is none, or the first cannot be accepted."""

    def flush(self) -> None:
        """Start the queued connections."""

    def wait(self, timeout_s: float) -> Sequence[tuple[int, int]]:
        """Wait for events, and set the owner's ``now``; return those of other descriptors, as descriptor and mask."""

    def update_counters(self) -> None:
        """Update ``seen``, ``connected`` and the half-close state of all relays, and the byte counters of their servers."""

    def close(self) -> None:
        """Release the resources that are kept for reuse."""
