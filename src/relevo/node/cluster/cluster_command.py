"""Encodes, signs and verifies cluster commands and their responses, which share the port of the hellos.

    | tag: 32 bytes | 0xc1 | ``Command`` or ``CommandResponse`` in MessagePack |

The tag is that of ``wire.signature``. It covers the addresses of sender and receiver, so a reflected message is invalid. The
byte 0xc1 starts no MessagePack value, so a hello and a command cannot be mistaken for each other.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from relevo.model import ServerOverride
from relevo.model.cluster_commands import AccessCommand, AgedOverride, Outcome, PeerOperation
from relevo.node.cluster.hello import MAX_HELLO
from relevo.non_utf8 import truncate
from relevo.wire.signature import TAG_SIZE, sign, verify

MAX_OPERATION: Final = MAX_HELLO - 100
"""Maximum size of an encoded operation in bytes. The tag and the other fields of a ``Command`` need less than 100,
as long as the counters have at most 32 bits."""
MAX_TEXT: Final = 240
"""Maximum size in bytes of each text in a response, which has at most five."""
_MARKER: Final = b"\xc1"

S = TypeVar("S", bound=msgspec.Struct)


class Rejection(enum.StrEnum):
    """Why a command or a response was rejected."""

    UNAUTHENTICATED = "unauthenticated"
    """It is not signed with this node's key for this sender and receiver, or this node has no key."""
    MALFORMED = "malformed"
    OTHER_SESSION = "other_session"
    """It was addressed to an earlier VRRP process of this node."""
    REPLAYED = "replayed"
    LATE = "late"


class Command(msgspec.Struct, frozen=True, array_like=True, tag="command"):
    """One transmission of an operation. A retransmission has the same ``number`` and a new ``sequence``."""

    session: int
    """The sender's ``Hello.session``."""
    number: int
    sequence: int
    receiver_session: int
    hello: int
    """The number of the last hello from the receiver."""
    given_after_s: float
    """Seconds from the arrival of that hello until the command was given; negative if the command is older."""
    operation: PeerOperation


class CommandResponse(msgspec.Struct, frozen=True, array_like=True, tag="response"):
    """``session`` and ``number`` are those of the command."""

    session: int
    number: int
    outcome: Outcome


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Command | CommandResponse).decode


def is_command_message(data: bytes) -> bool:
    return data[TAG_SIZE : TAG_SIZE + 1] == _MARKER


def fits(operation: PeerOperation) -> bool:
    """Whether a command with this operation fits in a datagram."""
    return len(_encode(operation)) <= MAX_OPERATION


def first_page(commands: Iterable[ServerOverride | AccessCommand], now: float, clock: int) -> Outcome:
    """Return as many commands as fit in a response, but at least one: an empty page would end the list."""
    page = Outcome(clock=clock)
    for number, command in enumerate(commands):
        if isinstance(command, AccessCommand):
            extended = replace(page, access=(*page.access, command))
        else:
            override = replace(command, by=truncate(command.by, MAX_TEXT), reason=truncate(command.reason, MAX_TEXT))
            extended = replace(page, overrides=(*page.overrides, AgedOverride(override, now - (override.at or 0.0))))
        if number and len(_encode(extended)) > MAX_OPERATION:
            break
        page = extended
    return page


def encode(message: Command | CommandResponse, key: bytes, sender: str, receiver: str) -> bytes:
    """Return the signed datagram for a message; ``sender`` and ``receiver`` are IP addresses."""
    if isinstance(message, CommandResponse):
        outcome = _truncated(message.outcome)
        activity, reload = outcome.activity, outcome.reload
        outcome = replace(outcome, activity=activity and _truncated(activity), reload=reload and _truncated(reload))
        message = replace(message, outcome=outcome)
    return sign(_MARKER + _encode(message), key, sender, receiver)


def decode(
    data: bytes, key: bytes, sender: str, receiver: str, secondary_key: bytes = b""
) -> Command | CommandResponse | Rejection:
    """Return the message in a datagram, or the reason for rejecting it."""
    if not key or (body := verify(data, key, sender, receiver, secondary_key)) is None:
        return Rejection.UNAUTHENTICATED
    try:
        message: Command | CommandResponse = _decode(body.removeprefix(_MARKER))
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return Rejection.MALFORMED
    return message


def _truncated(value: S) -> S:
    texts = {name: text for name, text in msgspec.structs.asdict(value).items() if isinstance(text, str)}
    return replace(value, **{name: _shorten(text) for name, text in texts.items()})


def _shorten(text: str) -> str:
    """Keep a short last clause, which usually tells the operator what to do."""
    cause, separator, advice = text.rpartition("; ")
    suffix = separator + advice
    if not cause or truncate(suffix, MAX_TEXT // 2) != suffix:
        return truncate(text, MAX_TEXT)
    return truncate(cause, MAX_TEXT - len(suffix.encode(errors="replace"))) + suffix
