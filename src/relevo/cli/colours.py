"""Terminal colours for state names."""

from __future__ import annotations

import os
import sys
from typing import Final

_RED, _GREEN, _YELLOW, _CYAN = "31", "32", "33", "36"
"""ECMA-48 (SGR) foreground colours, which every terminal supports."""
_STATES: Final = {
    _GREEN: ("MASTER", "UP", "ACTIVE", "ANNOUNCED"),
    _CYAN: ("BACKUP", "STANDBY"),
    _YELLOW: ("WARNING", "WITHHELD", "SORRY", "SORRY SERVER", "DRAIN", "MAINT", "KEPT"),
    _RED: ("CRITICAL", "FAULT", "DOWN", "DIFFERENT", "UNREACHABLE"),
}
_COLOURS: Final = {state: colour for colour, states in _STATES.items() for state in states}


def state_text(text: str) -> str:
    """Colour a state name if the output supports it. ``echo`` passes the escape codes through only with ``styled``."""
    if os.environ.get("NO_COLOR") or not sys.stdout.isatty():  # https://no-color.org
        return text
    return f"\x1b[{_COLOURS.get(text, '0')};1m{text}\x1b[0m"
