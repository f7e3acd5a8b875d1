"""Decodes text files as editors save them: with a byte-order mark, in UTF-16 or UTF-32, or with CR or CRLF line ends.

All files that people write are read through this module, so that they are treated alike:

    plain_text(data)          a file that must be valid text
    as_utf_8(data)            a file that may be text or binary, such as a key
    decode_text_file(data)    a file that is written back in the same encoding, as by ``relevo fmt``
"""

from __future__ import annotations

import codecs
from collections.abc import Iterator
from typing import BinaryIO, Final

import msgspec

from relevo.non_utf8 import BOM, decode_lossless, encode_lossless, has_invalid_bytes

_BOMS: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # before UTF-16, whose mark is a prefix of this one
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_DECODERS: Final = {
    "utf-16-le": codecs.utf_16_le_decode,
    "utf-16-be": codecs.utf_16_be_decode,
    "utf-32-le": codecs.utf_32_le_decode,
    "utf-32-be": codecs.utf_32_be_decode,
}
"""The decoders as functions: looking one up by name would import a module, which a confined process cannot do."""
_DETECTION_BYTES: Final = 200
"""Number of bytes examined to detect UTF-16 without a mark: in Latin text every second byte is zero."""


class InvalidText(ValueError):
    """A file is not valid text; the message gives the position."""


class DecodedFile(msgspec.Struct, frozen=True):
    """The text of a file, with line feeds and without a byte-order mark, and how the file was encoded."""

    text: str
    encoding: str = "utf-8"
    has_bom: bool = False
    line_end: str = "\n"

    def to_bytes(self, text: str) -> bytes:
        """Encode ``text`` as this file was encoded. For ``self.text`` the result is the original bytes."""
        whole = (BOM if self.has_bom else "") + (text if self.line_end == "\n" else text.replace("\n", self.line_end))
        return encode_lossless(whole) if self.encoding == "utf-8" else whole.encode(self.encoding)


def decode_text_file(data: bytes) -> DecodedFile:
    """Decode a file; ``InvalidText`` for damaged UTF-16 or UTF-32. Invalid UTF-8 bytes are preserved (``non_utf8``)."""
    encoding, has_bom = _encoding_of(data)
    if encoding == "utf-8":
        text = decode_lossless(data)
    else:
        try:
            text = _DECODERS[encoding](data, "strict", True)[0]
        except UnicodeDecodeError as error:
            name = encoding[:6].upper()
            raise InvalidText(f"invalid {name} at byte {error.start + 1}: save the file as UTF-8") from None
    text = text.removeprefix(BOM) if has_bom else text
    line_end = _line_end_of(text) if "\r" in text else "\n"
    return DecodedFile(text if line_end == "\n" else text.replace(line_end, "\n"), encoding, has_bom, line_end)


def starts_with_bom(data: bytes) -> bool:
    return data.startswith(tuple(mark for mark, _ in _BOMS))


def plain_text(data: bytes) -> str:
    """Decode a file strictly; ``InvalidText`` names the first line that is not UTF-8."""
    text = decode_text_file(data).text
    if has_invalid_bytes(text):
        number = next(number for number, line in enumerate(text.split("\n"), 1) if has_invalid_bytes(line))
        raise InvalidText(f"invalid UTF-8 in line {number}: save the file as UTF-8")
    return text


def text_lines(stream: BinaryIO) -> Iterator[str]:
    """Yield the lines of a stream as they arrive. A stream in UTF-16, or with CR, is first read to its end."""
    first = stream.readline()  # in UTF-16 this may end in the middle of a character
    if b"\0" in first or b"\r" in first or first[:2] in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE):
        yield from decode_text_file(first + stream.read()).text.split("\n")
    else:
        yield decode_text_file(first).text
        yield from map(decode_lossless, stream)


def as_utf_8(data: bytes) -> bytes:
    """Convert a key or certificate that an editor has saved with a mark, or in UTF-16, to plain UTF-8.

    Anything that does not decode to printable ASCII is returned unchanged: a binary key may begin like a mark by chance.
    """
    try:
        decoded = decode_text_file(data)
    except InvalidText:
        return data
    if decoded.encoding == "utf-8" and not decoded.has_bom:
        return data
    is_printable_ascii = decoded.text.isascii() and "".join(decoded.text.split()).isprintable()
    return decoded.text.encode() if is_printable_ascii else data


def _encoding_of(data: bytes) -> tuple[str, bool]:
    for mark, encoding in _BOMS:
        if data.startswith(mark):
            return encoding, True
    # Without a mark, detect the encoding from the zero bytes: "ok" is 6F 00 6B 00 in little-endian UTF-16.
    beginning = data[:_DETECTION_BYTES]
    if len(data) % 2 == 0 and b"\0" in beginning:
        for encoding, zeros, letters in (
            ("utf-16-le", beginning[1::2], beginning[::2]),
            ("utf-16-be", beginning[::2], beginning[1::2]),
        ):
            if b"\0" not in letters and zeros.count(0) * 2 > len(zeros):
                return encoding, False
    return "utf-8", False


def _line_end_of(text: str) -> str:
    """Return the line ending used by all lines; a line feed if they are mixed."""
    returns, feeds = text.count("\r"), text.count("\n")
    if not feeds:
        return "\r"
    return "\r\n" if returns == feeds == text.count("\r\n") else "\n"
