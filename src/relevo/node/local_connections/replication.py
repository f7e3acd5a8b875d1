"""Copies the master's records for a VIP to a peer. The cluster commands provide authentication and replay protection.

Invariants:

- The sender has one command outstanding, and after any error it starts again with number 0. A copy therefore never misses a
  change unnoticed.
- A copy may be outdated. That is harmless, because it only selects the clients that receive a probe.
"""

from __future__ import annotations

import itertools
from collections.abc import Container, Iterable, Iterator
from typing import Final

import msgspec

from relevo.model.cluster_commands import ShareConnections, SharingRefusal
from relevo.model.ended_connections import SequenceNumbers
from relevo.model.local_connections import LocalConnection
from relevo.node.local_connections.connection_table import MAX_CONNECTIONS
from relevo.wire.sync import shared_connections
from relevo.wire.sync.shared_connections import RECORDS_PER_COMMAND

MAX_RECORDS: Final = 2 * MAX_CONNECTIONS
"""Additions are sent before removals, so that a connection with new numbers is never missing."""
MAX_AGE_S: Final = 900.0
"""An older copy is not used. The limit allows for a backup that is in FAULT state when the master crashes."""
COMPLETE_S: Final = 0.4
"""The commands of one listing follow each other within this time."""


class SentRecords:
    """The records that one peer has for one VIP. Discard the object unless the peer executes every command of ``changes``."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._records: frozenset[bytes] = frozenset()
        self._numbers = itertools.count()
        self._has_sent = False

    def changes(self, records: frozenset[bytes]) -> Iterator[ShareConnections]:
        """Yield the commands that give the peer these records."""
        previous, self._records = self._records, records
        is_first, self._has_sent = not self._has_sent, True
        if records is previous or records == previous:
            # An empty command detects a peer that has restarted. The first one deletes the copy from an earlier master.
            if records or is_first:
                yield ShareConnections(self._address, next(self._numbers))
            return
        for added in _in_commands(records - previous):
            yield ShareConnections(self._address, next(self._numbers), added=added)
        for removed in _in_commands(previous - records):
            yield ShareConnections(self._address, next(self._numbers), removed=removed)


def _in_commands(records: frozenset[bytes]) -> Iterator[tuple[bytes, ...]]:
    remaining = iter(records)
    while chunk := tuple(itertools.islice(remaining, RECORDS_PER_COMMAND)):
        yield chunk


class _Copy(msgspec.Struct):
    peer: str
    number: int
    received_at: float
    records: set[bytes]

    def is_usable(self, now: float) -> bool:
        return bool(self.records) and now - self.received_at <= MAX_AGE_S


class ReceivedRecords:
    """The copies that this node has from the masters, by VIP."""

    def __init__(self) -> None:
        self._copies: dict[str, _Copy] = {}
        self._replaced: dict[str, _Copy] = {}  # the copies whose sender has begun a new one

    def receive(self, peer: str, changes: ShareConnections, now: float) -> SharingRefusal | None:
        address = changes.address
        if not all(shared_connections.is_valid(record, address) for record in changes.added):
            return SharingRefusal.INVALID
        if changes.number == 0:
            previous = self._copies.get(address)
            if previous is not None and previous.peer == peer and previous.is_usable(now):
                self._replaced.setdefault(address, previous)
            self._copies[address] = _Copy(peer, -1, now, set())
        copy = self._copies.get(address)
        if copy is None or copy.peer != peer or changes.number != copy.number + 1:
            return SharingRefusal.OUT_OF_SEQUENCE
        if changes.added and self._count() + len(changes.added) > MAX_RECORDS:
            return SharingRefusal.INVALID
        copy.records.update(changes.added)
        copy.records.difference_update(changes.removed)
        copy.number, copy.received_at = changes.number, now
        return None

    def _count(self) -> int:
        return sum(len(copy.records) for copy in self._copies.values())

    def counts(self, now: float) -> dict[str, int]:
        """Return the number of usable records for each VIP that has any."""
        return {address: len(copy.records) for address, copy in self._copies.items() if copy.is_usable(now)}

    def keep_only(self, addresses: Container[str]) -> None:
        self._copies = {address: copy for address, copy in self._copies.items() if address in addresses}

    def take(self, address: str, now: float) -> dict[LocalConnection, SequenceNumbers | None]:
        """Remove the copy for a VIP, and return its connections."""
        copy = self._copies.pop(address, None)
        if copy is None or not copy.is_usable(now):
            return {}
        return _decode(copy.records, address)

    def has_replaced(self, address: str) -> bool:
        return address in self._replaced

    def take_forgotten(self, address: str, now: float) -> dict[LocalConnection, SequenceNumbers | None]:
        """Return the connections that a master has omitted from its new list, as after a reboot; none until it is complete."""
        copy = self._copies.get(address)
        if copy is not None and now - copy.received_at < COMPLETE_S:
            return {}
        replaced = self._replaced.pop(address, None)
        if replaced is None:
            return {}
        listed = _decode(copy.records if copy is not None else (), address)
        return {each: numbers for each, numbers in _decode(replaced.records, address).items() if each not in listed}


def _decode(records: Iterable[bytes], address: str) -> dict[LocalConnection, SequenceNumbers | None]:
    with_numbers_last = sorted(records, key=len)
    return dict(shared_connections.decode(record, address) for record in with_numbers_last)
