"""Edits a configuration's text word by word, and preserves everything else.

::

    edits = Edits(tree.sources[file])
    edits.replace_word(priority, 1, "100")    # "priority 150    # the first" becomes "priority 100    # the first"
    text = edits.apply()

Edits are only collected until ``apply``, so they all refer to the lines and columns of the original text.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from relevo.config.text.parse_tree import Statement
from relevo.config.text.tokenizer import CLOSE, OPEN, located_words


class _Span(msgspec.Struct, frozen=True, order=True):
    """A part of a line. Lines and columns count from 1."""

    line: int
    column: int
    length: int


class Edits:
    """Changes to the ``lines`` of one file. If a word is replaced twice, the later replacement wins."""

    def __init__(self, lines: list[str]) -> None:
        self._lines = lines
        self._replacements: dict[_Span, str] = {}
        self._insertions: list[tuple[_Span, str]] = []  # their spans have the length 0

    def replace_word(self, statement: Statement, number: int, text: str) -> None:
        """Replace the keyword (0) or an argument (from 1), with its quotes if it has any."""
        position = statement.position(number)
        self._replacements[_Span(position.line, position.column, position.length)] = text

    def append(self, statement: Statement, text: str) -> None:
        """Add a word to the end of a statement."""
        end = statement.position(len(statement.args) + 1)
        self._insertions.append((_Span(end.line, end.column, 0), f" {text}"))

    def insert(self, statement: Statement, lines: tuple[str, ...]) -> None:
        """Insert ``lines`` after the brace that opens the statement's block."""
        for word, span in self._words_from(statement.line):
            if word is OPEN:
                self._insertions.append((_Span(span.line, span.column + 1, 0), "\n    " + "\n    ".join(lines) + "\n"))
                return

    def remove(self, statement: Statement) -> None:
        """Remove a statement with its block. Its lines stay, empty, so that the others keep their numbers."""
        for number in range(len(statement.args) + 1):
            self.replace_word(statement, number, "")
        if statement.block is None:
            return
        start, depth = statement.position(), 0
        for word, span in self._words_from(start.line, start.column):
            self._replacements[span] = ""
            depth += (word is OPEN) - (word is CLOSE)
            if word is CLOSE and depth == 0:
                return

    def apply(self) -> str:
        lines = list(self._lines)
        for span, text in sorted((*self._replacements.items(), *self._insertions), reverse=True):  # so that no column moves
            old, start = lines[span.line - 1], span.column - 1
            lines[span.line - 1] = old[:start] + text + old[start + span.length :]
        return "\n".join(lines)

    def _words_from(self, first_line: int, first_column: int = 1) -> Iterator[tuple[str, _Span]]:
        """Yield the words and braces from a position to the end of the file."""
        for number in range(first_line, len(self._lines) + 1):
            for word, column, length in located_words(self._lines[number - 1]):
                if number > first_line or column >= first_column:
                    yield word, _Span(number, column, length)
