"""Encodes a connection of the master as a record of ``ShareConnections``.

    | local port | remote port | remote address: 4 or 16 bytes | sequence number | acknowledgement number |

The two numbers are those of a segment that the master has sent. They are omitted while it does not know them.
"""

from __future__ import annotations

import struct
from ipaddress import ip_address
from typing import Final

from relevo.model import Endpoint
from relevo.model.ended_connections import SequenceNumbers
from relevo.model.local_connections import LocalConnection

RECORDS_PER_COMMAND: Final = 40
"""So many records for IPv6 fit in one datagram."""
_PORTS: Final = struct.Struct("!HH")
_NUMBERS: Final = struct.Struct("!II")


def encode(connection: LocalConnection, numbers: SequenceNumbers | None) -> bytes:
    local, remote = connection
    record = _PORTS.pack(local.port, remote.port) + ip_address(remote.address).packed
    return record if numbers is None else record + _NUMBERS.pack(*numbers)


def is_valid(record: bytes, vip: str) -> bool:
    return len(record) - _numbers_offset(vip) in (0, _NUMBERS.size)


def decode(record: bytes, vip: str) -> tuple[LocalConnection, SequenceNumbers | None]:
    """Decode a valid record."""
    offset = _numbers_offset(vip)
    local_port, remote_port = _PORTS.unpack_from(record)
    remote = Endpoint(str(ip_address(record[_PORTS.size : offset])), remote_port)
    numbers = SequenceNumbers(*_NUMBERS.unpack_from(record, offset)) if len(record) > offset else None
    return LocalConnection(Endpoint(vip, local_port), remote), numbers


def _numbers_offset(vip: str) -> int:
    return _PORTS.size + (16 if ":" in vip else 4)
