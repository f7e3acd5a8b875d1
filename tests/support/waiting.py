"""Waits for a condition. Each function raises ``AssertionError`` if the condition is still false after ``limit_s``."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Final, TypeVar

T = TypeVar("T")
Description = str | Callable[[], str]
"""The expected condition. A function is called only after a timeout, so it can include a log."""
MIN_INTERVAL_S: Final = 0.005
MAX_INTERVAL_S: Final = 0.2


def wait_for_value(read: Callable[[], T | None], limit_s: float, description: Description = "", *, interval_s: float = 0.0) -> T:
    """Poll a function until it returns a true value; return that value.

    Without ``interval_s``, an expensive function is polled less often, so that it leaves CPU time for the program under test.
    """
    started = poll_started = time.monotonic()
    while not (value := read()):
        _check_limit(started, limit_s, description)
        poll_s = time.monotonic() - poll_started
        time.sleep(interval_s or min(MAX_INTERVAL_S, max(MIN_INTERVAL_S, 4 * poll_s)))
        poll_started = time.monotonic()
    return value


def wait_until(
    condition: Callable[[], object], limit_s: float, description: Description = "", *, interval_s: float = 0.0
) -> float:
    """Poll until a condition is true; return the elapsed seconds. A measurement sets its resolution with ``interval_s``."""
    started = time.monotonic()
    wait_for_value(condition, limit_s, description, interval_s=interval_s)
    return time.monotonic() - started


async def async_wait_until(
    condition: Callable[[], object], limit_s: float, description: Description = "", *, interval_s: float = MIN_INTERVAL_S
) -> None:
    """Run the event loop until a condition is true."""
    started = time.monotonic()
    while not condition():
        _check_limit(started, limit_s, description)
        await asyncio.sleep(interval_s)


def _check_limit(started: float, limit_s: float, description: Description) -> None:
    if time.monotonic() - started >= limit_s:
        text = description() if callable(description) else description
        raise AssertionError(f"not within {limit_s:g} s: {text or 'the condition is true'}")
