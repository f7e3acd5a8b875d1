"""How long a backup waits for its master, in seconds (RFC 9568 §6.1, RFC 3768 §6.1).

::

    advert    missing   missing   missing
    ├─────────┼─────────┼─────────┼─────┤
    0 s       1 s       2 s       3 s   3.6 s     priority 100, an advert a second: the master is now considered down

The last part is the skew time, which lets the highest-priority backup take over first.

``AdaptiveTimeout`` extends the wait for a master that has been late before. A host may pause a virtual machine for up to 0.1 s in
every second (``cpu.max``). With adverts every 10 ms, each such pause would cause a takeover, followed by a preemption.
"""

from __future__ import annotations

from typing import Final

MAX_GAP_S: Final = 0.25
"""The longest gap between adverts that is treated as a delay. A longer gap is an outage, and does not extend the wait."""
MARGIN: Final = 3
"""The extended wait is this multiple of the longest gap, as three adverts may be lost."""
MAX_WAIT_S: Final = 0.3
"""The cap of the extended wait. With adverts every 0.1 s or slower, the RFC's wait is that long already."""
RESET_AFTER_S: Final = 600.0
"""Seconds without a late advert after which the RFC's wait applies again."""


def skew_s(version: int, priority: int, advert_interval_s: float) -> float:
    """Return the skew time, which is longer for lower priorities. In VRRPv2 it is a fraction of one second."""
    whole = 1.0 if version == 2 else advert_interval_s
    return (256 - priority) * whole / 256


def master_down_s(version: int, priority: int, advert_interval_s: float, adverts: int) -> float:
    """Return the seconds without adverts after which the master is considered down; ``adverts`` is ``down_timer_adverts``."""
    return adverts * advert_interval_s + skew_s(version, priority, advert_interval_s)


class AdaptiveTimeout:
    """Measures the gaps between a master's adverts. ``wait_s`` is the extended wait; 0 while the adverts are on time."""

    def __init__(self) -> None:
        self.wait_s = 0.0
        self._master = ""
        self._received_at = 0.0
        self._reset_at = 0.0

    def record_advert(self, master: str, usual_s: float, now: float) -> float:
        """Record an advert; return the gap before it if that extended the wait, and 0 otherwise.

        A gap of up to ``usual_s`` is normal. A pause of this node is included, because its host may pause the master as well.
        """
        gap_s = now - self._received_at
        same_master = master == self._master
        self._master, self._received_at = master, now
        if now >= self._reset_at:
            self.wait_s = 0.0
        if not same_master or not usual_s < gap_s <= MAX_GAP_S:
            return 0.0
        self._reset_at = now + RESET_AFTER_S
        wait_s = min(MARGIN * gap_s, MAX_WAIT_S)
        if wait_s <= self.wait_s:
            return 0.0
        self.wait_s = wait_s
        return gap_s
