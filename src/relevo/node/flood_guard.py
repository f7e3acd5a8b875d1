"""Detects a flood on a socket of adverts or of synchronisation, and chooses the senders that are still read meanwhile.

A director runs before other processes, so that a flood which it reads packet by packet takes a core, and the adverts of the
master are lost in the full queue of the socket. In a flood the kernel passes on what known senders send, and one in ``SAMPLE``
packets of all others, by which a new router is found and the end of the flood is seen.

The guard loads nothing of VRRP: each data plane with synchronisation has one too.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from typing import Final

SAMPLE: Final = 1024
"""In a flood, one in so many packets of unknown senders is read."""
USELESS_PER_S: Final = 500
"""Useless packets in a second that are a flood: refused, of no router here, or more than are answered."""
SENDER_PER_S: Final = 2000
"""Packets in a second of a sender that is a flood by itself: twenty routers with adverts every 10 ms."""
MAX_SENDERS: Final = 16
"""Senders that are remembered."""
KNOWN_S: Final = 60.0
"""Seconds for which a sender of valid adverts is remembered."""
QUIET_S: Final = 10.0
"""Seconds without a useless packet after which a flood has ended."""


class FloodGuard:
    """Counts what one socket receives. ``limited_to`` are the senders that are read in a flood; ``None`` is everybody.

    ``expected_per_s`` are the packets that the routers of the socket may get in a second by themselves: a preferred node that
    comes back hears that many of lower priority.
    """

    def __init__(self, expected_per_s: float = 0.0, *, sender_per_s: float = SENDER_PER_S) -> None:
        self._sender_per_s = sender_per_s + expected_per_s
        self._useless_per_s = USELESS_PER_S + expected_per_s
        self.limited_to: tuple[str, ...] | None = None
        self._second = 0.0  # when the present second of counting began
        self._useless = 0
        self._by_sender: Counter[str] = Counter()
        self._known: dict[str, float] = {}  # sender of valid adverts → when it was last heard
        self._quiet_at = 0.0

    @property
    def deadline(self) -> float | None:
        """When the flood has ended, if nothing comes until then."""
        return None if self.limited_to is None else self._quiet_at

    def take(self, sender: str, *, useful: bool, trusted: Callable[[], Collection[str]], now: float) -> bool:
        """Count a packet; return whether ``limited_to`` has changed. The ``trusted`` senders are read in any case."""
        if now - self._second >= 1.0:
            self._second, self._useless = now, 0
            self._by_sender.clear()
        if len(self._by_sender) < USELESS_PER_S:  # forged senders have no end, and their packets are counted as useless anyway
            self._by_sender[sender] += 1
        if useful and (sender in self._known or len(self._known) < MAX_SENDERS):
            self._known[sender] = now
        if not useful:
            self._useless += 1
            self._quiet_at = now + QUIET_S
        sends_too_much = self._by_sender[sender] > self._sender_per_s
        if self.limited_to is None:
            if self._useless <= self._useless_per_s and not sends_too_much:
                return False
            self._quiet_at = now + QUIET_S  # valid adverts can be a flood too
        if sends_too_much:
            self._known.pop(sender, None)
        former, self.limited_to = self.limited_to, self._senders_to_read(trusted(), now)
        return self.limited_to != former

    def _senders_to_read(self, trusted: Collection[str], now: float) -> tuple[str, ...]:
        self._known = {sender: heard_at for sender, heard_at in self._known.items() if now - heard_at <= KNOWN_S}
        ranked = [*sorted(trusted), *self._known]  # the trusted first: anybody can fill the known ones with valid adverts
        return tuple(sorted(set(ranked[: 2 * MAX_SENDERS]) - {""}))

    def expire(self, now: float) -> bool:
        """Return whether the flood has ended, so that everybody is read again."""
        if self.limited_to is None or now < self._quiet_at:
            return False
        self.limited_to = None
        return True
