"""Encodes and decodes a hello: its MessagePack, signed as in ``wire.signature``.

This is separate from ``hello`` because ``relevo status`` needs the limits in that module, but no cryptography.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from relevo.node.cluster.hello import MAX_HELLO, Hello
from relevo.wire.signature import TAG_SIZE, sign, verify

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Hello).decode


def encode(hello: Hello, key: bytes, sender: str, receiver: str) -> bytes:
    """Return the signed datagram for a hello; ``sender`` and ``receiver`` are IP addresses."""
    body = _encode(hello)
    # Reasons have no size limit of their own. Drop that of the worst problem first, because ``worst`` has it as text.
    while len(body) > MAX_HELLO - TAG_SIZE and (hello.why or hello.departures or hello.ending):
        if hello.why:
            hello = replace(hello, why=None)
        else:
            hello = replace(hello, departures=hello.departures[:-1], ending=hello.ending if hello.departures else None)
        body = _encode(hello)
    if len(body) > MAX_HELLO - TAG_SIZE:  # the writers need the space, and the prefixes are only displayed
        hello = replace(hello, announced=())
        body = _encode(hello)
    if len(body) > MAX_HELLO - TAG_SIZE:  # each node also detects outdated servers itself
        hello = replace(hello, writers=tuple(replace(claim, outdated=()) for claim in hello.writers))
        body = _encode(hello)
    if len(body) > MAX_HELLO - TAG_SIZE:  # the peers then compare only ``services`` and ``level``
        body = _encode(replace(hello, sections=(), readiness=None))
    return sign(body, key, sender, receiver)


def decode(data: bytes, key: bytes, sender: str, receiver: str, secondary_key: bytes = b"") -> Hello | str:
    """Return the hello in a datagram, or the reason for rejecting it."""
    if len(data) > MAX_HELLO:
        return "too long"
    if (body := verify(data, key, sender, receiver, secondary_key)) is None:
        return "another key"
    # Without a key, any host can have sent this.
    try:
        return _decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return "not readable"
