"""Events for clients of the API: lists, answers that wait for the next one, and a stream.

    GET /api/v1/events?kind=instance              the last ones
    GET /api/v1/events?since=3:00&until=3:30      those of a time, of former daemons too
    GET /api/v1/events?after=7&wait_s=30          those that follow number 7; without any, the answer waits for one
    GET /api/v1/events/stream                     id: 1800000000.25:8
                                                  data: {"number":8,"kind":"instance","name":"VI_1","state":"MASTER",…}

A number counts for one daemon alone, so clients give back with it when that began.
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
from relevo.observe.history import Event
from relevo.observe.selection import names_in_events
from relevo.web.arguments import MAX_EVENTS, After, SomeEvents
from relevo.web.guard import failure
from relevo.web.port import NO_BUFFER, Daemon, Feed, News, ask

STREAM_WAIT_S: Final = 15.0
"""Seconds after which a stream without news sends a comment, so that a dead client is noticed."""


class Events:
    """What happened, and what happens."""

    def __init__(self, daemon: Daemon, news: News, feed: Feed) -> None:
        self._feed = feed
        self._daemon = daemon
        self._news = news

    async def listed(self, asked: After) -> bytes:
        """Return a list as JSON."""
        if not (asked.is_choosy or asked.since or asked.until):
            if asked.after is not None and asked.wait_s:
                await self._news.after(asked.after, asked.started_at, asked.wait_s)
            return await self._daemon.ask(schema.Events(after=asked.after, started_at=asked.started_at, limit=asked.limit))
        is_meant = await self._choice(asked)
        chosen = await self._chosen(asked, is_meant)
        after, started_at, ends = asked.after, asked.started_at, time.monotonic() + asked.wait_s
        while after is not None and not chosen.events and (left := ends - time.monotonic()) > 0:
            began, news = await self._news.after(after, started_at, left)
            if any(map(is_meant, news)):
                chosen = await self._chosen(asked, is_meant)
            if news:  # they concern somebody else: wait for the ones after them
                after, started_at = news[-1].number, began
        return msgspec.json.encode(chosen)

    async def _choice(self, asked: SomeEvents) -> Callable[[Event], bool]:
        """Return whether an event is meant, by whichever name it has: a member of a group goes by its group."""
        other_names: list[str] = []
        if asked.name:
            with suppress(ControlError):  # a worker hangs, and the events may say why
                other_names = names_in_events(await self._feed.snapshot(), asked.name)
        return partial(asked.concerns, other_names=other_names)

    async def _chosen(self, asked: After, is_meant: Callable[[Event], bool]) -> schema.EventList:
        """Choose among all events that the daemon has: they are looked through here, where nothing else waits for that."""
        period = asked.period()
        since_at, until_at = period.since_at if asked.since else None, period.until_at if asked.until else None
        request = schema.Events(asked.after, asked.started_at, MAX_EVENTS, since_at=since_at, until_at=until_at)
        known = await ask(self._daemon, request)
        chosen = [event for event in known.events if is_meant(event) and period.has(event.at)]
        return schema.EventList(known.started_at, chosen[-asked.limit :] if asked.after is None else chosen[: asked.limit])

    def stream(self, request: Request, asked: SomeEvents) -> Response:
        """Send events as they happen (server-sent events); a browser that comes back goes on where it was."""
        began, _, number = request.headers.get("last-event-id", "").partition(":")
        try:
            after, started_at = (int(number), float(began)) if number else (None, None)
        except ValueError:
            return failure(HTTPStatus.BAD_REQUEST, "Last-Event-ID is none of ours")
        return StreamingResponse(self.happening(asked, after, started_at), media_type="text/event-stream", headers=NO_BUFFER)

    async def happening(self, asked: SomeEvents, after: int | None, started_at: float | None) -> AsyncIterator[bytes]:
        """Yield what is sent, without end."""
        is_meant = await self._choice(asked)
        while True:
            began, news = await self._news.after(after, started_at, STREAM_WAIT_S)
            # %r keeps every digit of the time: a rounded one would be that of another daemon.
            lines = [
                b"id: %r:%d\ndata: %s\n\n" % (began, event.number, msgspec.json.encode(event))
                for event in news
                if is_meant(event)
            ]
            yield b"".join(lines) or b":\n\n"  # a comment
            if news:
                after, started_at = news[-1].number, began
