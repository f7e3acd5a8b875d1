"""What the supervisor remembers for ``relevo events`` and the dashboard: events, and the counters of an hour.

It lives in the supervisor, and so outlasts the death of a worker. A client follows the events by long polling: it asks for those
after the last number that it has, and the answer waits until there is one. Everything here runs in the event loop, without locks.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import Final

from relevo.api import schema
from relevo.daemon.clock import Clock
from relevo.daemon.control.event_files import EventFiles
from relevo.model.reason import Reason, Why
from relevo.observe.event_history import Event, EventKind, History
from relevo.observe.explain import span
from relevo.observe.rates import EVERY_S, Rates
from relevo.observe.snapshot import Snapshot

MAX_WAIT_S: Final = 60.0
"""Seconds that an answer may wait for an event."""
MAX_EVENTS: Final = 12_000
"""Events in an answer: all that are kept."""

SAMPLING_SHARE: Final = 0.01
"""Part of the time that samples may take: that of a snapshot grows with the number of servers."""
RAREST_S: Final = 60.0
"""Seconds between two samples at the most."""


class Record:
    """The history, those who wait for its next event, and the rates. ``keep`` puts an event into the ``files``."""

    def __init__(self) -> None:
        self.history = History()
        self.rates = Rates()
        self.started_at = time.time()
        self.files: EventFiles | None = None
        self.keep: Callable[[Event], None] = lambda _: None
        self._next = asyncio.Event()
        self._clock = Clock()
        self._offset = self._clock.offset

    def add(self, kind: EventKind, name: str, state: str, reason: str | Reason = "", server: str = "") -> None:
        """Keep an event that happened now, and answer those who wait for one."""
        self._note_clock()
        self.keep(self.history.add(time.time(), kind, name, state, reason, server))
        self._next.set()
        self._next = asyncio.Event()  # for those who wait from now on: so nobody has to clear the old one

    def amend(self, instance: str, former: Reason, reason: Reason) -> None:
        """Give the transition of an instance the better reason that is known now."""
        if (event := self.history.amend(instance, former, reason)) is not None:
            self.keep(event)

    def _note_clock(self) -> None:
        """Add an event if the clock has been set. Former events keep their times, as log lines do; numbers give the order."""
        if step_s := self._clock.offset - self._offset:
            self._offset = self._clock.offset  # first: ``add`` comes here again
            why = Reason(Why.SET_FORWARD if step_s > 0 else Why.SET_BACK, (span(abs(step_s)),))
            self.add(EventKind.DAEMON, "clock", "set", why)

    def _in_period(self, request: schema.Events, limit: int) -> list[Event]:
        since_at = -math.inf if request.since_at is None else request.since_at
        until_at = math.inf if request.until_at is None else request.until_at
        events = [event for event in self.history.latest(MAX_EVENTS) if since_at <= event.at <= until_at]
        if self.files is not None and len(events) < limit:  # the latest count: the files are read only if there is room
            events = self.files.earlier(since_at, until_at) + events
        return events[-limit:]

    async def answer(self, request: schema.Events) -> schema.EventList:
        """Return the events that a request asks for."""
        limit = min(max(request.limit, 0) or MAX_EVENTS, MAX_EVENTS)
        self._note_clock()
        if request.after is None and (request.since_at is not None or request.until_at is not None):
            return schema.EventList(self.started_at, self._in_period(request, limit))
        if request.after is None:
            return schema.EventList(self.started_at, self.history.latest(limit))
        # Each daemon counts from 1. A client that has its number from a former one gets everything.
        is_our_number = request.started_at in (None, self.started_at) and request.after <= self.history.last
        after = request.after if is_our_number else 0
        try:
            async with asyncio.timeout(min(request.wait_s, MAX_WAIT_S)):
                while request.wait_s > 0 and self.history.last <= after:
                    await self._next.wait()
        except TimeoutError:
            pass  # nothing has happened: the answer is an empty list
        return schema.EventList(self.started_at, self.history.after(after, limit))

    async def sample(self, snapshot: Callable[[], Awaitable[Snapshot]]) -> None:
        """Keep counters every ``EVERY_S``, or more rarely if they would cost too much. It runs until it is cancelled."""
        await asyncio.sleep(EVERY_S)  # until the workers are there
        while True:
            begun = time.monotonic()
            self.rates.add(await snapshot())
            affordable_s = (time.monotonic() - begun) / SAMPLING_SHARE
            await asyncio.sleep(min(max(EVERY_S, affordable_s), RAREST_S))
