"""Holds the records of the proxy's ended connections until the daemon reads them for the connection log."""

from __future__ import annotations

import socket
import time
from functools import lru_cache

from relevo.model import Protocol
from relevo.model.connection_log import BUFFER_SIZE, IPV4_PREFIX, MAX_BATCH, RECORD, EndReason, LogBatch
from relevo.planes.user_space_server import Server, address_number
from relevo.planes.user_space_table import Service

Outcome = tuple[EndReason, int, int]
"""How a connection ended, and the bytes from and to its client."""


class LogBuffer:
    """Callers test ``enabled`` before they ``add``, so that a disabled log costs no call."""

    def __init__(self) -> None:
        self.enabled = False
        self._records = bytearray()
        self._lost = 0

    def add(self, client: tuple[int, int], service: Service, server: Server | None, duration_s: float, outcome: Outcome) -> None:
        if len(self._records) >= BUFFER_SIZE:
            self._lost += 1
            return
        key, (address, port) = service.entry.key, client
        self._records += RECORD.pack(
            address.to_bytes(16) if key.is_ipv6 else IPV4_PREFIX + address.to_bytes(4),
            _packed(key.endpoint.address),
            _packed(server.entry.endpoint.address) if server else b"",
            port,
            key.endpoint.port,
            server.entry.endpoint.port if server else 0,
            socket.IPPROTO_TCP if key.protocol is Protocol.TCP else socket.IPPROTO_UDP,
            time.monotonic_ns(),
            int(duration_s * 1e9),
            *outcome,
        )

    def take(self) -> LogBatch:
        """Remove and return a batch of records, or all of them if the log is no longer enabled."""
        size = MAX_BATCH * RECORD.size if self.enabled else None
        batch, self._lost = LogBatch(bytes(self._records[:size]), self._lost), 0
        del self._records[:size]
        return batch


@lru_cache(maxsize=1024)
def _packed(address: str) -> bytes:
    number = address_number(address)
    return number.to_bytes(16) if ":" in address else IPV4_PREFIX + number.to_bytes(4)
