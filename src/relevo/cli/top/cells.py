"""Styled text, measured and truncated in terminal cells, for which ``len`` would be wrong."""

from __future__ import annotations

import enum
from typing import Final
from unicodedata import combining, east_asian_width


class Style(enum.Enum):
    """The appearance of a piece of text. Style alone never carries information."""

    PLAIN = enum.auto()
    DIM = enum.auto()
    HEADER = enum.auto()
    GOOD = enum.auto()
    INFO = enum.auto()
    WARN = enum.auto()
    BAD = enum.auto()
    CURSOR = enum.auto()


Piece = tuple[str, Style]
Line = list[Piece]

_STATE_STYLES: Final = {
    **dict.fromkeys(("MASTER", "UP"), Style.GOOD),
    **dict.fromkeys(("BACKUP", "STANDBY"), Style.INFO),
    **dict.fromkeys(("SORRY", "DRAIN", "MAINT", "KEPT", "LEAVING", "HANDING_OVER"), Style.WARN),
    **dict.fromkeys(("DOWN", "FAULT"), Style.BAD),
}


def style_of(state: str) -> Style:
    return _STATE_STYLES.get(state, Style.PLAIN)


def fit(text: str, width: int, *, right_aligned: bool = False) -> str:
    """Pad a text, or truncate it with an ellipsis, to exactly ``width`` cells."""
    if _cells(text) > width:
        text = _prefix(text, width - 1) + "…"
    padding = " " * (width - _cells(text))
    return padding + text if right_aligned else text + padding


def truncate(line: Line, width: int) -> Line:
    """Truncate a line to the width and escape its control characters, because names and results are untrusted."""
    fitting: Line = []
    for text, style in line:
        clean = _prefix("".join(c if c.isprintable() else f"\\x{ord(c):02x}" for c in text), width)
        fitting.append((clean, style))
        width -= _cells(clean)
    return fitting


def _prefix(text: str, width: int) -> str:
    """Return the longest prefix that fits in ``width`` cells."""
    text = text[: max(0, width)]
    while _cells(text) > max(0, width):
        text = text[:-1]
    return text


def _cells(text: str) -> int:
    """Return the width of a text in cells: two for a Chinese character, none for a combining accent."""
    if text.isascii():
        return len(text)
    return sum(2 if east_asian_width(c) in "WF" else not combining(c) for c in text)
