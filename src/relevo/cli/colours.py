"""Terminal colours for state names."""

from __future__ import annotations

import os
import sys
from typing import Final

from relevo.observe.event_history import EventState

_RED, _GREEN, _YELLOW, _CYAN = "31", "32", "33", "36"
"""ECMA-48 (SGR) foreground colours, which every terminal supports."""
_COLOURS: Final[dict[str, str]] = {
    "MASTER": _GREEN,
    "UP": _GREEN,
    "ACTIVE": _GREEN,
    "ANNOUNCED": _GREEN,
    "WITHHELD": _YELLOW,
    "DIFFERENT": _RED,
    EventState.UNREACHABLE: _RED,
    "UNREACHABLE": _RED,
    "BACKUP": _CYAN,
    "FAULT": _RED,
    "DOWN": _RED,
    "SORRY": _YELLOW,
    "DRAIN": _YELLOW,
    "MAINT": _YELLOW,
    "KEPT": _YELLOW,
    "SORRY SERVER": _YELLOW,
    "CRITICAL": _RED,
    "WARNING": _YELLOW,
}


def state_text(text: str) -> str:
    """Colour a state name if the output supports it. ``echo`` passes the escape codes through only with ``styled``."""
    if os.environ.get("NO_COLOR") or not sys.stdout.isatty():  # https://no-color.org
        return text
    return f"\x1b[{_COLOURS.get(text, '0')};1m{text}\x1b[0m"
