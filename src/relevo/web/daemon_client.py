"""The web process's interface to the daemon, and its cache of the daemon's state.

    browsers, scripts ─▶ cache ── Status, at most once a second ──▶ daemon

Pages and the API share one ``SnapshotCache``, and scrapes another, so the load on the daemon does not grow with the number of
clients. ``EventCache`` does the same for events.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections import deque
from functools import cached_property
from typing import Final, NamedTuple, Protocol, TypeVar

import msgspec

from relevo.api import schema
from relevo.api.request import _Request
from relevo.api.schema import Request
from relevo.errors import ControlError
from relevo.model.service_names import title
from relevo.model.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot
from relevo.observe.event_history import Event, EventState
from relevo.observe.range_ports import RangePorts, with_range_ports

A = TypeVar("A")

MAX_AGE_S: Final = 1.0
"""Maximum age of the cached snapshot. A cache queries the daemon at most once a second, regardless of the number of clients."""
MAX_REUSE_AGE_S: Final = 0.5
"""Maximum age of a snapshot that the daemon may reuse from another request. It equals the pause between two collections."""
_NUMBER: Final = re.compile("([0-9]+)")
_HAS_RANGE: Final = re.compile(rb'"last_port":[1-9]')


class Daemon(Protocol):
    """The daemon's API, as used by the web process."""

    async def request(self, request: Request) -> bytes:
        """Return the response as JSON; ``ControlError`` with the reason if the daemon rejects the request or does not respond."""


async def send_request(daemon: Daemon, request: _Request[A]) -> A:
    """Send a request and return the decoded response."""
    response: A = msgspec.json.decode(await daemon.request(request), type=request.response_type())  # type: ignore[arg-type]
    return response


class SnapshotCache:
    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._cached = CachedSnapshot(b"")
        self._fetched_at = -MAX_AGE_S
        self._lock = asyncio.Lock()
        self.name = ""  # the router_id of the node; empty until the first call of ``snapshot``

    async def get(self) -> CachedSnapshot:
        """Return the cached state, and fetch it again if it has expired."""
        async with self._lock:  # concurrent clients share one fetch
            if time.monotonic() - self._fetched_at >= MAX_AGE_S:
                self._cached = CachedSnapshot(await self._daemon.request(schema.Status(age_s=MAX_REUSE_AGE_S)))
                self._fetched_at = time.monotonic()
        return self._cached

    async def snapshot(self) -> Snapshot:
        snapshot = (await self.get()).snapshot
        self.name = snapshot.router_id
        return snapshot


def natural_key(name: str) -> list[str | int]:
    """Return a natural sort key, so that 10.0.0.9 comes before 10.0.0.10."""
    # Strings and numbers alternate, starting with a (possibly empty) string, so a string is never compared with a number.
    return [int(part) if index % 2 else part for index, part in enumerate(_NUMBER.split(name))]


class Service(NamedTuple):
    """A virtual server in a list."""

    name: str
    snapshot: ServiceSnapshot


class Server(NamedTuple):
    """A real server in a list. It appears once for each of its virtual servers, and ``name`` contains both names."""

    name: str
    service: Service
    snapshot: ServerSnapshot


class CachedSnapshot:
    """A snapshot that several clients share. Derived values are computed once, on first use."""

    def __init__(self, raw: bytes) -> None:
        self.raw = raw

    @cached_property
    def snapshot(self) -> Snapshot:
        return msgspec.json.decode(self.raw, type=Snapshot)

    @cached_property
    def status_json(self) -> bytes:
        """The JSON of ``relevo status -j``. Without port ranges it is passed through undecoded, because it can be megabytes."""
        return msgspec.json.encode(with_range_ports(self.snapshot, self.snapshot)) if _HAS_RANGE.search(self.raw) else self.raw

    @cached_property
    def services(self) -> list[Service]:
        """All virtual servers, and the ports of their ranges."""
        virtuals = self.snapshot.balancer.services
        ranges = RangePorts(virtuals)
        services = [Service(title(each), each) for virtual in virtuals for each in (virtual, *ranges.entries(virtual))]
        return sorted(services, key=lambda service: natural_key(service.name))

    @cached_property
    def servers(self) -> list[Server]:
        """All real servers, grouped by virtual server."""
        return [
            server
            for service in self.services
            for server in sorted(
                (Server(f"{service.name} {real.endpoint}", service, real) for real in service.snapshot.servers),
                key=lambda server: natural_key(server.name),
            )
        ]


# -- events ------------------------------------------------------------------------------------------------------------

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
    """Caches the latest events. Polling starts with the first client, because most nodes never have one.

        browsers, long-polling scripts ─▶ cache ── Events(after=7, wait_s=25) ──▶ daemon

    One long poll of the daemon serves all clients that wait for the next event. Each run of the daemon numbers its events from 1,
    so a number identifies an event only together with ``started_at``, the start time of that run.
    """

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
            if any(event.state == EventState.CAUSE_FOUND for event in response.events):  # earlier events have a new reason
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
