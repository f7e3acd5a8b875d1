"""Decides when a master re-announces a VIP that another host has used or announced.

After a brief split brain, some neighbours have the wrong MAC address cached, and one announcement corrects that. But two masters
that never receive each other's adverts would flip the caches back and forth forever. So the delay between announcements doubles,
and a master whose announcements are countered by the other host's gives up, as in RFC 5227 §2.4: it keeps the VIP, but announces
nothing until the conflict has ended.
"""

from __future__ import annotations

import math
from typing import Final

from relevo.backoff import next_delay


class AddressDefence:
    """The backoff of one virtual router's announcements during an address conflict."""

    MIN_DELAY_S: Final = 1.0
    MAX_DELAY_S: Final = 600.0
    RESET_AFTER_S: Final = 60.0
    """Seconds without a claim after which the next claim begins a new conflict."""
    MAX_COUNTER_ANNOUNCEMENTS: Final = 2
    """Counter-announcements after which this master gives up. The first may just be part of the other host's takeover."""
    CONFLICT_TIMEOUT_S: Final = 3.5
    """Seconds without a claim after which the other host is considered gone: the node probes the address every second."""

    def __init__(self) -> None:
        self._last_conflict_at = -math.inf  # the last claim or takeover
        self._pause_ends_at = -math.inf
        self._pause_s = self.MIN_DELAY_S
        self._counter_announcements = 0
        self._announced_last = False  # the latest announcement was ours, so the other host's next one counters it

    @property
    def yields_until(self) -> float:
        """The time before which this master must announce nothing."""
        has_given_up = self._counter_announcements >= self.MAX_COUNTER_ANNOUNCEMENTS
        return self._last_conflict_at + self.CONFLICT_TIMEOUT_S if has_given_up else -math.inf

    def record_takeover(self, now: float, *, after_timeout: bool) -> None:
        """Record a takeover. A timed-out master that counters is alive and has the connections, so it wins immediately."""
        self._touch(now)
        self._counter_announcements = self.MAX_COUNTER_ANNOUNCEMENTS - 1 if after_timeout else 0
        self._announced_last = True

    def record_claim(self, now: float, interval_s: float, *, announced: bool) -> float:
        """Record a claim; return when to defend. That is at least an advert interval away: the other host may be a new master."""
        self._touch(now)
        if announced and self._announced_last:
            self._counter_announcements += 1
            self._announced_last = False
        return max(now + interval_s, self._pause_ends_at)

    def record_announcement(self, now: float) -> None:
        self._announced_last = True
        self._pause_ends_at = now + self._pause_s
        self._pause_s = next_delay(self._pause_s, self.MAX_DELAY_S)

    def _touch(self, now: float) -> None:
        """Continue the current conflict, or begin a new one if the last ended long ago."""
        if now - self._last_conflict_at > self.RESET_AFTER_S and now >= self._pause_ends_at:
            self._pause_s, self._counter_announcements, self._announced_last = self.MIN_DELAY_S, 0, False
        self._last_conflict_at = now
