"""Source positions of words, with the includes and expansions that produced their lines."""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import Protocol

import msgspec


class How(enum.StrEnum):
    """Kinds of steps that produce a line."""

    INCLUDED = "included from"
    EXPANDED = "with the definition at"
    BECOMES = "read as"


class Step(msgspec.Struct, frozen=True):
    """One include or expansion between the written text and a line; ``text`` is the resulting line."""

    how: How
    file: str
    line: int
    text: str = ""

    def __str__(self) -> str:
        return f"{self.how.value}: {self.text}" if self.how is How.BECOMES else f"{self.how.value} {self.file}:{self.line}"


class Place(msgspec.Struct, frozen=True):
    """Source position of a word: line and column count from 1, ``length`` is in characters.

    ``chain`` lists the includes and expansions that produced the line, the nearest first.
    """

    file: str
    line: int
    column: int = 1
    length: int = 1
    chain: tuple[Step, ...] = ()

    def __str__(self) -> str:
        return f"{self.file}:{self.line}:{self.column}"


class Placed(Protocol):
    """An object with source positions of its words."""

    def place(self, word: int) -> Place:
        """Return the position of word number ``word``."""


Position = tuple[tuple[str, ...], Placed, int]
"""The location of a declaration: its path, its statement, and the index of its word in that statement."""


class Places:
    """Source positions of declarations, for diagnostics about the model, which has no positions.

    A path begins with the outermost block: ``("vrrp_instance", "VI_1", "interface")``; empty parts are ignored.
    """

    def __init__(self) -> None:
        self._unread: list[Iterable[Position]] = []
        self._by_path: dict[tuple[str, ...], tuple[Placed, int]] = {}

    def record(self, positions: Iterable[Position]) -> None:
        """Register positions. They are only read at the first lookup, which most files never need."""
        self._unread.append(positions)

    def _known(self) -> dict[tuple[str, ...], tuple[Placed, int]]:
        for positions in self._unread:
            for path, statement, word in positions:
                self._by_path.setdefault(tuple(filter(None, path)), (statement, word))  # the first declaration wins
        self._unread.clear()
        return self._by_path

    def has(self, *path: str) -> bool:
        """Whether ``path`` itself is declared."""
        return path in self._known()

    def of(self, *path: str) -> Place | None:
        """Return the position of ``path``, or of the innermost enclosing path that has one."""
        known, path = self._known(), tuple(filter(None, path))
        while path:
            if path in known:
                statement, word = known[path]
                return statement.place(word)
            path = path[:-1]
        return None
