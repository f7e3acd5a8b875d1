"""The rate of new connections on this node, from successive readings of the data plane's counters."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from relevo.model import ServiceKey
from relevo.model.service_table import ServiceState

MIN_INTERVAL_S: Final = 2.0
"""Minimum time between two readings. Over a shorter time, a few connections would appear as a high rate."""
MAX_AGE_S: Final = 15.0
"""Seconds without a reading after which the rate is unknown. The counters are normally read every 5 s."""


class ConnectionRate:
    """Times are monotonic, so a step of the system clock has no effect."""

    def __init__(self) -> None:
        self._counters: dict[ServiceKey, int] = {}
        self._read_at: float | None = None
        self._per_s: float | None = None

    def sample(self, observed: Iterable[ServiceState], now: float) -> None:
        """Record a reading. A service that is new, or whose counter was reset, counts from the next reading."""
        if self._read_at is not None and now - self._read_at < MIN_INTERVAL_S:
            return
        counters = {state.service.key: state.traffic.connections for state in observed}
        if self._read_at is not None:
            changes = (count - self._counters[key] for key, count in counters.items() if key in self._counters)
            increases = [change for change in changes if change >= 0]
            self._per_s = sum(increases) / (now - self._read_at) if increases or not counters else None
        self._counters, self._read_at = counters, now

    def per_s(self, now: float) -> float | None:
        """Return the new connections per second between the last two readings; ``None`` if that is unknown."""
        return None if self._read_at is None or now - self._read_at > MAX_AGE_S else self._per_s
