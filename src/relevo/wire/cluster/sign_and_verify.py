"""Encodes, signs and verifies the hello messages between nodes.

    | tag: 32 bytes | Hello in MessagePack |

The tag is an HMAC-SHA256 with the cluster's shared key, or zeros without a key. It also covers the addresses of the sender and
the receiver, so that one node's message cannot be replayed as another's.

This is separate from ``hello`` because ``relevo status`` needs the limits in that module, but no cryptography.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.wire.cluster.hello import MAX_HELLO, Hello

TAG_SIZE: Final = hashlib.sha256().digest_size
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


def sign(body: bytes, key: bytes, sender: str, receiver: str) -> bytes:
    """Return ``body`` preceded by its tag."""
    return _tag(body, key, sender, receiver) + body


def verify(data: bytes, key: bytes, sender: str, receiver: str, secondary_key: bytes = b"") -> bytes | None:
    """Return the body after the tag; ``None`` if the tag matches neither key."""
    tag, body = data[:TAG_SIZE], data[TAG_SIZE:]
    keys = (key, secondary_key) if secondary_key else (key,)  # an empty key accepts unsigned messages
    is_authentic = any(hmac.compare_digest(tag, _tag(body, each, sender, receiver)) for each in keys)
    return body if is_authentic else None


def _tag(body: bytes, key: bytes, sender: str, receiver: str) -> bytes:
    return hmac.digest(key, f"{sender} {receiver} ".encode() + body, "sha256") if key else bytes(TAG_SIZE)
