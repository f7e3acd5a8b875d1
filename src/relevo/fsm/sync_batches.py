"""Loss recovery for connection sync: which of a master's numbered batches have arrived, and which to request again.

A batch is a message with connection entries. A *resync* is a run of batches that holds the master's whole table. This node is up
to date if it has received a resync and every batch since. Batches are not held back behind a gap::

    41  42  ··  44  45      43 is missing, and is requested. 44 and 45 are imported immediately, in case the master crashes.
            43  44  45      43 arrives. It may hold older states of their connections, so they are imported again.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from itertools import islice
from typing import Final

from relevo.wire.sync.sync_messages import MAX_MISSING

MAX_UNACKED: Final = 4096
"""Maximum number of unacknowledged batches that a sender keeps: 6 MB on Ethernet, or 2.5 s of a resync."""
REQUEST_RETRY_S: Final = 0.2
"""Seconds after which an unanswered request is repeated."""


class BatchTracker:
    """The receiver's record of one sender's batches. ``sent`` is the highest number that the sender is known to have used."""

    def __init__(self, sent: int = 0) -> None:
        self.sent = sent
        self.has_table = False
        """Whether a resync has ended, and every batch since its first one has arrived or can still be requested."""
        self._counted_from = sent + 1  # a resync that began before this batch cannot be completed
        # Number → when the gap was noticed, in rising order. A plain dict would scan its deleted entries to find the first key.
        self._missing: OrderedDict[int, float] = OrderedDict()
        self._ahead: dict[int, bytes] = {}  # batches that arrived while an earlier batch was missing
        self._last_requested = 0  # the highest number in the latest request
        self._retry_at = 0.0

    @property
    def received_up_to(self) -> int:
        """The highest number up to which no batch is missing; 0 without a complete table."""
        return self._first_missing - 1 if self.has_table else 0

    @property
    def lag(self) -> int:
        """How many batches were sent beyond ``received_up_to``."""
        return self.sent - self.received_up_to

    @property
    def _first_missing(self) -> int:
        return next(iter(self._missing), self.sent + 1)

    def missing_s(self, now: float) -> float:
        """Return the age of the oldest gap; 0 without a gap, and infinity without a complete table."""
        return now - next(iter(self._missing.values()), now) if self.has_table else math.inf

    def expect(self, sent: int, now: float) -> None:
        """Record that the batches up to ``sent`` have been sent."""
        if sent <= self.sent:
            return
        discarded = sent - MAX_UNACKED  # the sender cannot resend batches up to this number
        self._missing |= dict.fromkeys(range(max(self.sent, discarded) + 1, sent + 1), now)
        last_lost = discarded if discarded > self.sent else 0
        self.sent = sent
        last_lost = max(last_lost, self._drop_up_to(discarded))
        if last_lost:  # only another resync can recover from this
            self._counted_from, self.has_table = last_lost + 1, False

    def record(self, number: int, now: float) -> bool:
        """Record that a batch has arrived; return whether it was missing."""
        self.expect(number, now)
        return self._missing.pop(number, None) is not None

    def in_order(self, number: int, batch: bytes) -> list[bytes]:
        """Return what to import when a missing batch arrives: the batch, then again the batches that have overtaken it."""
        if number > self._first_missing:
            self._ahead[number] = batch
            return [batch]
        return [batch, *self._take_ahead(number)]

    def end_resync(self, first: int) -> None:
        """Record the end of a resync that began with batch ``first``. Earlier batches are no longer needed."""
        if first >= self._counted_from:
            self.has_table = True
            self._drop_up_to(first - 1)

    def to_request(self, now: float) -> tuple[int, ...]:
        """Return the numbers to request now. Only one request is outstanding, so batches arrive no faster than they are read."""
        request_is_open = self._last_requested in self._missing and now < self._retry_at
        if not self._missing or request_is_open:
            return ()
        numbers = tuple(islice(self._missing, MAX_MISSING))
        self._last_requested, self._retry_at = numbers[-1], now + REQUEST_RETRY_S
        return numbers

    def _drop_up_to(self, number: int) -> int:
        """Give up the missing batches up to ``number``; return the highest number given up, or 0."""
        first, last = self._first_missing, 0
        while self._missing and self._first_missing <= number:
            last, _ = self._missing.popitem(last=False)
        if last:
            self._take_ahead(first)
        return last

    def _take_ahead(self, closed: int) -> list[bytes]:
        """Remove and return, in order, the buffered batches between the former first gap ``closed`` and the next gap."""
        numbers = range(closed + 1, min(self._first_missing, closed + MAX_UNACKED + 1))
        return [self._ahead.pop(number) for number in numbers if number in self._ahead]
