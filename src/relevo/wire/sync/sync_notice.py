"""Notices about the transfer of a whole connection table, between nodes that use the kernel's sync protocol.

A notice is a message of ``ipvs_sync`` with no entries, so kernels ignore the bytes after its header:

    |    0     | sync id  |      size (16)      |
    |    0     |    1     |          0          |
    |             "RLV"              |   kind   |
    |                  number                   |
"""

from __future__ import annotations

import enum
import struct
from typing import Final, NamedTuple

_MESSAGE: Final = struct.Struct("!xBH7sBI")
_CONSTANT: Final = b"\x00\x01\x00\x00RLV"
SIZE: Final = _MESSAGE.size
UNREQUESTED: Final = 0
"""The number for a table that a master sends because it releases its VIPs."""


class Kind(enum.IntEnum):
    REQUEST = 1
    SENDING = 2
    FINISHED = 3
    QUERY = 4
    HAS_TABLE = 5
    LACKS_TABLE = 6


class Notice(NamedTuple):
    kind: Kind
    number: int
    """The number of the request or, in a QUERY, of the master's entries."""


def encode(notice: Notice, sync_id: int) -> bytes:
    return _MESSAGE.pack(sync_id, SIZE, _CONSTANT, notice.kind, notice.number)


def decode(message: bytes, sync_id: int) -> Notice | None:
    """Return ``None`` for any other message. ``sync_id`` 0 accepts every id."""
    try:
        received_id, _, constant, kind, number = _MESSAGE.unpack(message)
        notice = Notice(Kind(kind), number)
    except (struct.error, ValueError):
        return None
    if constant != _CONSTANT or sync_id not in (0, received_id):
        return None
    return notice
