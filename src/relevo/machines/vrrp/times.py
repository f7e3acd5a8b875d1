"""How long a backup waits for its master, in seconds (RFC 9568 §6.1, RFC 3768 §6.1).

::

    advert    missing   missing   missing
    ├─────────┼─────────┼─────────┼─────┤
    0 s       1 s       2 s       3 s   3.6 s     priority 100, an advert a second: now the master counts as down

The last part is the skew, by which the backup of the highest priority is the first one to take over. A master may also be late,
and not dead: after one a backup waits longer. Hosts stop a virtual machine for up to 0.1 s, every second if need be, when it has
used up its share of a processor (``cpu.max``). With adverts every 10 ms, each such pause of the master would be a takeover, and
another one back.
"""

from __future__ import annotations

from typing import Final

MAX_SILENCE_S: Final = 0.25
"""A master that was silent for longer has been away."""
MARGIN: Final = 3
"""How many times the longest silence a backup waits: as many as the adverts that may be lost."""
MAX_WAIT_S: Final = 0.3
"""Wait at the most. With adverts every 0.1 s or more, nothing changes."""
MEMORY_S: Final = 600.0
"""Seconds after the last such silence at which it is forgotten."""
LISTEN: Final = 1.25
"""Advert intervals for which a backup listens after it stood still itself: one, and a margin for a late advert."""
MAX_ABSENCES: Final = 3
"""How often that prolongs one wait. A node that stalls all the time must still take over from a dead master."""
ROUND_TRIP_S: Final = 0.2
"""For an advert with priority 0 and the successor's first one, on a slow network."""
SHORTEST_INTERVAL_S: Final = 0.01
"""The unit of intervals in version 3. An advert that says 0 counts as this, or the timer would fire without end."""
LONGEST_LEAVING_S: Final = 1.0
"""How long a master that stops waits for its successor at the most."""


def skew_s(version: int, priority: int, advert_interval_s: float) -> float:
    """Return the skew time: the lower the priority, the longer. In version 2 it is a part of one second."""
    whole = 1.0 if version == 2 else advert_interval_s
    return (256 - priority) * whole / 256


def master_down_s(version: int, priority: int, advert_interval_s: float, adverts: int) -> float:
    """Return after how long without adverts the master counts as down; ``adverts`` is ``down_timer_adverts``."""
    return adverts * advert_interval_s + skew_s(version, priority, advert_interval_s)


class Lateness:
    """What a backup has learnt of silences; ``wait_s`` is how long it waits because of them."""

    def __init__(self) -> None:
        self.wait_s = 0.0
        self._master = ""
        self._heard_at = 0.0
        self._forget_at = 0.0

    def hear(self, master: str, usual_s: float, now: float) -> float:
        """Note an advert of ``master``; return the silence before it, in seconds, if that makes the wait longer.

        Silences up to ``usual_s`` are usual. Those of this node count too: a host that stops one may stop the other.
        """
        silence_s = now - self._heard_at
        known, self._master, self._heard_at = master == self._master, master, now
        if now >= self._forget_at:
            self.wait_s = 0.0
        if not known or not usual_s < silence_s <= MAX_SILENCE_S:
            return 0.0
        self._forget_at = now + MEMORY_S
        before, self.wait_s = self.wait_s, max(self.wait_s, min(MARGIN * silence_s, MAX_WAIT_S))
        return silence_s if self.wait_s > before else 0.0
