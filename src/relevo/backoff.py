"""The exponential back-off of every retry."""

from __future__ import annotations


def next_delay(previous_s: float, limit_s: float, first_s: float = 0.0) -> float:
    """Return twice the previous delay, but at least ``first_s`` and at most ``limit_s``."""
    return min(max(2 * previous_s, first_s), limit_s)
