"""Wire format of authenticated connection sync between Relevo nodes.

IPVS's protocol carries neither the sender's identity nor a sequence number. A message has both: a session (random, chosen when
the sender starts), an increasing sequence number, and an authentication tag over all of it (HMAC-SHA-256, truncated to 128 bits,
RFC 2104 §5). An ``Entries`` message contains the complete IPVS sync message that is sent without a key.

      0          1          2          3
    |     R          L          V          1    |
    |   kind   | sync id  |          0          |
    |           session: 8 bytes                |
    |           sequence: 8 bytes               |
    |           body, by its kind …             |
    |           tag: 16 bytes                   |

The kernel drops such a datagram as a malformed sync message, because it finds "V1" where it expects the datagram's size.
"""

from __future__ import annotations

import enum
import hashlib
import hmac
import struct
from typing import Final

import msgspec

MAGIC: Final = b"RLV1"
SESSION_BYTES: Final = 8
TAG_BYTES: Final = 16
_HEAD: Final = struct.Struct(f"!4sBBH{SESSION_BYTES}sQ")
_NUMBER: Final = struct.Struct("!Q")
_HELLO: Final = struct.Struct("!BBQ")
"""Flags, number of sessions that follow, number of ``Entries`` messages sent."""
_SEEN: Final = struct.Struct(f"!{SESSION_BYTES}sQ")
_RESYNC_END: Final = struct.Struct("!QQB")
OVERHEAD: Final = _HEAD.size + _NUMBER.size + TAG_BYTES
"""Bytes that a message adds to the IPVS sync message in it."""
MAX_SEEN: Final = 32
"""Maximum number of sessions in a hello."""
MAX_MISSING: Final = 64
"""Maximum numbers in a ``RetransmitRequest``: the replies come in a burst, and a socket buffer may hold barely a hundred."""
_MASTER, _SYNC_RUNNING, _RESENDS, _BEHIND, _BUSY = _FLAGS = 1, 2, 4, 8, 16
"""``_RESENDS`` is always set. Without it, 0.4.0 requests no retransmission."""


class MessageDropReason(enum.StrEnum):
    """Why a datagram is not a valid message. The values appear in status and metrics, so they are stable."""

    UNAUTHENTICATED = "unauthenticated"
    """No authentication tag: the datagram comes from a kernel, or from a node without the key."""
    BAD_TAG = "bad_tag"
    """The tag does not verify: the sender has a different key, or forged the message."""
    MESSAGE_KIND = "message_kind"
    MESSAGE_BODY = "message_body"


class Hello(msgspec.Struct, frozen=True):
    """A periodic keepalive, which also acknowledges the messages that the sender has received."""

    master: bool
    sent: int  # how many ``Entries`` the sender has sent
    seen: tuple[tuple[bytes, int], ...] = ()  # for each session, the number up to which the sender has all ``Entries``
    sync_running: bool = False  # the sender is answering a ``ResyncRequest``
    behind: bool = False  # the sender has connections that it could not send in time
    busy: bool = False  # messages are queueing up in the sender's receive buffer


class Entries(msgspec.Struct, frozen=True):
    """An IPVS sync message. ``number`` counts the ``Entries`` messages of this session, from 1."""

    number: int
    ipvs_message: bytes


class ResyncRequest(msgspec.Struct, frozen=True):
    """Requests all connections from the node with this ``session``."""

    session: bytes


class ResyncEnd(msgspec.Struct, frozen=True):
    """Ends a resync that consisted of the ``Entries`` messages ``first`` to ``last``; it was empty if ``first`` > ``last``.

    ``full`` is false if the resync failed, or contained only connections that had not been sent before.
    """

    first: int
    last: int
    full: bool = True


class RetransmitRequest(msgspec.Struct, frozen=True):
    """Requests a retransmission of the ``Entries`` messages with these ``numbers`` from the node with this ``session``."""

    session: bytes
    numbers: tuple[int, ...]


