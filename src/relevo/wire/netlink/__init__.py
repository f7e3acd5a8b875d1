"""Netlink framing: messages, attributes, generic netlink headers. The modules of each family interpret them.

A datagram is a sequence of messages. A message ends with a sequence of attributes, which may be nested:

    0        4      6       8          12     16
    | length | type | flags | sequence | port | header of the family | attributes …     struct nlmsghdr
    | length 2 | type 2 | value | padding to 4 bytes |                                  struct nlattr

Format: include/uapi/linux/netlink.h and genetlink.h. Numbers are in host order (little endian on every platform that Relevo
runs on). The kernel's replies are validated like any other input.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

# Message flags (NLM_F_…). The upper bits have different meanings in dump requests and in create requests.
REQUEST: Final = 0x1
ACK: Final = 0x4
DUMP: Final = 0x300
REPLACE: Final = 0x100
CREATE: Final = 0x400
_EXCLUSIVE: Final = 0x200

LIST: Final = REQUEST | DUMP
"""Flags of a dump request. The reply is any number of messages, followed by DONE."""
ACKED_REQUEST: Final = REQUEST | ACK
"""Flags of a request that gets or changes one object. The reply ends with an ERROR message, whose code is 0 on success."""
ADD: Final = ACKED_REQUEST | CREATE | _EXCLUSIVE
"""Flags of a request that adds an object. It fails with EEXIST if the object exists."""
INTERRUPTED: Final = 0x10
"""Set in a reply if the dump is inconsistent because of a concurrent change (NLM_F_DUMP_INTR)."""

# Message types.
ERROR: Final = 2
DONE: Final = 3
MIN_FAMILY_TYPE: Final = 0x10
"""Lower message types are control messages of netlink itself."""

NESTED: Final = 0x8000
_TYPE_MASK: Final = 0x3FFF
"""An attribute's type without NESTED and NLA_F_NET_BYTEORDER, which some families set in replies and others do not."""

CONTROLLER: Final = 0x10
"""Message type of the generic netlink controller, which lists the other families."""
_CTRL_CMD_GETFAMILY: Final = 3
_CTRL_ATTR_FAMILY_ID, _CTRL_ATTR_FAMILY_NAME = 1, 2

_HEADER: Final = struct.Struct("=IHHII")
_GENERIC: Final = struct.Struct("=BBH")
"""``struct genlmsghdr``: command, version, reserved."""
_ATTRIBUTE: Final = struct.Struct("=HH")
_ERRNO: Final = struct.Struct("=i")
_U32: Final = struct.Struct("=I")
HEADERS: Final = _HEADER.size + _GENERIC.size


class Fault(enum.StrEnum):
    """The defect in a reply. The values appear in logs and tests, and must not change."""

    TRUNCATED = "truncated"
    """A header, or the length in it, goes beyond the end."""
    LENGTH = "length"
    """A length is shorter than its own header."""
    ATTRIBUTE_SIZE = "attribute_size"
    """The size of an attribute does not match its type."""
    MISSING_ATTRIBUTE = "missing_attribute"
    VALUE = "value"
    """An attribute has a valid size and an impossible value."""


class Malformed(ValueError):
    """A reply that cannot be decoded."""

    def __init__(self, fault: Fault, description: str = "") -> None:
        super().__init__(f"{fault.value}{f': {description}' if description else ''}")
        self.fault = fault


# -- messages ---------------------------------------------------------------------------------------------------------


class Message(NamedTuple):
    """One message of a datagram; ``payload`` follows the netlink header."""

    type: int
    flags: int
    sequence: int
    payload: memoryview


def request(family: int, flags: int, sequence: int, command: int, version: int, body: bytes) -> bytes:
    """Return a generic netlink request; ``body`` contains the attributes."""
    return message(family, REQUEST | flags, sequence, _GENERIC.pack(command, version, 0) + body)


def message(kind: int, flags: int, sequence: int, body: bytes) -> bytes:
    """Return a request for a family other than generic netlink. ``body`` is the family's header and attributes."""
    return _HEADER.pack(_HEADER.size + len(body), kind, flags, sequence, 0) + body  # the kernel fills in the socket's port id


