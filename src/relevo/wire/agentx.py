"""AgentX (RFC 2741), the protocol between an SNMP master agent and its subagents: the PDUs that a subagent receives and sends.

Each PDU declares its own byte order. Both orders are decoded; PDUs are sent in network byte order.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from relevo.non_utf8 import encode_lossless

Oid = tuple[int, ...]
Value = int | str | bytes | Oid | None

MAX_PAYLOAD: Final = 1 << 20
"""Longest payload that is accepted. An SNMP message has at most 64 KiB, and AgentX uses four bytes for each sub-identifier."""
MAX_SUBIDS: Final = 128
"""Longest OID (RFC 2741 §5.1)."""
_VERSION: Final = 1
_HEADER: Final = {">": struct.Struct(">BBBxIIII"), "<": struct.Struct("<BBBxIIII")}
"""Version, type, flags, session ID, transaction ID, packet ID and payload length, by byte order."""
_HEADER_SIZE: Final = 20
_NON_DEFAULT_CONTEXT: Final = 0x08
_NETWORK_BYTE_ORDER: Final = 0x10
_INTERNET: Final = (1, 3, 6, 1)
_DEFAULT_PRIORITY: Final = 127


class PduType(enum.IntEnum):
    OPEN = 1
    CLOSE = 2
    REGISTER = 3
    GET = 5
    GET_NEXT = 6
    GET_BULK = 7
    TEST_SET = 8
    COMMIT_SET = 9
    UNDO_SET = 10
    CLEANUP_SET = 11
    NOTIFY = 12
    PING = 13
    ADD_AGENT_CAPS = 16
    RESPONSE = 18


class Syntax(enum.IntEnum):
    """The type of a variable's value. The last three replace a value that does not exist."""

    INTEGER = 2
    STRING = 4
    OID = 6
    IP_ADDRESS = 64
    COUNTER32 = 65
    GAUGE32 = 66
    TIME_TICKS = 67
    COUNTER64 = 70
    NO_SUCH_OBJECT = 128
    NO_SUCH_INSTANCE = 129
    END_OF_MIB_VIEW = 130


class Error(enum.IntEnum):
    """The error status of a response: SNMP's own (RFC 3416 §3), and those of AgentX from 256."""

    NONE = 0
    GENERAL_ERROR = 5
    WRONG_TYPE = 7
    WRONG_VALUE = 10
    NO_CREATION = 11
    COMMIT_FAILED = 14
    UNDO_FAILED = 15
    NOT_WRITABLE = 17
    OPEN_FAILED = 256
    NOT_OPEN = 257
    UNSUPPORTED_CONTEXT = 262
    DUPLICATE_REGISTRATION = 263
    PARSE_ERROR = 266
    REQUEST_DENIED = 267
    PROCESSING_ERROR = 268


class CloseReason(enum.IntEnum):
    OTHER = 1
    PARSE_ERROR = 2
    PROTOCOL_ERROR = 3
    TIMEOUTS = 4
    SHUTDOWN = 5
    BY_MANAGER = 6


class MalformedPdu(ValueError):
    """A PDU violates RFC 2741. The message describes the violation."""


class VarBind(NamedTuple):
    name: Oid
    syntax: Syntax
    value: Value = None


class SearchRange(NamedTuple):
    """The OIDs after ``start``, or from ``start`` if ``include`` is set, and before ``end``. An empty ``end`` is unlimited."""

    start: Oid
    include: bool
    end: Oid


class Pdu(NamedTuple):
    """A PDU whose header is decoded. ``type`` may be any number."""

    type: int
    flags: int
    session: int
    transaction: int
    packet: int
    payload: bytes

    @property
    def order(self) -> str:
        """The byte order of the payload, as a prefix for ``struct``."""
        return ">" if self.flags & _NETWORK_BYTE_ORDER else "<"

    @property
    def has_context(self) -> bool:
        return bool(self.flags & _NON_DEFAULT_CONTEXT)


# -- decoding ----------------------------------------------------------------------------------------------------------


class PduReader:
    """Splits a byte stream into PDUs. After ``MalformedPdu``, the start of the next PDU is unknown."""

    def __init__(self) -> None:
        self._unread = b""

    @property
    def has_partial_pdu(self) -> bool:
        return bool(self._unread)

    def feed(self, received: bytes) -> list[Pdu]:
        """Add bytes; return the PDUs that they complete."""
        data, start, pdus = self._unread + received, 0, []
        while len(data) - start >= _HEADER_SIZE:
            header = _HEADER[">" if data[start + 2] & _NETWORK_BYTE_ORDER else "<"]
            version, kind, flags, session, transaction, packet, length = header.unpack_from(data, start)
            if version != _VERSION:
                raise MalformedPdu(f"the protocol version is {version} instead of {_VERSION}")
            if length > MAX_PAYLOAD:
                raise MalformedPdu(f"the payload has {length} bytes, and the limit is {MAX_PAYLOAD}")
            if length % 4:
                raise MalformedPdu(f"the payload length {length} is not a multiple of 4")
            end = start + _HEADER_SIZE + length
            if end > len(data):
                break
            pdus.append(Pdu(kind, flags, session, transaction, packet, data[start + _HEADER_SIZE : end]))
            start = end
        self._unread = data[start:]
        return pdus


