"""Numbers, durations and labels in the sentences of commands, pages and logs."""

from __future__ import annotations

from itertools import pairwise
from typing import Final


def pluralise(number: int, noun: str) -> str:
    return f"{number} {noun}{'s' * (number != 1)}"


UNITS: Final = (("d", 86400), ("h", 3600), ("min", 60), ("s", 1))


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


RESOURCE_LABELS: Final = {
    "connections": "Connection table",
    "persistence": "Persistence entries",
    "source_ports": "FULLNAT source ports",
    "descriptors": "File descriptors",
    "udp_sessions": "UDP sessions",
}
"""The label of each key of ``BalancerSnapshot.usage``."""
