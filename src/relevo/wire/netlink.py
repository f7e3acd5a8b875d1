"""Netlink framing: messages, attributes, generic netlink headers. The modules of each family interpret them.

A datagram is a row of messages, a message ends with a row of attributes, and the value of an attribute may be attributes again:

    0        4      6       8          12     16
    | length | type | flags | sequence | port | header of the family | attributes …     struct nlmsghdr
    | length 2 | type 2 | value | padding to 4 bytes |                                  struct nlattr

Format: include/uapi/linux/netlink.h and genetlink.h. Numbers are in host order (little endian on every machine that Relevo
runs on). The kernel's answers are checked like any other input.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

# Flags of messages (NLM_F_…). The upper ones mean one thing in a request to list, and another in a request to create.
REQUEST: Final = 0x1
ACK: Final = 0x4
DUMP: Final = 0x300
REPLACE: Final = 0x100
CREATE: Final = 0x400
_EXCLUSIVE: Final = 0x200

LIST: Final = REQUEST | DUMP
"""Asks for everything: the answer is many messages, and then DONE."""
ASK: Final = REQUEST | ACK
"""Asks for one thing, or changes one. The answer ends with an ERROR, whose number is 0 if all went well."""
ADD: Final = ASK | CREATE | _EXCLUSIVE
"""Adds a thing; EEXIST if it is there already."""
INTERRUPTED: Final = 0x10
"""Of an answer: the dump is inconsistent, something changed meanwhile (NLM_F_DUMP_INTR)."""

# Message types.
ERROR: Final = 2
DONE: Final = 3
LEAST_FAMILY: Final = 0x10
"""Lower message types are control messages of netlink itself."""

NESTED: Final = 0x8000
_TYPE_MASK: Final = 0x3FFF
"""An attribute's type without NESTED and NLA_F_NET_BYTEORDER, which some families set in answers and others do not."""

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
    """Defect of an answer. The values are names in logs and tests; they do not change."""

    TRUNCATED = "truncated"
    """A header, or the length in it, goes beyond the end."""
    LENGTH = "length"
    """A length is shorter than its own header."""
    SIZE = "attribute_size"
    """The size of an attribute is not that of its type."""
    MISSING = "missing_attribute"
    VALUE = "value"
    """An attribute has a valid size and an impossible value."""


class Malformed(ValueError):
    """An answer that cannot be decoded."""

    def __init__(self, fault: Fault, what: str = "") -> None:
        super().__init__(f"{fault.value}{f': {what}' if what else ''}")
        self.fault = fault


# -- messages ---------------------------------------------------------------------------------------------------------


class Message(NamedTuple):
    """One message of a datagram; ``payload`` follows the netlink header."""

    type: int
    flags: int
    sequence: int
    payload: memoryview


def request(family: int, flags: int, sequence: int, command: int, version: int, body: bytes) -> bytes:
    """Return a generic netlink request; ``body`` is attributes."""
    return message(family, REQUEST | flags, sequence, _GENERIC.pack(command, version, 0) + body)


def message(kind: int, flags: int, sequence: int, body: bytes) -> bytes:
    """Return a request of another family than generic netlink; ``body`` is the family's header and attributes."""
    return _HEADER.pack(_HEADER.size + len(body), kind, flags, sequence, 0) + body  # the kernel knows the port of the socket


def messages(datagram: bytes) -> Iterator[Message]:
    """Yield the messages of a datagram; ``Malformed`` at the first that is incomplete."""
    rest = memoryview(datagram)
    while rest:
        length, kind, flags, sequence, _ = unpack(_HEADER, rest, "message header")
        if length < _HEADER.size:  # the next message would begin in this one, or be this one again without end
            raise Malformed(Fault.LENGTH, "message")
        if length > len(rest):
            raise Malformed(Fault.TRUNCATED, "message")
        yield Message(kind, flags, sequence, rest[_HEADER.size : length])
        rest = rest[_aligned(length) :]


def unpack(header: struct.Struct, data: memoryview, what: str) -> tuple[Any, ...]:
    """Return the fields of the header at the start of ``data``; ``Malformed``, which names ``what``, if it is cut off."""
    if len(data) < header.size:
        raise Malformed(Fault.TRUNCATED, what)
    return header.unpack_from(data)


def error_number(message: Message) -> int:
    """Return the ``errno`` of an acknowledgement or of the end of a dump; 0 is success."""
    return -int(unpack(_ERRNO, message.payload, "acknowledgement")[0])


def generic(message: Message) -> tuple[int, memoryview]:
    """Return command and attributes of a generic netlink message."""
    command, _version, _reserved = unpack(_GENERIC, message.payload, "generic header")
    return command, message.payload[_GENERIC.size :]


def ask_family(name: str, sequence: int) -> bytes:
    """Return the request for the message type (id) of a generic netlink family, which the kernel chooses when it loads it."""
    return request(CONTROLLER, ACK, sequence, _CTRL_CMD_GETFAMILY, 1, text(_CTRL_ATTR_FAMILY_NAME, name))


def family_of(message: Message) -> int:
    """Decode the answer to ``ask_family``."""
    number = attributes(generic(message)[1]).get(_CTRL_ATTR_FAMILY_ID)
    if number is None:
        raise Malformed(Fault.MISSING, "family id")
    if len(number) != 2:
        raise Malformed(Fault.SIZE, "family id")
    return int.from_bytes(number, "little")


# -- attributes -------------------------------------------------------------------------------------------------------


def attribute(kind: int, value: bytes) -> bytes:
    """Return one attribute, padded."""
    length = _ATTRIBUTE.size + len(value)  # without the padding
    return _ATTRIBUTE.pack(length, kind) + value + bytes(-length % 4)


def nested(kind: int, inner: bytes) -> bytes:
    """Return an attribute whose value is attributes."""
    return attribute(kind | NESTED, inner)


def u32(kind: int, value: int) -> bytes:
    """Return an attribute with a number of 32 bits."""
    return attribute(kind, _U32.pack(value))


def text(kind: int, value: str) -> bytes:
    """Return an attribute with a text; the kernel wants the zero at its end."""
    return attribute(kind, value.encode() + b"\0")


def attributes(data: memoryview) -> dict[int, memoryview]:
    """Return attributes by type. The last one of a type counts, as in the kernel."""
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


def read_u32(value: memoryview | None, what: str = "number", default: int = 0) -> int:
    """Return a number of 32 bits, or ``default`` without one; ``what`` names it in the error."""
    if value is None:
        return default
    if len(value) != _U32.size:
        raise Malformed(Fault.SIZE, what)
    return int(_U32.unpack(value)[0])


def read_text(value: memoryview | None) -> str:
    """Return a text up to its first zero, empty without one."""
    return "" if value is None else bytes(value).split(b"\0")[0].decode("utf-8", "replace")


def _aligned(length: int) -> int:
    return (length + 3) & ~3