Body = Hello | Entries | ResyncRequest | ResyncEnd | RetransmitRequest
_KINDS: Final[dict[type[Body], int]] = {Hello: 1, Entries: 2, ResyncRequest: 3, ResyncEnd: 4, RetransmitRequest: 5}
_OF_KIND: Final = {number: kind for kind, number in _KINDS.items()}


class Message(msgspec.Struct, frozen=True):
    """One datagram. ``sequence`` increases with every message of a session."""

    session: bytes
    sync_id: int
    sequence: int
    body: Body


def authenticate(message: Message, key: bytes) -> bytes:
    """Return ``message`` as bytes, with its authentication tag."""
    head = _HEAD.pack(MAGIC, _KINDS[type(message.body)], message.sync_id, 0, message.session, message.sequence)
    data = head + _encode_body(message.body)
    return data + _tag(data, key)


def verify(data: bytes, key: bytes) -> Message | MessageDropReason:
    """Return the message in a datagram if its tag verifies under ``key``, otherwise the reason for rejecting it."""
    if data[: len(MAGIC)] != MAGIC or len(data) < _HEAD.size + TAG_BYTES:
        return MessageDropReason.UNAUTHENTICATED
    text, tag = data[:-TAG_BYTES], data[-TAG_BYTES:]
    if not hmac.compare_digest(tag, _tag(text, key)):
        return MessageDropReason.BAD_TAG
    # From here on, the sender is a node with the key. It may still run a later release.
    _, number, sync_id, _, session, sequence = _HEAD.unpack_from(text)
    kind = _OF_KIND.get(number)
    if kind is None:
        return MessageDropReason.MESSAGE_KIND
    body = _decode_body(kind, text[_HEAD.size :])
    return MessageDropReason.MESSAGE_BODY if body is None else Message(session, sync_id, sequence, body)


def _tag(data: bytes, key: bytes) -> bytes:
    return hmac.digest(key, data, hashlib.sha256)[:TAG_BYTES]


def _encode_body(body: Body) -> bytes:
    match body:
        case Hello(master=master, sent=sent, seen=seen, sync_running=sync_running, behind=behind, busy=busy):
            flags = _MASTER * master | _SYNC_RUNNING * sync_running | _RESENDS | _BEHIND * behind | _BUSY * busy
            return _HELLO.pack(flags, len(seen), sent) + b"".join(_SEEN.pack(session, number) for session, number in seen)
        case Entries(number=number, ipvs_message=ipvs_message):
            return _NUMBER.pack(number) + ipvs_message
        case ResyncRequest(session=session):
            return session
        case ResyncEnd(first=first, last=last, full=full):
            return _RESYNC_END.pack(first, last, full)
        case RetransmitRequest(session=session, numbers=numbers):
            return session + b"".join(map(_NUMBER.pack, numbers))


def _decode_body(kind: type[Body], data: bytes) -> Body | None:
    """Return the body, ``None`` when its length is wrong for its kind."""
    if kind is Hello and len(data) >= _HELLO.size:
        flags, count, sent = _HELLO.unpack_from(data)
        if len(data) != _HELLO.size + count * _SEEN.size or count > MAX_SEEN:
            return None
        seen = tuple(_SEEN.iter_unpack(data[_HELLO.size :]))
        master, sync_running, _, behind, busy = (bool(flags & flag) for flag in _FLAGS)
        return Hello(master, sent, seen, sync_running, behind, busy)
    if kind is Entries and len(data) >= _NUMBER.size:
        return Entries(_NUMBER.unpack_from(data)[0], data[_NUMBER.size :])
    if kind is ResyncRequest and len(data) == SESSION_BYTES:
        return ResyncRequest(data)
    if kind is ResyncEnd and len(data) == _RESYNC_END.size:
        first, last, full = _RESYNC_END.unpack(data)
        return ResyncEnd(first, last, bool(full))
    if kind is RetransmitRequest and len(data) - SESSION_BYTES in range(0, (MAX_MISSING + 1) * _NUMBER.size, _NUMBER.size):
        return RetransmitRequest(data[:SESSION_BYTES], tuple(number for (number,) in _NUMBER.iter_unpack(data[SESSION_BYTES:])))
    return None
