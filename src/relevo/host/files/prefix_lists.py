"""Reads the lists of ``deny_file`` and ``allow_file``, which may have a million lines, part by part.

    tally = Tally()
    for part in parts_of(path):
        for bits, address in prefixes_in(part, tally): …

The two steps may run in different processes. Wrong lines are counted and skipped. ``prefix_notation`` says what a line may be.
"""

from __future__ import annotations

import io
import os
from collections.abc import Iterator
from typing import BinaryIO, Final

import msgspec

from relevo.host.files.prefix_notation import IPV4_OFFSET, Prefix, parse_line, without_ipv4
from relevo.host.files.regular_file import open_regular
from relevo.host.files.text_encoding import NoText, has_mark, read_written
from relevo.non_utf8 import bytes_of

PART: Final = 1 << 20
"""Bytes after which a part ends with the current line."""
MAX_FILE: Final = 64 << 20
"""Bytes of a file: a million of the longest prefixes with a comment each."""
_COMMENT_STARTS: Final = (b"#", b";", b"/")
_DSHIELD_HEADING: Final = [b"Start", b"End"]
"""DShield's list names its columns in a line that is not marked as a comment."""


class Tally(msgspec.Struct):
    """Counts the lines of a list across its parts. ``first_wrong`` is the line number of the first wrong line, or 0."""

    lines: int = 0
    prefixes: int = 0
    wrong: int = 0
    first_wrong: int = 0

    @property
    def is_no_list(self) -> bool:
        """Whether the file has wrong lines and no prefix, like the error page of a download. An empty file is a list."""
        return bool(self.wrong) and not self.prefixes

    def mistakes(self) -> str:
        """Return which lines are wrong; empty if none is."""
        if self.wrong == 1:
            return f"line {self.first_wrong} has no address or prefix"
        return f"{self.wrong} lines have no address or prefix, the first is line {self.first_wrong}" if self.wrong else ""


def parts_of(path: str) -> Iterator[bytes]:
    """Yield a file in parts of whole lines, in UTF-8 without a byte-order mark; ``OSError`` if it cannot be read."""
    with open_regular(path) as file:
        if os.fstat(file.fileno()).st_size > MAX_FILE:
            raise OSError(f"it has more than {MAX_FILE >> 20} MB")
        plain = _in_utf_8(file)
        while part := plain.read(PART):
            yield part + _rest_of_line(plain)


def _in_utf_8(file: BinaryIO) -> BinaryIO:
    """Return the file itself, or a converted copy in memory if it has a byte-order mark or is in UTF-16."""
    beginning = file.read(4)
    file.seek(0)
    if not has_mark(beginning) and b"\0" not in beginning:
        return file
    try:
        return io.BytesIO(bytes_of(read_written(file.read(MAX_FILE)).text))
    except NoText as error:
        raise OSError(str(error)) from None


def _rest_of_line(file: BinaryIO) -> bytes:
    """Read up to and including the next LF, CRLF or CR."""
    text = file.readline(PART)  # does not stop at a CR
    line = text.splitlines(keepends=True)[0] if text else b""
    file.seek(len(line) - len(text), os.SEEK_CUR)
    return line


def prefixes_in(part: bytes, tally: Tally) -> Iterator[Prefix]:
    """Yield the prefixes in a part of a list, and add its lines to ``tally``."""
    for line in part.splitlines():
        tally.lines += 1
        words = line.split(None, 2)
        if not words or words[0].startswith(_COMMENT_STARTS):
            continue
        try:
            prefixes = parse_line(line, words)
        except (ValueError, OSError):
            if words[:2] != _DSHIELD_HEADING:
                tally.wrong += 1
                tally.first_wrong = tally.first_wrong or tally.lines
            continue
        bits, _ = prefixes[0]
        if bits <= IPV4_OFFSET and b":" in words[0]:  # only so short an IPv6 prefix can contain the addresses of IPv4
            prefixes = [piece for prefix in prefixes for piece in without_ipv4(prefix)]
        tally.prefixes += len(prefixes)
        yield from prefixes
