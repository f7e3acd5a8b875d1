"""Source positions of words, with the includes and expansions that produced their lines."""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import Protocol

import msgspec


class StepKind(enum.StrEnum):
    INCLUDED_FROM = "included from"
    WITH_THE_DEFINITION_AT = "with the definition at"
    READ_AS = "read as"


class Step(msgspec.Struct, frozen=True):
    """One include or expansion between the written text and a line; ``text`` is the resulting line."""

    kind: StepKind
    file: str
    line: int
    text: str = ""

    def __str__(self) -> str:
        return (
            f"{self.kind.value}: {self.text}" if self.kind is StepKind.READ_AS else f"{self.kind.value} {self.file}:{self.line}"
        )


class Position(msgspec.Struct, frozen=True):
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


class HasPosition(Protocol):
    def position(self, word: int) -> Position:
        """Return the position of word number ``word``."""


DeclarationSite = tuple[tuple[str, ...], HasPosition, int]
"""The location of a declaration: its path, its statement, and the index of its word in that statement."""


class PositionIndex:
    """Source positions of declarations, for diagnostics about the model, which has no positions.

    A path begins with the outermost block: ``("vrrp_instance", "VI_1", "interface")``; empty parts are ignored.
    """

    def __init__(self) -> None:
        self._unread: list[Iterable[DeclarationSite]] = []
        self._by_path: dict[tuple[str, ...], tuple[HasPosition, int]] = {}

    def record(self, positions: Iterable[DeclarationSite]) -> None:
        """Register positions. They are only read at the first lookup, which most files never need."""
        self._unread.append(positions)

    def _index(self) -> dict[tuple[str, ...], tuple[HasPosition, int]]:
        for positions in self._unread:
            for path, statement, word in positions:
                self._by_path.setdefault(tuple(filter(None, path)), (statement, word))  # the first declaration wins
        self._unread.clear()
        return self._by_path

    def has(self, *path: str) -> bool:
        """Whether ``path`` itself is declared."""
        return path in self._index()

    def of(self, *path: str) -> Position | None:
        """Return the position of ``path``, or of the innermost enclosing path that has one."""
        known, path = self._index(), tuple(filter(None, path))
        while path:
            if path in known:
                statement, word = known[path]
                return statement.position(word)
            path = path[:-1]
        return None
