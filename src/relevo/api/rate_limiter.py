"""The limit on how fast the daemon accepts clients and answers requests, of the control socket and of the web worker."""

from __future__ import annotations

import asyncio
from typing import Final

RATE: Final = 50.0
"""Turns a second, in the long run. A client and its answer cost the supervisor a millisecond."""
BURST: Final = 100
"""Turns that are not delayed after a time of quiet."""


class Turns:
    """A token bucket that delays callers instead of refusing them, and serves them in the order in which they come."""

    def __init__(self) -> None:
        self._due_at = 0.0  # the time of the latest turn; it lies in the past while a burst is left
        self._queue = asyncio.Lock()

    async def take(self) -> None:
        """Return when it is the caller's turn."""
        loop = asyncio.get_running_loop()
        async with self._queue:
            self._due_at = max(self._due_at, loop.time() - BURST / RATE) + 1 / RATE
            if self._due_at > loop.time():
                await asyncio.sleep(self._due_at - loop.time())
