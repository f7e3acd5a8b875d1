"""Rate limiting of connections and requests, for the control socket and the web process."""

from __future__ import annotations

import asyncio
from typing import Final

RATE: Final = 50.0
"""Sustained rate in tokens per second. One connection and its response cost the supervisor about a millisecond."""
BURST: Final = 100
"""Number of tokens available without delay after an idle period."""


class RateLimiter:
    """A token bucket that delays callers instead of rejecting them, and serves them in arrival order."""

    def __init__(self) -> None:
        self._due_at = 0.0  # time of the latest token; in the past while burst capacity remains
        self._queue = asyncio.Lock()

    async def acquire(self) -> None:
        loop = asyncio.get_running_loop()
        async with self._queue:
            self._due_at = max(self._due_at, loop.time() - BURST / RATE) + 1 / RATE
            if self._due_at > loop.time():
                await asyncio.sleep(self._due_at - loop.time())
