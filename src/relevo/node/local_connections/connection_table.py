"""The master's table of the connections on its VIPs, with the sequence numbers that it has measured."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from relevo.model.ended_connections import SequenceNumbers
from relevo.model.local_connections import LocalConnection, ResetScope
from relevo.wire.netlink.sock_diag import SocketId, connection_of
from relevo.wire.sync import shared_connections

MAX_CONNECTIONS: Final = 20_000
"""Limits the CPU time of a listing, and the memory of every node. A new master needs about 6 s to reset so many."""
MAX_MEASUREMENTS: Final = 1000
"""Limits the CPU time that the measurements take after one listing."""
MAX_FAILURES: Final = 3
"""A measurement that has failed so often in a row is repeated only after more traffic."""
MAX_DRIFT_BYTES: Final = 32_768
"""The numbers are measured again after so much traffic. Connection tracking accepts numbers that are 66,000 bytes old."""


class _Row(msgspec.Struct, gc=False):
    connection: LocalConnection
    record: bytes
    traffic: int = 0
    """The bytes that the connection had transferred before its last measurement, at least."""
    failures: int = 0


class ConnectionTable:
    def __init__(self, scope: ResetScope) -> None:
        self._scope = scope
        self._sockets: dict[SocketId, _Row | None] = {}  # ``None`` for a socket that is not shared
        self._unmeasured: dict[SocketId, _Row] = {}  # the oldest first
        self._forwarded: frozenset[LocalConnection] = frozenset()
        self._records: Mapping[str, frozenset[bytes]] | None = None

    def update(self, listed: Mapping[SocketId, int]) -> None:
        """Adopt a listing, whose values are the transferred bytes or 0."""
        if listed.keys() == self._sockets.keys():
            return
        self._records = None
        for socket_id in self._sockets.keys() - listed.keys():
            del self._sockets[socket_id]
            self._unmeasured.pop(socket_id, None)
        for socket_id in listed.keys() - self._sockets.keys():
            row = self._sockets[socket_id] = self._new_row(socket_id)
            if row is not None:
                self._unmeasured[socket_id] = row

    def update_forwarded(self, connections: Sequence[LocalConnection]) -> bool:
        """Adopt the connections of the data plane, whose numbers cannot be measured. Return whether there is room for all."""
        room = MAX_CONNECTIONS - len(self._sockets)
        forwarded = frozenset(connections[:room])
        if forwarded != self._forwarded:
            self._forwarded, self._records = forwarded, None
        return len(connections) <= room

    def _new_row(self, socket_id: SocketId) -> _Row | None:
        connection = connection_of(socket_id)
        if not self._scope.covers(connection.local):
            return None
        if connection.remote.address == connection.local.address:  # both ends are on this node, and crash with it
            return None
        return _Row(connection, shared_connections.encode(connection, None))

    def update_traffic(self, listed: Mapping[SocketId, int]) -> None:
        """Schedule new measurements for the listing that ``update`` has adopted."""
        for socket_id, traffic in listed.items():
            row = self._sockets[socket_id]
            if row is not None and traffic - row.traffic > MAX_DRIFT_BYTES:
                row.traffic = traffic
                self._unmeasured[socket_id] = row

    def take_unmeasured(self) -> dict[LocalConnection, SocketId]:
        """Return the next connections to measure."""
        socket_ids = list(itertools.islice(self._unmeasured, MAX_MEASUREMENTS))
        return {self._unmeasured.pop(socket_id).connection: socket_id for socket_id in socket_ids}

    def set_numbers(self, socket_id: SocketId, numbers: SequenceNumbers) -> None:
        row = self._sockets.get(socket_id)
        if row is not None:
            row.record = shared_connections.encode(row.connection, numbers)
            row.failures = 0
            self._records = None

    def record_failure(self, socket_id: SocketId) -> None:
        """Measure a connection again after a later listing. Without numbers, a strict firewall drops the probes of its client."""
        row = self._sockets.get(socket_id)
        if row is not None:
            row.failures += 1
            if row.failures < MAX_FAILURES:
                self._unmeasured[socket_id] = row

    def numbers_of(self, socket_id: SocketId) -> SequenceNumbers | None:
        row = self._sockets.get(socket_id)
        if row is None:
            return None
        _, numbers = shared_connections.decode(row.record, row.connection.local.address)
        return numbers

    def local_addresses(self) -> set[str]:
        """Return the VIPs on which a program of this node has a client."""
        return {row.connection.local.address for row in self._sockets.values() if row is not None}

    def records(self) -> Mapping[str, frozenset[bytes]]:
        """Return the records by VIP. The result is the same object until the table changes."""
        if self._records is None:
            records = defaultdict(list)
            for row in filter(None, self._sockets.values()):
                records[row.connection.local.address].append(row.record)
            for connection in self._forwarded:
                records[connection.local.address].append(shared_connections.encode(connection, None))
            self._records = {address: frozenset(each) for address, each in records.items()}
        return self._records
