"""Decodes the data planes' records of ended connections."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

import msgspec

from relevo.model import Endpoint, Protocol
from relevo.model.connection_log import IPV4_PREFIX, RECORD, EndReason

_REASONS: Final = {reason.value: reason.name.lower() for reason in EndReason}


class Record(msgspec.Struct, gc=False):
    """A line of the log in JSON format. ``None`` is a value that the data plane does not have."""

    time: datetime
    protocol: Protocol
    client: Endpoint
    service: Endpoint
    server: Endpoint | None
    duration_s: float | None
    end: str
    bytes_in: int | None
    bytes_out: int | None


def decode(records: bytes) -> Iterator[Record]:
    offset = time.time() - time.monotonic()
    for client, service, server, *ports, protocol, ended, duration, reason, bytes_in, bytes_out in RECORD.iter_unpack(records):
        yield Record(
            datetime.fromtimestamp(offset + ended / 1e9, UTC),
            Protocol.TCP if protocol == socket.IPPROTO_TCP else Protocol.UDP,
            Endpoint(_address(client), ports[0]),
            Endpoint(_address(service), ports[1]),
            Endpoint(_address(server), ports[2]) if any(server) else None,
            duration // 1000 / 1e6 if duration >= 0 else None,
            _REASONS[reason],
            bytes_in if bytes_in >= 0 else None,
            bytes_out if bytes_out >= 0 else None,
        )


@lru_cache(maxsize=1024)
def _address(packed: bytes) -> str:
    return socket.inet_ntoa(packed[12:]) if packed.startswith(IPV4_PREFIX) else socket.inet_ntop(socket.AF_INET6, packed)
