"""The messages of directors to each other, as bytes.

    | tag: 32 bytes | Hello in MessagePack |

The tag is an HMAC-SHA256 with the key that all directors have; without a key it is zeros. It covers the addresses of the sender
and the receiver too, so that nobody can send a director's message as another's.

This is no part of ``wire.hello``: ``relevo status`` needs the limits there, and no cryptography.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.wire.hello import MAX_HELLO, Hello

_TAG: Final = hashlib.sha256().digest_size
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Hello).decode


def encode(hello: Hello, key: bytes, sender: str, receiver: str) -> bytes:
    """Return the message from one address to another."""
    body = _encode(hello)
    # Reasons have no limit of their own. That of the worst problem goes first: ``worst`` says the same in words.
    while len(body) > MAX_HELLO - _TAG and (hello.why or hello.departures or hello.ending):
        if hello.why:
            hello = replace(hello, why=None)
        else:
            hello = replace(hello, departures=hello.departures[:-1], ending=hello.ending if hello.departures else None)
        body = _encode(hello)
    return _tag(body, key, sender, receiver) + body


def decode(data: bytes, key: bytes, sender: str, receiver: str) -> Hello | str:
    """Return the content of a message, or why it is refused."""
    tag, body = data[:_TAG], data[_TAG:]
    if len(data) > MAX_HELLO:
        return "too long"
    if not hmac.compare_digest(tag, _tag(body, key, sender, receiver)):
        return "another key"
    # Without a key anybody may have sent this.
    try:
        return _decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return "not readable"


def _tag(body: bytes, key: bytes, sender: str, receiver: str) -> bytes:
    return hmac.digest(key, f"{sender} {receiver} ".encode() + body, "sha256") if key else bytes(_TAG)
