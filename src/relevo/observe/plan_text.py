"""Formats the operations and client impact of a reload."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from relevo.model.plan import Certainty, Consequence, Step

HEADINGS: Final = {
    Certainty.HAPPENS: "Client impact",
    Certainty.NOT_KNOWN: "Impact unknown",
    Certainty.HARMLESS: "No client impact",
}
MORE: Final = "and {} more"
NAMED: Final = 3
"""Maximum number of subjects listed in a line; JSON output contains all of them."""


def line_of(step: Step) -> str:
    """Format an operation as ``action name: detail (impact)``."""
    text = f"{step.do.value} {step.name}" + (f": {step.detail}" if step.detail else "")
    return f"{text} ({step.breaks})" if step.breaks else text


def in_short(steps: Sequence[Step]) -> str:
    """Summarise the first operations in one line."""
    more = [MORE.format(len(steps) - NAMED)] if len(steps) > NAMED else []
    return "; ".join([*map(line_of, steps[:NAMED]), *more])


def subjects_of(consequence: Consequence, translate: Callable[[str], str] = str) -> str:
    """Format the list of subjects that a consequence applies to."""
    named, more = ", ".join(consequence.subjects[:NAMED]), len(consequence.subjects) - NAMED
    return f"{named} {translate(MORE).format(more)}" if more > 0 else named


def counted(number: int, noun: str) -> str:
    """Return a number followed by the singular or plural noun."""
    return f"{number} {noun}{'s' * (number != 1)}"
