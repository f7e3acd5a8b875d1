"""``include`` and its stricter variants: finds the files that such a line names, and reports those that cannot be read.

``include_check`` makes failures fatal for the ``include`` lines that follow it in its file, and for the files that they include.

The compiler opens no file itself. Its caller passes a ``Reader``, which expands wildcards and returns the texts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from relevo.config.text.diagnostics import Diagnostics, Loss, Severity
from relevo.config.text.tokenizer import Brace, Line, Quoted, without_comment
from relevo.model.included_file import Included

MAX_INCLUDE_DEPTH: Final = 32
"""Deeper nesting of includes is treated as a loop. keepalived has a similar limit."""
MAX_INCLUDED: Final = 10_000
"""The total number of included files. Even without a loop, it doubles at each level if files include the next one twice."""

# The ways in which an include fails: a file cannot be read, or nothing matches a name, a wildcard, or an alternative in braces.
# The values are the arguments of ``include_check``.
_UNREADABLE, _NAME, _WILDCARD, _BRACES = "read", "match", "wildcard_match", "brace_match"
FAILURES: Final = (_UNREADABLE, _NAME, _WILDCARD, _BRACES)
INCLUDE_CHECK: Final = "include_check"
INCLUDES: Final = {
    "include": (),
    "includer": (_UNREADABLE,),
    "includem": (_UNREADABLE, _NAME),
    "includew": (_UNREADABLE, _NAME, _WILDCARD),
    "includeb": (_UNREADABLE, _BRACES),
    "includea": FAILURES,
}
"""The failures that are fatal for each keyword. Other failures are warnings."""


Reader = Callable[[str, str], list[Included]]
"""``reader(pattern, including_file)``: the files that match, relative to the directory of the including file."""
NO_INCLUDER: Final = ""
"""The including file in a request for files that are not configuration text, such as routing table names."""


class IncludeResolver:
    """Resolves the ``include`` lines of one configuration, and counts its files.

    ``required`` makes every failure fatal from the first line, as keepalived's option ``-e`` does.
    """

    def __init__(self, reader: Reader, diagnostics: Diagnostics, *, required: bool = False) -> None:
        self._reader = reader
        self._diagnostics = diagnostics
        self._count = 0
        self._fatal = frozenset(FAILURES if required else ())

    def apply_include_check(self, words: Sequence[str]) -> None:
        """Apply each ``include_check`` among the words of a line. Its declaration in ``global_defs`` reports invalid arguments."""
        start = 0
        for end in (*(index for index, word in enumerate(words) if type(word) is Brace), len(words)):
            if start < end and words[start] == INCLUDE_CHECK:
                self._fatal = _fatal_failures(self._fatal, words[start + 1 : end])
            start = end + 1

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
                is_fatal = _failure(pattern, file) in self._fatal.union(INCLUDES[keyword])
                severity = Severity.FATAL if is_fatal else Severity.WARNING
                is_optional = file.missing and any(wildcard in pattern for wildcard in "*?[{")
                loss = Loss.POSSIBLE if is_optional else Loss.CERTAIN
                message = f"no file matches '{file.path}'" if file.missing else f"cannot include '{file.path}': {file.error}"
                self._diagnostics.add(severity, position, message, "check the path" if file.missing else "", keyword, loss=loss)
            else:
                self._count += 1
                fatal = self._fatal
                yield file
                self._fatal = fatal  # the caller has read the file, whose own ``include_check`` ends with it


def _fatal_failures(fatal: frozenset[str], arguments: Sequence[str]) -> frozenset[str]:
    """Return the fatal failures after an ``include_check``: ``+`` adds one, ``-`` removes one, and a bare name replaces all."""
    if not arguments:
        return frozenset(FAILURES)
    for index, argument in enumerate(arguments):
        if argument.startswith("+"):
            fatal |= {argument[1:]}
        elif argument.startswith("-"):
            fatal -= {argument[1:]}
        elif index == 0:
            fatal = frozenset((_UNREADABLE, argument) if argument in FAILURES else ())
    return fatal


def _failure(pattern: str, file: Included) -> str:
    if not file.missing:
        return _UNREADABLE
    if "{" in pattern:
        return _BRACES
    return _WILDCARD if any(wildcard in file.path for wildcard in "*?[") else _NAME
