"""The web process's cache of the daemon's latest events.

    browsers, long-polling scripts ─▶ cache ── Events(after=7, wait_s=25) ──▶ daemon

One long poll of the daemon serves all clients that wait for the next event. Each run of the daemon numbers its events from 1, so
a number identifies an event only together with ``started_at``, the start time of that run.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from relevo.api import schema
from relevo.errors import ControlError
from relevo.observe.event_history import Event, EventState
from relevo.web.daemon_client import Daemon, send_request

WAIT_S: Final = 25.0
"""Timeout of one long poll of the daemon, in seconds."""
FIRST_WAIT_S: Final = 1.0
"""Seconds that a page waits for the daemon's first response."""
RETRY_S: Final = 1.0
"""Seconds before a failed request to the daemon is retried."""
MAX_CACHED_EVENTS: Final = 1000
"""Number of cached events. The API's lists come from the daemon, which keeps more."""
_WHOLE_HISTORY: Final = schema.Events(limit=MAX_CACHED_EVENTS, since_at=0.0)
"""Because it has a start time, this request also returns the stored events of previous runs of the daemon."""


class EventCache:
    """Caches the latest events. Polling starts with the first client, because most nodes never have one."""

    def __init__(self, daemon: Daemon) -> None:
        self.started_at = 0.0  # 0 until the daemon has responded
        self._daemon = daemon
        self._recent: deque[Event] = deque(maxlen=MAX_CACHED_EVENTS)
        self._arrival = asyncio.Event()
        self._polling: asyncio.Task[None] | None = None

    async def latest(self) -> list[Event]:
        """Return the latest events, the oldest first."""
        if not self.started_at:
            await self.after(number=None, started_at=None, wait_s=FIRST_WAIT_S)
        return list(self._recent)

    async def after(self, number: int | None, started_at: float | None, wait_s: float) -> tuple[float, list[Event]]:
        """Return the daemon's ``started_at``, and the events after ``number``; without a number, the last event.

        If there is no such event, wait for one. After ``wait_s`` the list is empty.
        """
        if self._polling is None:
            self._polling = asyncio.create_task(self._poll(), name="events")
        try:
            async with asyncio.timeout(wait_s):
                while not (events := self._events_after(number, started_at)):
                    await self._arrival.wait()
        except TimeoutError:
            events = []
        return self.started_at, events

    def _events_after(self, number: int | None, started_at: float | None) -> list[Event]:
        if number is None:
            return list(self._recent)[-1:]
        has_restarted = started_at not in (None, self.started_at) or number > self._last_number()
        last_seen = 0 if has_restarted else number
        return [event for event in self._recent if event.number > last_seen]

    def _last_number(self) -> int:
        return self._recent[-1].number if self._recent else 0

    async def _poll(self) -> None:
        """Fetch the history, and then poll for new events indefinitely."""
        self._reset(await self._request_with_retry(_WHOLE_HISTORY))
        while True:
            request = schema.Events(after=self._last_number(), started_at=self.started_at, wait_s=WAIT_S)
            response = await self._request_with_retry(request)
            if any(
                event.state == EventState.CAUSE_FOUND for event in response.events
            ):  # the daemon has updated the reason of earlier events
                self._reset(await self._request_with_retry(_WHOLE_HISTORY))
            elif response.started_at != self.started_at:
                self._reset(response)
            else:
                self._add(response.events)

    async def _request_with_retry(self, request: schema.Events) -> schema.EventList:
        while True:
            try:
                return await send_request(self._daemon, request)
            except ControlError:
                await asyncio.sleep(RETRY_S)

    def _reset(self, response: schema.EventList) -> None:
        self.started_at = response.started_at
        self._recent.clear()
        self._add(response.events)

    def _add(self, events: list[Event]) -> None:
        if events:
            self._recent += events
            self._arrival.set()  # wakes the waiting clients; later clients wait on a new ``asyncio.Event``
            self._arrival = asyncio.Event()
