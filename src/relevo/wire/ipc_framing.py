"""Framing of the messages between Relevo's processes: a four-byte big-endian length, then a MessagePack body."""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import cache
from typing import Any, Final

import msgspec

_LENGTH: Final = struct.Struct("!I")
LENGTH_SIZE: Final = _LENGTH.size
MAX_BODY: Final = 512 << 20
"""Maximum body size in bytes: enough for a configuration with a million servers, or a list of a million connections."""
PROBE: Final = _LENGTH.pack(0)
"""A frame without a body. The supervisor sends it to test whether a worker responds, and the worker sends it back."""


class InvalidMessage(ValueError):
    """The bytes are not a valid message: too long, not MessagePack, of the wrong type, or nested too deeply."""


@cache
def decoder(kind: Any) -> Callable[[bytes | bytearray], Any]:
    """Return a function that decodes bodies of a msgspec type, and raises only ``InvalidMessage``.

    The other process may be compromised, so no body that it sends may crash this one.
    """
    decode = msgspec.msgpack.Decoder(kind).decode

    def read(body: bytes | bytearray) -> Any:
        try:
            return decode(body)
        # msgspec has no nesting limit: Python raises RecursionError instead.
        except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError) as error:
            raise InvalidMessage(str(error)) from error

    return read


def frame(body: bytes) -> bytes:
    """Return ``body`` preceded by its length. Raise ``ValueError`` if it exceeds ``MAX_BODY``."""
    if len(body) > MAX_BODY:
        raise ValueError(f"message too large: {len(body)} bytes")
    return _LENGTH.pack(len(body)) + body


def body_size(head: bytes | bytearray) -> int:
    """Return the length in the first four bytes; ``InvalidMessage`` if it is above ``MAX_BODY``."""
    (size,) = _LENGTH.unpack_from(head)
    if size > MAX_BODY:
        raise InvalidMessage(f"message too large: {size} bytes")
    return int(size)


class Deframer:
    """Splits a stream into the bodies of its frames."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[bytes]:
        """Add bytes; return the bodies that they complete."""
        self._buffer += data
        bodies: list[bytes] = []
        while len(self._buffer) >= LENGTH_SIZE:
            end = LENGTH_SIZE + body_size(self._buffer)
            if len(self._buffer) < end:
                break
            with memoryview(self._buffer) as view:  # a slice of the buffer itself would be another copy
                bodies.append(bytes(view[LENGTH_SIZE:end]))
            del self._buffer[:end]
        return bodies
