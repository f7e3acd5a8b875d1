"""The operations and consequences of a reload as text."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from relevo.model.plan import Certainty, Consequence, Step

HEADINGS: Final = {
    Certainty.HAPPENS: "What happens",
    Certainty.NOT_KNOWN: "Not known from here",
    Certainty.HARMLESS: "What does no harm",
}
MORE: Final = "and {} more"
NAMED: Final = 3
"""Subjects that a line names: JSON has all."""


def line_of(step: Step) -> str:
    """Return an operation as a line: what is done, the detail behind a colon, what it breaks in parentheses."""
    text = f"{step.do.value} {step.name}" + (f": {step.detail}" if step.detail else "")
    return f"{text} ({step.breaks})" if step.breaks else text


def in_short(steps: Sequence[Step]) -> str:
    """Return the first operations in one line."""
    more = [MORE.format(len(steps) - NAMED)] if len(steps) > NAMED else []
    return "; ".join([*map(line_of, steps[:NAMED]), *more])


def subjects_of(consequence: Consequence, translate: Callable[[str], str] = str) -> str:
    """Return what a consequence is said of."""
    named, more = ", ".join(consequence.subjects[:NAMED]), len(consequence.subjects) - NAMED
    return f"{named} {translate(MORE).format(more)}" if more > 0 else named


def counted(number: int, noun: str) -> str:
    """Return a number with its noun."""
    return f"{number} {noun}{'s' * (number != 1)}"
