"""``UDP_CHECK``: a server is up unless it refuses a datagram, or when it answers with the right bytes.

::

    UDP_CHECK {
        payload 00010203
        require_reply 0001XX
    }
"""

from __future__ import annotations

from typing import Final

from relevo.config.language.arguments import Argument, integer
from relevo.config.language.cursor import Cursor
from relevo.config.language.fields import Fields
from relevo.config.language.registry import ASSEMBLED, Block, Keyword
from relevo.config.services.checks import CONNECTION, Common, Kind, register, timing
from relevo.config.text.diagnostics import Severity
from relevo.model.checks import CheckTiming, UdpCheck

MOST: Final = 65_507
"""Bytes in a datagram over IPv4: 65535 without the headers of IP and UDP."""


def _digits(cursor: Cursor) -> str:
    words = [cursor.word("bytes in hexadecimal"), *cursor.rest()]
    digits = "".join("".join(words).split())  # a word in quotes has blanks of its own
    if len(digits) % 2 or len(digits) > 2 * MOST:
        hint = "two hexadecimal digits for each, with or without blanks"
        raise cursor.reject(f"'{digits[:40]}' is not a sequence of bytes", hint)
    return digits


def _payload(cursor: Cursor) -> bytes:
    digits = _digits(cursor)
    try:
        return bytes.fromhex(digits)
    except ValueError:
        raise cursor.reject(f"'{digits[:40]}' is not hexadecimal", "two hexadecimal digits for each byte") from None


def _reply(cursor: Cursor) -> tuple[bytes, bytes]:
    """Read the bytes of a reply, and those that are ignored in it: ``X`` stands for any digit."""
    if not cursor.more():
        return b"", b""
    digits = _digits(cursor)
    masked = digits.upper()
    try:
        value = bytes.fromhex(masked.replace("X", "0"))
    except ValueError:
        raise cursor.reject(f"'{digits[:40]}' is not hexadecimal", "two hexadecimal digits for each byte, X for any") from None
    ignored = bytes.fromhex("".join("F" if digit == "X" else "0" for digit in masked))
    return value, ignored if any(ignored) else b""


REPLY: Final = Keyword(
    "require_reply",
    Argument(_reply, "[HEX]", "", "X: any digit"),
    "the server must answer, with these bytes",
    target=ASSEMBLED,
    default_text="off",
)
SHORTEST: Final = Keyword("min_reply_length", integer(0, 65_535, "a length"), "bytes that a declared reply has at least")
LONGEST: Final = Keyword("max_reply_length", integer(0, 65_535, "a length"), "bytes that it has at most")
PAYLOAD: Final = Keyword("payload", Argument(_payload, "HEX", written=lambda sent: f"{len(sent)} bytes"), "what is sent")
UDP_CHECK: Final = Block(
    "UDP_CHECK",
    (*CONNECTION, *timing(), PAYLOAD, REPLY, SHORTEST, LONGEST),
    (UdpCheck, CheckTiming),
)  # fmt: skip


def _build(fields: Fields, common: Common) -> UdpCheck:
    reply, ignored = fields.given(REPLY, (b"", b""))
    check = fields.into(
        UdpCheck, timing=common.timing, connect=common.connect, bind=common.bind,
        require_reply=REPLY.key in fields, reply=reply, ignored=ignored,
    )  # fmt: skip
    if check.min_reply_length > check.max_reply_length:
        message = (
            f"no reply has at least {check.min_reply_length} bytes and at most {check.max_reply_length}: the check always fails"
        )
        fields.report(Severity.ERROR, SHORTEST.key if SHORTEST.key in fields else LONGEST.key, message, "write a greater maximum")
    return check


register(Kind("UDP_CHECK", "up unless the server refuses a datagram", UDP_CHECK, _build))
