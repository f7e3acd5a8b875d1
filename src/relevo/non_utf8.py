"""Bytes that are no UTF-8, as text and back: a file in another encoding has them, and none may be lost.

Each becomes one character for private use, U+10FE80 to U+10FEFF. Python's own way, half a surrogate, is nothing that JSON or
MessagePack can carry. Where a file has these very characters, their bytes count as if they were no UTF-8.

    text_of(b"B\\xfcro")                 "B\\U0010fefcro"
    bytes_of("B\\U0010fefcro")           b"B\\xfcro"
    visible("B\\U0010fefcro \\x1b[2J")     "B\\\\xfcro \\\\x1b[2J"
"""

from __future__ import annotations

import re
from typing import Final

MARK: Final = "\ufeff"
"""A byte-order mark: editors of Windows write one at the beginning of a file."""

# Patterns are texts, which ``re`` compiles at their first use: most runs never need them.
_BASE: Final = 0x10FE00
FOREIGN: Final = f"[{chr(_BASE + 0x80)}-{chr(_BASE + 0xFF)}]"
"""Pattern of a character that stands for a byte."""
_HALF: Final = "[\udc80-\udcff]"
"""Pattern of a character that stands for one in paths, as Python has them (PEP 383)."""
_STEERING: Final = rf"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]|{FOREIGN}"
"""Pattern of what is not printed as it is."""
_BEGINNING: Final = chr(_BASE + 0x80).encode()[:2]
"""The first two bytes of every character that stands for a byte, in UTF-8."""


def text_of(data: bytes) -> str:
    """Return ``data`` as text: UTF-8, and characters of their own for the bytes that are none."""
    if _BEGINNING not in data:
        try:
            return data.decode()
        except UnicodeDecodeError:
            pass
    text = data.decode("utf-8", "surrogateescape")
    # First the characters that the data have themselves: afterwards they could not be told from those for bytes.
    text = re.sub(FOREIGN, lambda match: "".join(chr(_BASE + octet) for octet in match[0].encode()), text)
    return re.sub(_HALF, lambda match: chr(ord(match[0]) - 0xDC00 + _BASE), text)


def bytes_of(text: str) -> bytes:
    """Return the bytes that ``text_of`` made into ``text``, and those of a path as Python has it."""
    if text.isascii():
        return text.encode()
    parts = re.split(f"((?:{FOREIGN}|{_HALF})+)", text)  # every second one stands for bytes, which are the lowest eight bits
    return b"".join(
        bytes(ord(character) & 0xFF for character in part) if number % 2 else part.encode("utf-8", "surrogatepass")
        for number, part in enumerate(parts)
    )


def has_foreign(text: str) -> bool:
    """Whether a character of ``text`` stands for a byte that is no UTF-8."""
    return not text.isascii() and re.search(FOREIGN, text) is not None


def visible(text: str) -> str:
    """Return ``text`` for a terminal: what would steer it is written out, such as ``\\x1b``. Tabs and ends of lines stay.

    So are bytes that are no UTF-8, and characters that turn the direction of writing and so hide what stands beside them.
    """
    if text.isascii() and text.isprintable():
        return text
    return re.sub(_STEERING, lambda match: written_out(match[0]), text)


def in_one_line(text: str) -> str:
    """Return ``text`` as a part of a line: tabs and ends of lines are written out too, blanks at its ends are gone."""
    return re.sub(r"[\t\n]", lambda match: written_out(match[0]), visible(text.strip()))


def written_out(character: str) -> str:
    """Return a character as an escape, such as ``\\x1b``."""
    code = ord(character)
    if re.match(f"{FOREIGN}|{_HALF}", character):
        code &= 0xFF
    return f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}"
