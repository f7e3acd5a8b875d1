"""Building blocks of explanations: translatable sentences and formatted durations."""

from __future__ import annotations

from itertools import pairwise
from typing import Any, Final

RECENT_S: Final = 60.0
"""Seconds for which a dropped packet is mentioned in explanations."""
UNITS: Final = (("d", 86400), ("h", 3600), ("min", 60), ("s", 1))


class Sentence:
    """An English template and the values for its placeholders. The dashboard uses the template as the translation key.

    ``Reason`` values are also translated; plain strings are not. Pass the template as a literal, so that the translation test can
    find it.
    """

    __slots__ = ("template", "values")

    def __init__(self, template: str, **values: Any) -> None:
        self.template = template
        self.values = values

    def __str__(self) -> str:
        return self.template.format(**self.values)


def format_duration(seconds: float) -> str:
    """Format a duration in its two largest units."""
    if seconds < 10:
        return f"{max(0.0, seconds):.1f} s"
    whole = int(seconds)
    for (unit, size), (smaller, part) in pairwise(UNITS):
        if whole >= size:
            return f"{whole // size} {unit} {whole % size // part} {smaller}"
    return f"{whole} s"


def format_milliseconds(seconds: float) -> str:
    """Format the duration of a health check. One unit for all values makes servers easy to compare."""
    return f"{seconds * 1000:.{1 if seconds < 0.01 else 0}f} ms"
