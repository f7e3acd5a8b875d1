"""Decodes the files that people write: UTF-8, with or without a byte-order mark, and with any line ending.

Other bytes, such as Latin-1 in a comment or a password, are preserved (``non_utf8``). UTF-16 and UTF-32 are refused.
"""

from __future__ import annotations

import codecs
import re
from typing import Final

import msgspec

from relevo.non_utf8 import BOM, decode_lossless, encode_lossless, has_invalid_bytes

_WIDE_START: Final = rb"\xff\xfe|\xfe\xff|\0+\xfe\xff|\0*[\t-~]\0+[\t-~]"
"""The start of a text in UTF-16 or UTF-32: a byte-order mark, or ASCII characters between NUL bytes."""
_NOT_UTF_8: Final = "the file is not in UTF-8: save it as UTF-8"


class InvalidText(ValueError):
    """A file is not in UTF-8."""


class DecodedFile(msgspec.Struct, frozen=True):
    """The text of a file, with line feeds and without a byte-order mark, and how the file was saved."""

    text: str
    has_bom: bool = False
    line_end: str = "\n"

    def to_bytes(self, text: str) -> bytes:
        """Encode ``text`` as this file was saved. For ``self.text`` the result is the original bytes."""
        return encode_lossless((BOM if self.has_bom else "") + text.replace("\n", self.line_end))


def require_utf_8(beginning: bytes) -> None:
    """Raise ``InvalidText`` if a file that begins with these bytes is in UTF-16 or UTF-32."""
    if re.match(_WIDE_START, beginning):
        raise InvalidText(_NOT_UTF_8)


def decode_text_file(data: bytes) -> DecodedFile:
    """Raise ``InvalidText`` for UTF-16 or UTF-32."""
    require_utf_8(data)
    text = decode_lossless(data)
    line_end = _line_end_of(text)
    return DecodedFile(text.removeprefix(BOM).replace(line_end, "\n"), text.startswith(BOM), line_end)


def plain_text(data: bytes) -> str:
    """Decode a file strictly; ``InvalidText`` names the first line that is not UTF-8."""
    text = decode_text_file(data).text
    for number, line in enumerate(text.split("\n"), 1):
        if has_invalid_bytes(line):
            raise InvalidText(f"invalid UTF-8 in line {number}: save the file as UTF-8")
    return text


def without_bom(data: bytes) -> bytes:
    """Return a file that is either ASCII or binary, such as a key. Raise ``InvalidText`` for ASCII in UTF-16 or UTF-32.

    Binary data is returned unchanged, because it may begin like a byte-order mark by chance.
    """
    characters = data.lstrip(b"\0\xff\xfe").removeprefix(codecs.BOM_UTF8).replace(b"\0", b"")
    if not re.fullmatch(rb"[\s!-~]*", characters):
        return data
    if b"\0" in data:
        require_utf_8(data)
    return decode_text_file(data).text.encode() if data.startswith(codecs.BOM_UTF8) else data


def _line_end_of(text: str) -> str:
    """Return the line ending used by all lines; a line feed if they are mixed."""
    returns, feeds = text.count("\r"), text.count("\n")
    if returns and not feeds:
        return "\r"
    return "\r\n" if returns and returns == feeds == text.count("\r\n") else "\n"
