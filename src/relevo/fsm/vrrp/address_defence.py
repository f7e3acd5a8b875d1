"""When a master announces an address again that another host has claimed, by using or announcing it.

After a short time with two masters, some neighbours send to the wrong one, and one announcement corrects that. But two masters
that never hear each other would move the neighbours back and forth for ever. So the pauses between announcements double, and
a master whose announcements get a *retort* (the rival announces too) yields, as in RFC 5227 §2.4: it keeps the address, but
announces nothing until the rival has gone.
"""

from __future__ import annotations

import math
from typing import Final


class Defence:
    """The back-off of one virtual router's announcements against a rival."""

    FIRST_S: Final = 1.0
    LONGEST_S: Final = 600.0
    """The bounds of the pause between two announcements."""
    FORGET_S: Final = 60.0
    """Seconds without a claim after which the next claim begins a new conflict."""
    MAX_RETORTS: Final = 2
    """Retorts after which this master yields. The first may just be a part of the rival's takeover or start."""
    GONE_S: Final = 3.5
    """Seconds without a claim after which the rival has gone: the node asks for the address every second."""

    def __init__(self) -> None:
        self._contested_at = -math.inf  # the last claim or takeover
        self._pause_ends_at = -math.inf
        self._pause_s = self.FIRST_S
        self._retorts = 0
        self._announced_last = False  # the latest announcement was ours, so the rival's next one is a retort

    @property
    def yields_until(self) -> float:
        """The time before which this master must announce nothing."""
        return self._contested_at + self.GONE_S if self._retorts >= self.MAX_RETORTS else -math.inf

    def note_takeover(self, now: float, *, from_silent: bool) -> None:
        """Record a takeover. A silent master that retorts is alive and has the connections, so its first retort wins."""
        self._touch(now)
        self._retorts = self.MAX_RETORTS - 1 if from_silent else 0
        self._announced_last = True

    def note_claim(self, now: float, interval_s: float, *, announced: bool) -> float:
        """Record a claim; return when to answer it. That takes an advert interval at least: the rival may be a new master."""
        self._touch(now)
        if announced and self._announced_last:
            self._retorts += 1
            self._announced_last = False
        return max(now + interval_s, self._pause_ends_at)

    def note_answer(self, now: float) -> None:
        """Record that this master has announced the addresses again."""
        self._announced_last = True
        self._pause_ends_at = now + self._pause_s
        self._pause_s = min(2 * self._pause_s, self.LONGEST_S)

    def _touch(self, now: float) -> None:
        """Continue the conflict, or begin a new one if the last is long over."""
        if now - self._contested_at > self.FORGET_S and now >= self._pause_ends_at:
            self._pause_s, self._retorts, self._announced_last = self.FIRST_S, 0, False
        self._contested_at = now
