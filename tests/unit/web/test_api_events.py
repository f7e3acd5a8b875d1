"""Events over HTTP: filters, long polling and the stream."""

from __future__ import annotations

import asyncio
import time

import msgspec
import pytest

from relevo.api import schema
from relevo.observe.event_history import EventKind, History
from relevo.web.api.arguments import EventFilterArguments, EventPollArguments
from relevo.web.api.events import EventEndpoints
from relevo.web.daemon_client import EventCache, SnapshotCache
from tests.unit.web.fake_client import ALL, NOW, FakeClient, FakeDaemon


class DaemonWithEvents(FakeDaemon):
    """A daemon with an event history that a test can add to."""

    def __init__(self) -> None:
        super().__init__()
        self.history = History()
        self.happened = asyncio.Event()
        for number in range(1, 5):
            self.add(EventKind.SERVER, "[192.0.2.80]:tcp:80", f"[10.0.0.{number}]:tcp:80")
        self.add(EventKind.INSTANCE, "VI_1")

    def add(self, kind: EventKind, name: str, server: str = "") -> None:
        self.history.add(NOW, kind, name, "UP", server=server)
        self.happened.set()

    async def request(self, request: schema.Request) -> bytes:
        if not isinstance(request, schema.Events):
            return await super().request(request)
        while request.wait_s and request.after == self.history.last:
            self.happened.clear()
            await self.happened.wait()
        events = self.history.latest(request.limit) if request.after is None else self.history.after(request.after, request.limit)
        return msgspec.json.encode(schema.EventList(NOW, events))


def endpoints(daemon: DaemonWithEvents) -> EventEndpoints:
    return EventEndpoints(daemon, EventCache(daemon), SnapshotCache(daemon))


@pytest.mark.parametrize(
    ("query", "numbers"),
    [
        (EventPollArguments(), [1, 2, 3, 4, 5]),
        (EventPollArguments(since=f"{NOW:.0f}"), [1, 2, 3, 4, 5]),
        (EventPollArguments(since=f"{NOW + 1:.0f}"), []),
        (EventPollArguments(until=f"{NOW - 1:.0f}"), []),
        (EventPollArguments(kind=EventKind.INSTANCE), [5]),
        (EventPollArguments(name="192.0.2.80:80"), [1, 2, 3, 4]),
        (EventPollArguments(name="10.0.0.2", kind=EventKind.SERVER), [2]),
        (EventPollArguments(kind=EventKind.SERVER, limit=2), [3, 4]),
        (EventPollArguments(kind=EventKind.SERVER, limit=2, after=1), [2, 3]),
        (EventPollArguments(name="unknown"), []),
        (EventPollArguments(name="unknown", after=1, wait_s=0.05), []),
    ],
)
async def test_filters_apply_before_the_limit(query: EventPollArguments, numbers: list[int]) -> None:
    response = await asyncio.wait_for(endpoints(DaemonWithEvents()).list_events(query), 10)
    assert [event.number for event in msgspec.json.decode(response, type=schema.EventList).events] == numbers


async def test_long_poll_ignores_events_that_do_not_match() -> None:
    daemon = DaemonWithEvents()
    waiting = asyncio.create_task(endpoints(daemon).list_events(EventPollArguments(name="VI_2", after=5, wait_s=9)))
    for name in ("VI_1", "VI_2"):
        await asyncio.sleep(0.05)
        assert not waiting.done()
        daemon.add(EventKind.INSTANCE, name)
    (event,) = msgspec.json.decode(await waiting, type=schema.EventList).events
    assert (event.number, event.name) == (7, "VI_2")


async def test_stream_omits_events_that_do_not_match() -> None:
    daemon = DaemonWithEvents()
    stream = endpoints(daemon).stream_chunks(EventFilterArguments(kind=EventKind.RELOAD), 4, NOW)
    assert await anext(stream) == b":\n\n"
    daemon.add(EventKind.RELOAD, "configuration")
    assert (await asyncio.wait_for(anext(stream), 10)).startswith(b"id: 1800000000.0:6\ndata: {")


def test_invalid_time_is_rejected_with_examples() -> None:
    response = FakeClient(FakeDaemon(), ALL)("/api/v1/events?since=lunch")
    assert response.status == 400
    assert "invalid time 'lunch': expected a value such as 3:12" in response.body


@pytest.mark.parametrize(("east", "shown"), [(0, True), (60, False)])
def test_events_page_parses_times_in_the_browser_time_zone(east: int, shown: bool) -> None:
    minute = time.strftime("%Y-%m-%dT%H:%M", time.gmtime(NOW))
    page = FakeClient(FakeDaemon(), ALL)(f"/events?since={minute}&until={minute}&zone={east}").body
    assert (">MASTER</span></td>" in page) is shown


@pytest.mark.parametrize(("query", "shown"), [(f"since={NOW:.0f}", True), (f"since={NOW + 1:.0f}", False), ("until=2h", False)])
def test_events_page_filters_by_period(query: str, shown: bool) -> None:
    for path in (f"/events?{query}", f"/changes?of=/events?{query}"):
        assert (">MASTER</span></td>" in FakeClient(FakeDaemon(), ALL)(path).body) is shown
