"""Lossless conversion between text and bytes that are not valid UTF-8, for files in other encodings.

Each invalid byte maps to a private-use character, U+10FE80 to U+10FEFF, because JSON and MessagePack cannot carry Python's lone
surrogates. If a file contains these characters itself, their bytes are escaped as if they were invalid.

    decode_lossless(b"B\\xfcro")                    "B\\U0010fefcro"
    encode_lossless("B\\U0010fefcro")               b"B\\xfcro"
    escape_unprintable("B\\U0010fefcro \\x1b[2J")    "B\\\\xfcro \\\\x1b[2J"
"""

from __future__ import annotations

import re
from typing import Final

BOM: Final = "\ufeff"
"""The byte-order mark, which Windows editors write at the start of a file."""

# The patterns are strings, which ``re`` compiles on first use, because most runs never need them.
_BASE: Final = 0x10FE00
ESCAPED_BYTE: Final = f"[{chr(_BASE + 0x80)}-{chr(_BASE + 0xFF)}]"
"""Pattern for a character that represents an invalid byte."""
_SURROGATE: Final = "[\udc80-\udcff]"
"""Pattern for a surrogate that represents an invalid byte in a Python path (PEP 383)."""
_UNPRINTABLE: Final = rf"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]|{ESCAPED_BYTE}"
"""Pattern for characters that must be escaped for display."""
_ESCAPE_PREFIX: Final = chr(_BASE + 0x80).encode()[:2]
"""The first two UTF-8 bytes of every character that represents an invalid byte."""


def decode_lossless(data: bytes) -> str:
    """Decode ``data`` as UTF-8, mapping invalid bytes to private-use characters."""
    if _ESCAPE_PREFIX not in data:
        try:
            return data.decode()
        except UnicodeDecodeError:
            pass
    text = data.decode("utf-8", "surrogateescape")
    # Escape existing private-use characters first; later they would be indistinguishable from escaped bytes.
    text = re.sub(ESCAPED_BYTE, lambda match: "".join(chr(_BASE + octet) for octet in match[0].encode()), text)
    return re.sub(_SURROGATE, lambda match: chr(ord(match[0]) - 0xDC00 + _BASE), text)


def encode_lossless(text: str) -> bytes:
    """Reverse ``decode_lossless``. Surrogate escapes in Python paths are also converted back to bytes."""
    if text.isascii():
        return text.encode()
    parts = re.split(f"((?:{ESCAPED_BYTE}|{_SURROGATE})+)", text)  # odd parts are escaped bytes, in the low 8 bits
    return b"".join(
        bytes(ord(character) & 0xFF for character in part) if number % 2 else part.encode("utf-8", "surrogatepass")
        for number, part in enumerate(parts)
    )


def has_invalid_bytes(text: str) -> bool:
    return not text.isascii() and re.search(ESCAPED_BYTE, text) is not None


def escape_unprintable(text: str) -> str:
    """Make ``text`` safe for a terminal by escaping control characters, such as ``\\x1b``. Tabs and newlines are kept.

    Invalid bytes are also escaped, as are bidirectional overrides, which can hide adjacent text.
    """
    if text.isascii() and text.isprintable():
        return text
    return re.sub(_UNPRINTABLE, lambda match: escape_character(match[0]), text)


def escape_line(text: str) -> str:
    """Like ``escape_unprintable``, but also escape tabs and newlines, and strip surrounding whitespace."""
    return re.sub(r"[\t\n]", lambda match: escape_character(match[0]), escape_unprintable(text.strip()))


def escape_character(character: str) -> str:
    """Return a character as an escape, such as ``\\x1b``."""
    code = ord(character)
    if re.match(f"{ESCAPED_BYTE}|{_SURROGATE}", character):
        code &= 0xFF
    return f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}"


def truncate(text: str, length: int) -> str:
    """Truncate a text to ``length`` bytes of UTF-8, ending in an ellipsis if it was too long."""
    content = text.encode(errors="replace")
    if len(content) <= length:
        return text
    return f"{content[: length - 3].decode(errors='ignore')}…"  # the ellipsis takes three bytes
