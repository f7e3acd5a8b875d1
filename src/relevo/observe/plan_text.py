"""Formats the operations and client impact of a reload."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from relevo.model.reload_plan import Consequence, Impact, Step

HEADINGS: Final = {
    Impact.HAPPENS: "Client impact",
    Impact.NOT_KNOWN: "Impact unknown",
    Impact.HARMLESS: "No client impact",
}
MORE: Final = "and {} more"
MAX_LISTED: Final = 3
"""Maximum number of subjects listed in a line; JSON output contains all of them."""


def format_step(step: Step) -> str:
    """Format an operation as ``action name: detail (impact)``."""
    text = f"{step.do.value} {step.label or step.name}" + (f": {step.detail}" if step.detail else "")
    return f"{text} ({step.breaks})" if step.breaks else text


def summarise_steps(steps: Sequence[Step]) -> str:
    more = [MORE.format(len(steps) - MAX_LISTED)] if len(steps) > MAX_LISTED else []
    return "; ".join([*map(format_step, steps[:MAX_LISTED]), *more])


def format_subjects(consequence: Consequence, translate: Callable[[str], str] = str) -> str:
    named, more = ", ".join(consequence.subjects[:MAX_LISTED]), len(consequence.subjects) - MAX_LISTED
    return f"{named} {translate(MORE).format(more)}" if more > 0 else named


def pluralise(number: int, noun: str) -> str:
    return f"{number} {noun}{'s' * (number != 1)}"
