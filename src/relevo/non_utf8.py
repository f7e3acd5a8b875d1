"""Lossless conversion between text and bytes that are not valid UTF-8, for files in other encodings.

Each invalid byte maps to a private-use character, U+10FE80 to U+10FEFF, because JSON and MessagePack cannot carry Python's lone
surrogates. If a file contains these characters itself, their bytes are escaped as if they were invalid.

    text_of(b"B\\xfcro")                 "B\\U0010fefcro"
    bytes_of("B\\U0010fefcro")           b"B\\xfcro"
    visible("B\\U0010fefcro \\x1b[2J")     "B\\\\xfcro \\\\x1b[2J"
"""

from __future__ import annotations

import re
from typing import Final

MARK: Final = "\ufeff"
"""The byte-order mark, which Windows editors write at the start of a file."""

# The patterns are strings, which ``re`` compiles on first use, because most runs never need them.
_BASE: Final = 0x10FE00
FOREIGN: Final = f"[{chr(_BASE + 0x80)}-{chr(_BASE + 0xFF)}]"
"""Pattern for a character that represents an invalid byte."""
_HALF: Final = "[\udc80-\udcff]"
"""Pattern for a surrogate that represents an invalid byte in a Python path (PEP 383)."""
_STEERING: Final = rf"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]|{FOREIGN}"
"""Pattern for characters that must be escaped for display."""
_BEGINNING: Final = chr(_BASE + 0x80).encode()[:2]
"""The first two UTF-8 bytes of every character that represents an invalid byte."""


def text_of(data: bytes) -> str:
    """Decode ``data`` as UTF-8, mapping invalid bytes to private-use characters."""
    if _BEGINNING not in data:
        try:
            return data.decode()
        except UnicodeDecodeError:
            pass
    text = data.decode("utf-8", "surrogateescape")
    # Escape existing private-use characters first; later they would be indistinguishable from escaped bytes.
    text = re.sub(FOREIGN, lambda match: "".join(chr(_BASE + octet) for octet in match[0].encode()), text)
    return re.sub(_HALF, lambda match: chr(ord(match[0]) - 0xDC00 + _BASE), text)


def bytes_of(text: str) -> bytes:
    """Reverse ``text_of``. Surrogate escapes in Python paths are also converted back to bytes."""
    if text.isascii():
        return text.encode()
    parts = re.split(f"((?:{FOREIGN}|{_HALF})+)", text)  # odd parts are escaped bytes, in the low 8 bits
    return b"".join(
        bytes(ord(character) & 0xFF for character in part) if number % 2 else part.encode("utf-8", "surrogatepass")
        for number, part in enumerate(parts)
    )


def has_foreign(text: str) -> bool:
    """Whether ``text`` contains a character that represents an invalid byte."""
    return not text.isascii() and re.search(FOREIGN, text) is not None


def visible(text: str) -> str:
    """Make ``text`` safe for a terminal by escaping control characters, such as ``\\x1b``. Tabs and newlines are kept.

    Invalid bytes are also escaped, as are bidirectional overrides, which can hide adjacent text.
    """
    if text.isascii() and text.isprintable():
        return text
    return re.sub(_STEERING, lambda match: written_out(match[0]), text)


def in_one_line(text: str) -> str:
    """Like ``visible``, but also escape tabs and newlines, and strip surrounding whitespace."""
    return re.sub(r"[\t\n]", lambda match: written_out(match[0]), visible(text.strip()))


def written_out(character: str) -> str:
    """Return a character as an escape, such as ``\\x1b``."""
    code = ord(character)
    if re.match(f"{FOREIGN}|{_HALF}", character):
        code &= 0xFF
    return f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}"
