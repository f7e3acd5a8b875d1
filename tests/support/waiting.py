"""Waits for a condition."""

from __future__ import annotations

import time
from collections.abc import Callable


def wait_until(condition: Callable[[], object], limit_s: float, description: str) -> float:
    """Poll until a condition is true; return the elapsed seconds."""
    started = poll_started = time.monotonic()
    while not condition():
        poll_ended = time.monotonic()
        assert poll_ended - started < limit_s, f"not within {limit_s} s: {description}"
        time.sleep(min(0.2, max(0.01, 4 * (poll_ended - poll_started))))  # poll expensive conditions less often
        poll_started = time.monotonic()
    return time.monotonic() - started
