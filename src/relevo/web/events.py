"""Events for clients of the API: lists, answers that wait for the next one, and a stream.

    GET /api/v1/events?kind=instance              the last ones
    GET /api/v1/events?since=3:00&until=3:30      those of a time, of former daemons too
    GET /api/v1/events?after=7&wait_s=30          those that follow number 7; without any, the answer waits for one
    GET /api/v1/events/stream                     id: 1800000000.25:8
                                                  data: {"number":8,"kind":"instance","name":"VI_1","state":"MASTER",…}

Each run of the daemon numbers its events from 1. So a client sends, with its last number, the time at which that run began.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from relevo.api import schema
from relevo.errors import ControlError
from relevo.observe.event_history import Event
from relevo.observe.snapshot_filter import names_in_events
from relevo.web.api_arguments import MAX_EVENTS, After, SomeEvents
from relevo.web.daemon_client import Daemon, Feed, ask
from relevo.web.event_cache import News
from relevo.web.middleware import failure

NO_BUFFER: Final = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
"""Headers of a stream, which keep reverse proxies from buffering it."""
STREAM_WAIT_S: Final = 15.0
"""Seconds after which a stream without news sends a comment, so that a dead client is noticed."""


class Events:
    """Answers the requests for events. A client that waits does so on ``news``, and holds no request to the daemon open."""

    def __init__(self, daemon: Daemon, news: News, feed: Feed) -> None:
        self._feed = feed
        self._daemon = daemon
        self._news = news

    async def listed(self, query: After) -> bytes:
        """Return the events that match a query, as JSON. With ``after`` and ``wait_s``, wait until there is such an event."""
        if not (query.is_choosy or query.since or query.until):
            if query.after is not None and query.wait_s:
                await self._news.after(query.after, query.started_at, query.wait_s)
            return await self._daemon.ask(schema.Events(after=query.after, started_at=query.started_at, limit=query.limit))
        is_meant = await self._filter_of(query)
        chosen = await self._matching(query, is_meant)
        after, started_at = query.after, query.started_at
        deadline = time.monotonic() + query.wait_s
        while after is not None and not chosen.events and time.monotonic() < deadline:
            daemon_started_at, news = await self._news.after(after, started_at, deadline - time.monotonic())
            if any(map(is_meant, news)):
                chosen = await self._matching(query, is_meant)
            if news:  # if none of them matches, the wait goes on after the last of them
                after, started_at = news[-1].number, daemon_started_at
        return msgspec.json.encode(chosen)

    async def _filter_of(self, query: SomeEvents) -> Callable[[Event], bool]:
        """Return the test for the events of a query. Those of a member of a group have the group's name, which counts too."""
        other_names: list[str] = []
        if query.name:
            with suppress(ControlError):  # a worker hangs, and the events may say why
                other_names = names_in_events(await self._feed.snapshot(), query.name)
        return partial(query.concerns, other_names=other_names)

    async def _matching(self, query: After, is_meant: Callable[[Event], bool]) -> schema.EventList:
        """Fetch all events of the daemon, and filter them here: in the supervisor that would hold up other work."""
        period = query.period()
        since_at = period.since_at if query.since else None
        until_at = period.until_at if query.until else None
        request = schema.Events(query.after, query.started_at, MAX_EVENTS, since_at=since_at, until_at=until_at)
        known = await ask(self._daemon, request)
        chosen = [event for event in known.events if is_meant(event) and period.has(event.at)]
        return schema.EventList(known.started_at, chosen[-query.limit :] if query.after is None else chosen[: query.limit])

    def stream(self, request: Request, query: SomeEvents) -> Response:
        """Send events as they happen (server-sent events); a browser that comes back goes on where it was."""
        began, _, number = request.headers.get("last-event-id", "").partition(":")
        try:
            after, started_at = (int(number), float(began)) if number else (None, None)
        except ValueError:
            return failure(HTTPStatus.BAD_REQUEST, "Last-Event-ID is none of ours")
        return StreamingResponse(self.happening(query, after, started_at), media_type="text/event-stream", headers=NO_BUFFER)

    async def happening(self, query: SomeEvents, after: int | None, started_at: float | None) -> AsyncIterator[bytes]:
        """Yield the chunks of a stream, without end: new events, or a comment if there were none for ``STREAM_WAIT_S``."""
        is_meant = await self._filter_of(query)
        while True:
            began, news = await self._news.after(after, started_at, STREAM_WAIT_S)
            matching = filter(is_meant, news)
            # %r keeps every digit of the time: a rounded one would be that of another daemon.
            lines = [b"id: %r:%d\ndata: %s\n\n" % (began, event.number, msgspec.json.encode(event)) for event in matching]
            yield b"".join(lines) or b":\n\n"
            if news:
                after, started_at = news[-1].number, began
