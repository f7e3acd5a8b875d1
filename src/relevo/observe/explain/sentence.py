"""What explanations are made of: sentences that the dashboard can translate, and durations in words."""

from __future__ import annotations

from itertools import pairwise
from typing import Any, Final

MENTIONED_S: Final = 60.0
"""Seconds for which a dropped packet is worth a sentence."""
UNITS: Final = (("d", 86400), ("h", 3600), ("min", 60), ("s", 1))


class Sentence:
    """An English template, and the values for its braces. The dashboard looks the template up to say it in Spanish.

    A value that is a ``Reason`` is translated too; a text is not. Write the template as a literal in the call: the test of the
    translations finds it there.
    """

    __slots__ = ("template", "values")

    def __init__(self, template: str, **values: Any) -> None:
        self.template = template
        self.values = values

    def __str__(self) -> str:
        return self.template.format(**self.values)

    def __repr__(self) -> str:
        return f"Sentence({str(self)!r})"


def span(seconds: float) -> str:
    """Format a duration in its two largest units."""
    if seconds < 10:
        return f"{max(0.0, seconds):.1f} s"
    whole = int(seconds)
    for (unit, size), (smaller, part) in pairwise(UNITS):
        if whole >= size:
            return f"{whole // size} {unit} {whole % size // part} {smaller}"
    return f"{whole} s"
