"""``include`` and its stricter variants: finds the files that such a line names, and reports those that cannot be read.

The compiler opens no file itself. Its caller passes a ``Reader``, which expands wildcards and returns the texts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from relevo.config.text.diagnostics import Diagnostics, Severity
from relevo.config.text.tokenizer import Line, Quoted, without_comment

MAX_INCLUDE_DEPTH: Final = 32
"""Deeper nesting of includes is treated as a loop. keepalived has a similar limit."""
MAX_INCLUDED: Final = 10_000
"""The total number of included files. Even without a loop, it doubles at each level if files include the next one twice."""

# The ways in which an include fails: a file cannot be read, or nothing matches a name, a wildcard, or an alternative in braces.
_UNREADABLE, _NAME, _WILDCARD, _BRACES = "unreadable", "name", "wildcard", "braces"
INCLUDES: Final = {
    "include": (),
    "includer": (_UNREADABLE,),
    "includem": (_UNREADABLE, _NAME),
    "includew": (_UNREADABLE, _NAME, _WILDCARD),
    "includeb": (_UNREADABLE, _BRACES),
    "includea": (_UNREADABLE, _NAME, _WILDCARD, _BRACES),
}
"""The failures that are fatal for each keyword. Other failures are warnings."""


class Included(msgspec.Struct, frozen=True):
    """A file that an ``include`` names, with its ``text`` or an ``error``. ``missing``: nothing matches ``path``."""

    path: str
    text: str = ""
    error: str = ""
    missing: bool = False


Reader = Callable[[str, str], list[Included]]
"""``reader(pattern, including_file)``: the files that match, relative to the directory of the including file."""


class IncludeResolver:
    """Resolves the ``include`` lines of one configuration, and counts its files."""

    def __init__(self, reader: Reader, diagnostics: Diagnostics) -> None:
        self._reader = reader
        self._diagnostics = diagnostics
        self._count = 0

    def files(self, line: Line, words: list[str], outer: tuple[str, ...]) -> Iterator[Included]:
        """Yield the readable files that ``line`` names. ``outer`` are the files that include the file of this line."""
        keyword = words[0]
        if len(words) < 2:
            message, hint = f"'{keyword}' needs a file name", "add the file name or pattern to include"
            self._diagnostics.add(Severity.MISSING, line.position(0), message, hint, keyword)
            return
        pattern, position = words[1], line.position(1)
        if len(words) > 2 and not isinstance(pattern, Quoted):  # as in keepalived, spaces and braces belong to the pattern
            pattern = without_comment(line.text).removeprefix(keyword).lstrip()
        if len(outer) >= MAX_INCLUDE_DEPTH:
            message = f"includes are nested more than {MAX_INCLUDE_DEPTH} levels deep"
            self._diagnostics.add(Severity.ERROR, position, message, "look for a file that includes itself")
            return
        if self._count >= MAX_INCLUDED:
            message = f"more than {MAX_INCLUDED} files are included"
            self._diagnostics.add(Severity.ERROR, position, message, "look for files that include one another")
            return
        for file in self._reader(pattern, line.file) or [Included(pattern, error="no file matches", missing=True)]:
            if file.path == line.file or file.path in outer:
                self._diagnostics.add(Severity.ERROR, position, f"'{file.path}' includes itself", "narrow the pattern", keyword)
            elif file.error:
                severity = Severity.FATAL if _failure(pattern, file) in INCLUDES[keyword] else Severity.WARNING
                message = f"no file matches '{file.path}'" if file.missing else f"cannot include '{file.path}': {file.error}"
                self._diagnostics.add(severity, position, message, "check the path" if file.missing else "", keyword)
            else:
                self._count += 1
                yield file


def _failure(pattern: str, file: Included) -> str:
    if not file.missing:
        return _UNREADABLE
    if "{" in pattern:
        return _BRACES
    return _WILDCARD if any(wildcard in file.path for wildcard in "*?[") else _NAME
