"""When a counter of the data plane has last grown: planes keep no times."""

from __future__ import annotations


class Growth:
    """Follows one counter. What it has at the first look may be of any age, since planes outlive daemons."""

    def __init__(self) -> None:
        self.at: float | None = None
        self._count: int | None = None

    def see(self, count: int, now: float) -> None:
        """Record a look at the counter."""
        if self._count is not None and count > self._count:
            self.at = now
        self._count = count
