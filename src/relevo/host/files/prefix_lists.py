"""Reads the lists of ``deny_file`` and ``allow_file``, which may have a million lines, in chunks.

    tally = Tally()
    for part in parts_of(path):
        for bits, address in prefixes_in(part, tally): …

The two steps may run in different processes. Invalid lines are counted and skipped. ``prefix_notation`` defines the syntax.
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
"""Chunk size in bytes. A chunk is extended to the end of its last line."""
MAX_FILE: Final = 64 << 20
"""Maximum file size in bytes: a million of the longest prefixes, each with a comment."""
_COMMENT_STARTS: Final = (b"#", b";", b"/")
_DSHIELD_HEADING: Final = [b"Start", b"End"]
"""DShield's list names its columns in a line that is not marked as a comment."""


class Tally(msgspec.Struct):
    """Line counters of a list across all chunks. ``first_wrong`` is the number of the first invalid line, or 0."""

    lines: int = 0
    prefixes: int = 0
    wrong: int = 0
    first_wrong: int = 0

    @property
    def is_no_list(self) -> bool:
        """Whether the file has invalid lines and no prefix, like a downloaded error page. An empty file is a valid list."""
        return bool(self.wrong) and not self.prefixes

    def mistakes(self) -> str:
        """Describe the invalid lines; empty if there are none."""
        if self.wrong == 1:
            return f"line {self.first_wrong} has no valid address or prefix"
        return f"{self.wrong} lines have no valid address or prefix, starting at line {self.first_wrong}" if self.wrong else ""


def parts_of(path: str) -> Iterator[bytes]:
    """Yield a file in chunks of whole lines, in UTF-8 without a byte-order mark. Raises ``OSError`` if it is unreadable."""
    with open_regular(path) as file:
        if os.fstat(file.fileno()).st_size > MAX_FILE:
            raise OSError(f"the file is larger than {MAX_FILE >> 20} MB")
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
    """Yield the prefixes in one chunk of a list, and count its lines in ``tally``."""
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
        if bits <= IPV4_OFFSET and b":" in words[0]:  # only an IPv6 prefix this short can cover the IPv4-mapped range
            prefixes = [piece for prefix in prefixes for piece in without_ipv4(prefix)]
        tally.prefixes += len(prefixes)
        yield from prefixes
