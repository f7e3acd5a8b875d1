"""The settings of the connection log, and the records in which a data plane reports the connections that have ended."""

import enum
from struct import Struct
from typing import Final

import msgspec

RECORD: Final = Struct("!16s16s16sHHHHqqqqq")
"""The addresses of client, service and server (IPv4-mapped; zeros if unknown), their ports, the IP protocol, the monotonic time
of the end and the duration in nanoseconds, the ``EndReason``, and the bytes from and to the client. An unknown number is -1.
"""
IPV4_PREFIX: Final = bytes(10) + b"\xff\xff"
BUFFER_SIZE: Final = 40_000 * RECORD.size
"""Bytes of records that the data plane can hold for the supervisor, and the supervisor for the log and for watchers."""
MAX_BATCH: Final = 10_000
"""Records per read. This limits the CPU time that a flood of connections takes from the balancer and the supervisor."""


class ConnectionLog(msgspec.Struct, frozen=True):
    destination: str
    """``journal``, or an absolute path."""
    format: str = "text"

    @property
    def file(self) -> str:
        return "" if self.destination == "journal" else self.destination


class EndReason(enum.IntEnum):
    """How a connection ended. The log shows the names in lower case, and the data planes' C code uses the numbers."""

    CLOSED = 0
    CLIENT_RESET = 1
    SERVER_RESET = 2
    CONNECT_FAILED = 3
    TIMEOUT = 4
    EVICTED = 5
    SERVER_REMOVED = 6
    DROPPED = 7
    REFUSED = 8
    SHUTDOWN = 9


class LogBatch(msgspec.Struct, frozen=True, tag=True):
    """Concatenated records, and the number of records that did not fit into the data plane's buffer since the last batch."""

    records: bytes = b""
    lost: int = 0
