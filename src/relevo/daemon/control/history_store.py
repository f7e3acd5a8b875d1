"""The history for ``relevo events`` and the dashboard: events, counters, and the values of the charts.

It lives in the supervisor, so it survives worker restarts. Clients follow events by long polling: they request the events after
the last number that they have, and the response waits until there is one. All code runs in the event loop, without locks.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from relevo.api import schema
from relevo.daemon.clock import Clock
from relevo.daemon.control.event_files import EventFiles
from relevo.host.background_tasks import in_daemon_thread
from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import Snapshot
from relevo.model.subject import Owners
from relevo.observe.event_history import Event, EventKind, EventState, History
from relevo.observe.sample_history import INTERVAL_S, ChartSamples, SampleHistory
from relevo.observe.wording import format_duration

MAX_WAIT_S: Final = 60.0
MAX_EVENTS: Final = 12_000
"""Maximum number of events in a response, which is all that are kept."""

SAMPLING_SHARE: Final = 0.01
"""Fraction of the time that sampling may take. The cost of a snapshot grows with the number of servers."""
MAX_SAMPLE_INTERVAL_S: Final = 60.0


class HistoryStore:
    """Holds the event history and the rates, and wakes waiting clients. ``persist`` writes an event to the ``files``."""

    def __init__(self) -> None:
        self.history = History()
        self.listings: dict[int, bytes] = {}  # the events that peers are reading (``peer_events``)
        self.samples = SampleHistory()
        self.started_at = time.time()
        self.files: EventFiles | None = None
        self.persist: Callable[[Event], None] = lambda _: None
        self._next = asyncio.Event()
        self._clock = Clock()
        self._offset = self._clock.offset

    def add(
        self, kind: EventKind, name: str, state: EventState, reason: str | Reason = "", server: str = "", owners: Owners = ()
    ) -> None:
        """Record an event that happened now, and wake the waiting clients."""
        self._record_clock_step()
        self.persist(self.history.add(time.time(), kind, name, state, reason, server, owners))
        self._next.set()
        self._next = asyncio.Event()  # a new event for subsequent waiters, so that the old one never needs clearing

    def amend(self, instance: str, previous: Reason, reason: Reason) -> None:
        """Replace the reason of an instance's transition with a more precise one."""
        if (event := self.history.amend(instance, previous, reason)) is not None:
            self.persist(event)

    def _record_clock_step(self) -> None:
        """Add an event if the clock was stepped. Earlier events keep their times, as log lines do; numbers give the order."""
        if step_s := self._clock.offset - self._offset:
            self._offset = self._clock.offset  # update first, because ``add`` calls this method again
            reason = Reason(ReasonKind.SET_FORWARD if step_s > 0 else ReasonKind.SET_BACK, (format_duration(abs(step_s)),))
            self.add(EventKind.DAEMON, "clock", EventState.SET, reason)

    async def _in_period(self, request: schema.Events, limit: int) -> list[Event]:
        since_at = -math.inf if request.since_at is None else request.since_at
        until_at = math.inf if request.until_at is None else request.until_at
        events = [event for event in self.history.latest(MAX_EVENTS) if since_at <= event.at <= until_at]
        if self.files is not None and len(events) < limit:  # recent events take precedence over those in the files
            events = await in_daemon_thread(partial(self.files.earlier, since_at, until_at)) + events
        return events[-limit:]

    async def query(self, request: schema.Events) -> schema.EventList:
        limit = min(max(request.limit, 0) or MAX_EVENTS, MAX_EVENTS)
        self._record_clock_step()
        if request.after is None and (request.since_at is not None or request.until_at is not None):
            return schema.EventList(self.started_at, await self._in_period(request, limit))
        if request.after is None:
            return schema.EventList(self.started_at, self.history.latest(limit))
        # Each daemon numbers events from 1. A client whose number is from a previous daemon gets all events.
        is_our_number = request.started_at in (None, self.started_at) and request.after <= self.history.last
        after = request.after if is_our_number else 0
        try:
            async with asyncio.timeout(min(request.wait_s, MAX_WAIT_S)):
                while request.wait_s > 0 and self.history.last <= after:
                    await self._next.wait()
        except TimeoutError:
            pass  # no new events: the response is an empty list
        return schema.EventList(self.started_at, self.history.after(after, limit))

    def chart_samples(self, request: schema.Charts) -> ChartSamples:
        return self.samples.query(request.keys, request.range_s, time.monotonic(), self._clock.offset)

    async def sample(self, snapshot: Callable[[], Awaitable[Snapshot]]) -> None:
        """Sample counters every ``INTERVAL_S``, or less often if that is too expensive, until cancelled."""
        await asyncio.sleep(INTERVAL_S)  # wait for the workers to start
        durations_s: deque[float] = deque(maxlen=3)  # the shortest one counts, because one slow snapshot only shows a busy host
        while True:
            started = time.monotonic()
            state = await snapshot()
            self.samples.add(state, time.monotonic())
            durations_s.append(time.monotonic() - started)
            affordable_s = min(durations_s) / SAMPLING_SHARE
            await asyncio.sleep(min(max(INTERVAL_S, affordable_s), MAX_SAMPLE_INTERVAL_S))
