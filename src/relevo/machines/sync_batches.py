"""Which batches of another director have come, and which ones to ask for again.

::

    41  42  ··  44  45      43 is missing, and asked for. 44 and 45 are imported at once: a crash must not cost them too.
            43  44  45      43 comes. It may have older states of their connections, so they are imported once more.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from itertools import islice
from typing import Final

from relevo.wire.sync_messages import MAX_MISSING

KEPT: Final = 4096
"""The most batches that a sender keeps until they are acknowledged: 6 MB on Ethernet, and 2.5 s of a resync."""
ASK_AGAIN_S: Final = 0.2
"""A question without an answer for this long counts as lost."""


class Batches:
    """What has come of one session's batches, of which it has ``sent`` so many."""

    def __init__(self, sent: int = 0) -> None:
        self.sent = sent
        self.has_table = False
        """Whether a resync has ended, and every batch since its first one has come or can still be asked for."""
        self._counted_from = sent + 1  # earlier ones are neither here nor asked for
        # Since when, by rising number. A plain dict finds its first key only after all that were removed before it.
        self._missing: OrderedDict[int, float] = OrderedDict()
        self._ahead: dict[int, bytes] = {}  # those that came while an earlier one was missing
        self._awaited, self._ask_at = 0, 0.0  # the last number of the open question, and when that counts as lost

    @property
    def received_up_to(self) -> int:
        """The number up to which nothing is missing here; 0 without the table."""
        return self._first_missing - 1 if self.has_table else 0

    @property
    def lag(self) -> int:
        """How many batches were sent beyond ``received_up_to``."""
        return self.sent - self.received_up_to

    @property
    def _first_missing(self) -> int:
        return next(iter(self._missing), self.sent + 1)

    def missing_s(self, now: float) -> float:
        """Return for how long the oldest gap has been known; 0 without a gap, and infinity without the table."""
        return now - next(iter(self._missing.values()), now) if self.has_table else math.inf

    def expect(self, sent: int, now: float) -> None:
        """Note that the batches up to ``sent`` have been sent."""
        if sent <= self.sent:
            return
        gone = sent - KEPT  # the sender has none up to this one any more
        lost = gone if gone > self.sent else 0
        self._missing |= dict.fromkeys(range(max(self.sent, gone) + 1, sent + 1), now)
        self.sent = sent
        if lost := max(lost, self._drop_up_to(gone)):
            self._counted_from, self.has_table = lost + 1, False

    def record(self, number: int, now: float) -> bool:
        """Note that a batch has come; return whether it was missing."""
        self.expect(number, now)
        return self._missing.pop(number, None) is not None

    def in_order(self, number: int, batch: bytes) -> list[bytes]:
        """Return what to import for a batch that was missing: itself, and again those that have overtaken it."""
        if number > self._first_missing:
            self._ahead[number] = batch
            return [batch]
        return [batch, *self._take_ahead()]

    def end_resync(self, first: int) -> None:
        """Note the end of a resync that began with the batch ``first``, which makes all earlier ones needless."""
        if first >= self._counted_from:
            self.has_table = True
            self._drop_up_to(first - 1)

    def to_ask(self, now: float) -> tuple[int, ...]:
        """Return the numbers to ask for now. One question is open at a time, so answers come as fast as they are read."""
        if not self._missing or (self._awaited in self._missing and now < self._ask_at):
            return ()
        numbers = tuple(islice(self._missing, MAX_MISSING))
        self._awaited, self._ask_at = numbers[-1], now + ASK_AGAIN_S
        return numbers

    def _drop_up_to(self, number: int) -> int:
        """Wait no longer for the batches up to ``number``; return the last one of them that was missing, or 0."""
        last = 0
        while self._missing and self._first_missing <= number:
            del self._missing[last := self._first_missing]
        if last:
            self._take_ahead()
        return last

    def _take_ahead(self) -> list[bytes]:
        """Remove and return the kept batches before which nothing is missing any more, in order."""
        gap = self._first_missing
        return [self._ahead.pop(number) for number in sorted(self._ahead) if number < gap]