def messages(datagram: bytes) -> Iterator[Message]:
    """Yield the messages of a datagram; ``Malformed`` at the first that is incomplete."""
    rest = memoryview(datagram)
    while rest:
        length, kind, flags, sequence, _ = unpack(_HEADER, rest, "message header")
        if length < _HEADER.size:  # otherwise the next message would overlap this one, or the loop would never end
            raise Malformed(Fault.LENGTH, "message")
        if length > len(rest):
            raise Malformed(Fault.TRUNCATED, "message")
        yield Message(kind, flags, sequence, rest[_HEADER.size : length])
        rest = rest[_aligned(length) :]


def unpack(header: struct.Struct, data: memoryview, description: str) -> tuple[Any, ...]:
    """Return the header fields at the start of ``data``. If it is truncated, raise ``Malformed`` with ``description``."""
    if len(data) < header.size:
        raise Malformed(Fault.TRUNCATED, description)
    return header.unpack_from(data)


def error_number(message: Message) -> int:
    """Return the ``errno`` of an acknowledgement or of the end of a dump; 0 is success."""
    return -int(unpack(_ERRNO, message.payload, "acknowledgement")[0])


def generic(message: Message) -> tuple[int, memoryview]:
    """Return command and attributes of a generic netlink message."""
    command, _version, _reserved = unpack(_GENERIC, message.payload, "generic header")
    return command, message.payload[_GENERIC.size :]


def get_family(name: str, sequence: int) -> bytes:
    """Return the request for the id (message type) that the kernel assigns to a generic netlink family when it is loaded."""
    return request(CONTROLLER, ACK, sequence, _CTRL_CMD_GETFAMILY, 1, text(_CTRL_ATTR_FAMILY_NAME, name))


def family_of(message: Message) -> int:
    """Decode the reply to ``get_family``."""
    number = attributes(generic(message)[1]).get(_CTRL_ATTR_FAMILY_ID)
    if number is None:
        raise Malformed(Fault.MISSING_ATTRIBUTE, "family id")
    if len(number) != 2:
        raise Malformed(Fault.ATTRIBUTE_SIZE, "family id")
    return int.from_bytes(number, "little")


# -- attributes -------------------------------------------------------------------------------------------------------


def attribute(kind: int, value: bytes) -> bytes:
    """Return one attribute, padded."""
    length = _ATTRIBUTE.size + len(value)  # without the padding
    return _ATTRIBUTE.pack(length, kind) + value + bytes(-length % 4)


def nested(kind: int, inner: bytes) -> bytes:
    return attribute(kind | NESTED, inner)


def u32(kind: int, value: int) -> bytes:
    return attribute(kind, _U32.pack(value))


def text(kind: int, value: str) -> bytes:
    """Return a string attribute, NUL-terminated as the kernel requires."""
    return attribute(kind, value.encode() + b"\0")


def attributes(data: memoryview) -> dict[int, memoryview]:
    """Return the attributes by type. If a type is repeated, the last one wins, as in the kernel."""
    values: dict[int, memoryview] = {}
    while data:
        if len(data) < _ATTRIBUTE.size:
            raise Malformed(Fault.TRUNCATED, "attribute header")
        length, kind = _ATTRIBUTE.unpack_from(data)
        if length < _ATTRIBUTE.size:
            raise Malformed(Fault.LENGTH, f"attribute {kind & _TYPE_MASK}")
        if length > len(data):
            raise Malformed(Fault.TRUNCATED, f"attribute {kind & _TYPE_MASK}")
        values[kind & _TYPE_MASK] = data[_ATTRIBUTE.size : length]
        data = data[_aligned(length) :]  # empty beyond the end: the last padding may be missing
    return values


def repeated_attributes(data: memoryview) -> Iterator[memoryview]:
    """Yield the values of a list. All its attributes have the same type, so ``attributes`` would keep only the last one."""
    while data:
        length = max(_ATTRIBUTE.size, unpack(_ATTRIBUTE, data, "attribute header")[0])
        yield data[_ATTRIBUTE.size : length]
        data = data[_aligned(length) :]


def read_u32(value: memoryview | None, description: str = "number", default: int = 0) -> int:
    """Return a 32-bit number, or ``default`` if the attribute is missing. ``description`` names it in the error."""
    if value is None:
        return default
    if len(value) != _U32.size:
        raise Malformed(Fault.ATTRIBUTE_SIZE, description)
    return int(_U32.unpack(value)[0])


def read_text(value: memoryview | None) -> str:
    """Return a string up to its first NUL; empty if the attribute is missing."""
    return "" if value is None else bytes(value).split(b"\0")[0].decode("utf-8", "replace")


def _aligned(length: int) -> int:
    return (length + 3) & ~3
