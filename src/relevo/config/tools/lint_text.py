"""Finds the likely mistakes that leave no trace in the model: an empty file, and ``@ID`` lines only for other nodes."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from relevo.config.text.diagnostics import Diagnostics, Severity
from relevo.config.text.parse_tree import EMPTY_FILE
from relevo.config.text.position import Position

_CONDITION: Final = r"\s*@(\S+)\s"


def warn_if_empty(file: str, diagnostics: Diagnostics) -> None:
    if diagnostics.truncation_reason == EMPTY_FILE:
        hint = "to run without services, write an empty global_defs block"
        diagnostics.add(Severity.WARNING, Position(file, 1), f"{EMPTY_FILE}, so a reload rejects it", hint)


def note_unmatched_id(sources: Mapping[str, Sequence[str]], config_id: str, diagnostics: Diagnostics) -> None:
    """Add a note if the files have ``@ID`` lines, but none for this node."""
    first_use: dict[str, Position] = {}
    for file, lines in sources.items():
        for number, line in enumerate(lines, 1):
            if "@" in line and (condition := re.match(_CONDITION, line)):
                first_use.setdefault(condition[1], Position(file, number))
    # A negation applies to every other node, and a variable may stand for this one.
    if not first_use or any(name == config_id or name.startswith("^") or "$" in name for name in first_use):
        return
    message = f"no @ID line applies to '{config_id}': the file has lines for {', '.join(first_use)}"
    hint = "the ID is the short host name, unless --config-id is given"
    diagnostics.add(Severity.NOTE, next(iter(first_use.values())), message, hint)