def decode_search_ranges(pdu: Pdu) -> list[SearchRange]:
    """Return the ranges of a Get, GetNext or GetBulk PDU in the default context."""
    payload, order, ranges = pdu.payload, pdu.order, []
    offset = 4 if pdu.type == PduType.GET_BULK else 0
    while offset < len(payload):
        start, include, offset = _decode_oid(payload, offset, order)
        end, _, offset = _decode_oid(payload, offset, order)
        ranges.append(SearchRange(start, include, end))
    return ranges


def decode_assignments(pdu: Pdu) -> Iterator[tuple[Oid, int | None]]:
    """Yield the names and values of a TestSet PDU, up to the first value that is not an INTEGER, which is ``None``."""
    offset = 0
    while offset < len(pdu.payload):
        (syntax,) = _unpack(f"{offset}xH2x", pdu)
        name, _, offset = _decode_oid(pdu.payload, offset + 4, pdu.order)
        if syntax != Syntax.INTEGER:
            yield name, None
            return
        yield name, _unpack(f"{offset}xi", pdu)[0]
        offset += 4


def decode_bulk_counts(pdu: Pdu) -> tuple[int, ...]:
    """Return ``non_repeaters`` and ``max_repetitions`` of a GetBulk PDU."""
    return _unpack("HH", pdu)


def decode_error(pdu: Pdu) -> int:
    """Return the error status of a Response PDU."""
    return _unpack("4xH2x", pdu)[0]


def decode_close_reason(pdu: Pdu) -> int:
    return _unpack("B3x", pdu)[0]


def describe(kind: type[enum.IntEnum], number: int) -> str:
    """Return an error status or a close reason in words."""
    return next((member.name.lower().replace("_", " ") for member in kind if member == number), f"code {number}")


def _unpack(layout: str, pdu: Pdu) -> tuple[int, ...]:
    try:
        return struct.unpack_from(pdu.order + layout, pdu.payload)
    except struct.error:
        raise MalformedPdu(f"the payload of {len(pdu.payload)} bytes is too short") from None


def _decode_oid(payload: bytes, offset: int, order: str) -> tuple[Oid, bool, int]:
    """Return the OID at ``offset``, its include flag, and the offset of the next field."""
    if offset + 4 > len(payload):
        raise MalformedPdu("an OID is missing")
    count, prefix, include = payload[offset : offset + 3]
    end = offset + 4 + 4 * count
    if count > MAX_SUBIDS:
        raise MalformedPdu(f"an OID has {count} sub-identifiers, and the limit is {MAX_SUBIDS}")
    if end > len(payload):
        raise MalformedPdu("an OID is truncated")
    subids = struct.unpack_from(f"{order}{count}I", payload, offset + 4)
    return (*_INTERNET, prefix, *subids) if prefix else subids, bool(include), end


# -- encoding ----------------------------------------------------------------------------------------------------------


def encode_pdu(kind: PduType, session: int, packet: int, payload: bytes = b"", transaction: int = 0) -> bytes:
    return _HEADER[">"].pack(_VERSION, kind, _NETWORK_BYTE_ORDER, session, transaction, packet, len(payload)) + payload


def encode_response(request: Pdu, variables: bytes = b"", error: Error = Error.NONE, index: int = 0) -> bytes:
    """Return the complete Response PDU. ``index`` is the position of the variable that caused ``error``, from 1."""
    payload = struct.pack(">4xHH", error, index) + variables
    return encode_pdu(PduType.RESPONSE, request.session, request.packet, payload, request.transaction)


def open_payload(timeout_s: int, subagent: Oid, description: str) -> bytes:
    """``timeout_s`` is how long the master agent should wait for each response."""
    return struct.pack(">B3x", timeout_s) + _encode_oid(subagent) + _encode_string(description)


def register_payload(subtree: Oid) -> bytes:
    return struct.pack(">xB2x", _DEFAULT_PRIORITY) + _encode_oid(subtree)


def capabilities_payload(subtree: Oid, description: str) -> bytes:
    """Return the payload that adds a row to the master agent's ``sysORTable``."""
    return _encode_oid(subtree) + _encode_string(description)


def close_payload(reason: CloseReason) -> bytes:
    return struct.pack(">B3x", reason)


def encode_variables(variables: Iterable[VarBind]) -> bytes:
    return b"".join(
        [struct.pack(">H2x", syntax) + _encode_oid(name) + _encode_value(syntax, value) for name, syntax, value in variables]
    )


def _encode_value(syntax: Syntax, value: Value) -> bytes:
    """Counters and times wrap around, whereas integers and gauges stay at their limits (RFC 2578 §7.1)."""
    if isinstance(value, int):
        if syntax is Syntax.INTEGER:
            return struct.pack(">i", max(-(2**31), min(value, 2**31 - 1)))
        if syntax is Syntax.GAUGE32:
            return struct.pack(">I", max(0, min(value, 2**32 - 1)))
        return struct.pack(">Q", value % 2**64) if syntax is Syntax.COUNTER64 else struct.pack(">I", value % 2**32)
    if isinstance(value, tuple):
        return _encode_oid(value)
    return b"" if value is None else _encode_string(value)


def _encode_oid(oid: Oid) -> bytes:
    return struct.pack(f">B3x{len(oid)}I", len(oid), *oid)


def _encode_string(text: str | bytes) -> bytes:
    octets = encode_lossless(text) if isinstance(text, str) else text
    return struct.pack(">I", len(octets)) + octets + bytes(-len(octets) % 4)
