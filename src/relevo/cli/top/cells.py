"""Styled text, measured and cut in the cells of a terminal, where ``len`` would be wrong."""

from __future__ import annotations

import enum
from typing import Final
from unicodedata import combining, east_asian_width


class Style(enum.Enum):
    """How a piece of text looks; never what it says."""

    PLAIN = enum.auto()
    QUIET = enum.auto()
    HEAD = enum.auto()
    GOOD = enum.auto()
    CALM = enum.auto()
    WARN = enum.auto()
    BAD = enum.auto()
    CURSOR = enum.auto()


Piece = tuple[str, Style]
Line = list[Piece]

_STATE_STYLES: Final = {
    **dict.fromkeys(("MASTER", "UP"), Style.GOOD),
    "BACKUP": Style.CALM,
    **dict.fromkeys(("SORRY", "DRAIN", "MAINT", "KEPT", "LEAVING", "HANDING_OVER"), Style.WARN),
    **dict.fromkeys(("DOWN", "FAULT"), Style.BAD),
}


def style_of(state: str) -> Style:
    """Return the style for the state of an instance or of a server."""
    return _STATE_STYLES.get(state, Style.PLAIN)


def fit(text: str, width: int, *, to_the_right: bool = False) -> str:
    """Return a text that takes exactly ``width`` cells: padded, or cut with an ellipsis."""
    if _cells(text) > width:
        text = _beginning(text, width - 1) + "…"
    blanks = " " * (width - _cells(text))
    return blanks + text if to_the_right else text + blanks


def cut(line: Line, width: int) -> Line:
    """Return the part of a line that fits, with its control characters spelt out: names and results come from others."""
    fitting: Line = []
    for text, style in line:
        clean = _beginning("".join(c if c.isprintable() else f"\\x{ord(c):02x}" for c in text), width)
        fitting.append((clean, style))
        width -= _cells(clean)
    return fitting


def _beginning(text: str, width: int) -> str:
    """Return as much of a text as fits into so many cells."""
    text = text[: max(0, width)]
    while _cells(text) > max(0, width):
        text = text[:-1]
    return text


def _cells(text: str) -> int:
    """Return how many cells a text takes: a Chinese character has two, an accent that joins a letter has none."""
    if text.isascii():
        return len(text)
    return sum(2 if east_asian_width(c) in "WF" else not combining(c) for c in text)
