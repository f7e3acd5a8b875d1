"""``UDP_CHECK``: a server is up unless it refuses a datagram. With ``require_reply`` it must send the expected reply.

::

    UDP_CHECK {
        payload 00010203
        require_reply 0001XX
    }
"""

from __future__ import annotations

from typing import Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, integer
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import ASSEMBLED, Block, Keyword
from relevo.config.services.checks import CONNECTION, CommonSettings, register, timing
from relevo.config.text.diagnostics import Severity
from relevo.model.checks import CheckTiming, UdpCheck

MAX_PAYLOAD: Final = 65_507
"""Maximum UDP payload over IPv4: 65535 bytes minus the IP and UDP headers."""


def _digits(cursor: Cursor) -> str:
    words = [cursor.word("bytes in hexadecimal"), *cursor.rest()]
    digits = "".join("".join(words).split())  # a quoted word may contain spaces
    if len(digits) % 2 or len(digits) > 2 * MAX_PAYLOAD:
        hint = "use two hexadecimal digits per byte, with or without spaces"
        raise cursor.reject(f"invalid byte sequence '{digits[:40]}'", hint)
    return digits


def _payload(cursor: Cursor) -> bytes:
    digits = _digits(cursor)
    try:
        return bytes.fromhex(digits)
    except ValueError:
        raise cursor.reject(f"'{digits[:40]}' is not hexadecimal", "use two hexadecimal digits per byte") from None


def _reply(cursor: Cursor) -> tuple[bytes, bytes]:
    """Read the expected reply and a mask of the bits to ignore. ``X`` matches any digit."""
    if not cursor.has_more():
        return b"", b""
    digits = _digits(cursor)
    masked = digits.upper()
    try:
        value = bytes.fromhex(masked.replace("X", "0"))
    except ValueError:
        message = f"'{digits[:40]}' is not hexadecimal"
        raise cursor.reject(message, "use two hexadecimal digits per byte; X matches any digit") from None
    ignored = bytes.fromhex("".join("F" if digit == "X" else "0" for digit in masked))
    return value, ignored if any(ignored) else b""


REPLY: Final = Keyword(
    "require_reply",
    Argument(_reply, "[HEX]", "", "X: any digit"),
    "the UDP check passes only if the server replies; if bytes are given, the reply must match them",
    target=ASSEMBLED,
    default_text="off",
)
MIN_REPLY_LENGTH: Final = Keyword(
    "min_reply_length", integer(0, 65_535, "a length"), "minimum length in bytes of the reply that `require_reply` expects"
)
MAX_REPLY_LENGTH: Final = Keyword(
    "max_reply_length", integer(0, 65_535, "a length"), "maximum length in bytes of the reply that `require_reply` expects"
)
PAYLOAD: Final = Keyword(
    "payload",
    Argument(_payload, "HEX", format=lambda sent: f"{len(sent)} bytes"),
    "payload of the datagram that the UDP check sends",
)
UDP_CHECK: Final = Block(
    "UDP_CHECK",
    (*CONNECTION, *timing(), PAYLOAD, REPLY, MIN_REPLY_LENGTH, MAX_REPLY_LENGTH),
    (UdpCheck, CheckTiming),
)  # fmt: skip


def _build(fields: Fields, common: CommonSettings) -> UdpCheck:
    reply, ignored = fields.given(REPLY, (b"", b""))
    check = fields.into(
        UdpCheck, timing=common.timing, connect=common.connect, bind=common.bind,
        require_reply=REPLY.key in fields, reply=reply, ignored=ignored,
    )  # fmt: skip
    if check.min_reply_length > check.max_reply_length:
        message = (
            f"min_reply_length {check.min_reply_length} exceeds max_reply_length {check.max_reply_length}: the check always fails"
        )
        fields.report(
            Severity.ERROR,
            MIN_REPLY_LENGTH.key if MIN_REPLY_LENGTH.key in fields else MAX_REPLY_LENGTH.key,
            message,
            "increase max_reply_length",
        )
    return check


register(UDP_CHECK, "health check that sends a UDP datagram and passes unless it is refused; see also `require_reply`", _build)
