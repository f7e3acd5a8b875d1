"""Tracks when a data plane counter last increased, because data planes keep no timestamps."""

from __future__ import annotations


class LastIncrease:
    """Tracks one counter. The first sample has an unknown age, because a data plane can survive a daemon restart."""

    def __init__(self) -> None:
        self.at: float | None = None
        self._count: int | None = None

    def sample(self, count: int, now: float) -> None:
        if self._count is not None and count > self._count:
            self.at = now
        self._count = count
