"""The daemon uses the monotonic clock, and converts to Unix time for display."""

from __future__ import annotations

import asyncio
import time
from typing import Final

STEP_S: Final = 1.0
"""Smaller changes are treated as clock slewing and ignored, so that a given moment keeps the same timestamp."""


class Clock:
    """Follows steps of the system clock, so that durations such as uptime are the same after a step."""

    def __init__(self) -> None:
        self._offset = time.time() - time.monotonic()

    @property
    def offset(self) -> float:
        """The value to add to a monotonic time to get Unix time."""
        current = time.time() - time.monotonic()
        if abs(current - self._offset) > STEP_S:
            self._offset = current
        return self._offset


async def is_set_within(event: asyncio.Event, limit_s: float) -> bool:
    """Wait up to ``limit_s`` for an event, and return whether it was set."""
    try:
        async with asyncio.timeout(limit_s):
            return await event.wait()
    except TimeoutError:
        return False
