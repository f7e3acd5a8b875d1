"""Connections with one failed side, whose other side is reset once it has acknowledged the remaining data.

No event reports that acknowledgement, so these connections are polled, at intervals that grow with their age.
"""

from __future__ import annotations

import heapq
import itertools
import math
from typing import Final

from relevo.planes.proxy.relay import Relay

LINGER_S: Final = 30.0
"""Time limit for the delivery. It covers the few megabytes in a connection's buffers at 1 Mbit/s."""
MIN_POLL_S: Final = 0.005
POLL_FRACTION: Final = 0.25
"""The interval between two polls as a fraction of the time since the error: a connection is polled at most 40 times."""


class LingeringRelays:
    """Call ``poll`` at ``poll_at``, which is normally infinite."""

    def __init__(self) -> None:
        self.poll_at = math.inf
        self.since: dict[Relay, float] = {}  # the time of each open relay's error; the engine removes a relay that ends
        self._queue: list[tuple[float, int, Relay]] = []
        self._order = itertools.count()  # relays cannot be compared

    def add(self, relay: Relay, now: float) -> None:
        if relay not in self.since:
            self.since[relay] = now
            self._schedule(relay, now + MIN_POLL_S)

    def deadline(self, relay: Relay) -> float:
        """Return when a relay is reset at the latest; infinite unless it is lingering."""
        return self.since.get(relay, math.inf) + LINGER_S

    def poll(self, now: float) -> None:
        """Reset the relays that are due and have delivered their data or reached the time limit."""
        while self._queue and self._queue[0][0] <= now:
            _, _, relay = heapq.heappop(self._queue)
            if relay not in self.since:
                continue
            if self.deadline(relay) <= now or relay.delivered():
                relay.abort()
            else:
                interval = max(MIN_POLL_S, (now - self.since[relay]) * POLL_FRACTION)
                self._schedule(relay, min(now + interval, self.deadline(relay)))
        self.poll_at = self._queue[0][0] if self._queue else math.inf

    def _schedule(self, relay: Relay, at: float) -> None:
        heapq.heappush(self._queue, (at, next(self._order), relay))
        self.poll_at = min(self.poll_at, at)
