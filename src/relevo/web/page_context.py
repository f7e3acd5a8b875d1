"""The interface between a page's handler and the rest of the dashboard: what a handler receives, and what it returns."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterable
from functools import cached_property
from typing import Any, Final, NamedTuple, TypeVar
from urllib.parse import urlencode

from relevo.api import schema
from relevo.api.request import _Request
from relevo.model.snapshot import Snapshot
from relevo.observe.cluster_nodes import Node, cluster_nodes
from relevo.observe.event_history import Event, EventKind, EventState
from relevo.observe.explain import Sentence
from relevo.observe.health import NodeHealth, health_of
from relevo.observe.resolve_names import SubjectNames
from relevo.observe.sample_history import SeriesKey
from relevo.observe.snapshot_filter import event_label
from relevo.web.charts import RANGES, Marker, Timeline, select_range
from relevo.web.daemon_client import Daemon, send_request
from relevo.web.i18n import translate, translate_label, translate_message
from relevo.web.incidents import Failover, failovers

A = TypeVar("A")

MAX_AGE_S: Final = 5.0
"""Seconds for which chart samples and settings are reused. Pages are rendered every second, but samples arrive less often."""
MAX_RESPONSES: Final = 64
"""Number of responses that are kept for reuse."""


class View(NamedTuple):
    """A page as one user requests it. Users with equal views share the rendered page."""

    path: str
    query: tuple[tuple[str, str], ...]
    language: str
    may_change: bool

    def parameter(self, name: str) -> str:
        """Return a query parameter, or an empty string if it is missing."""
        return dict(self.query).get(name, "")

    def url(self, **changes: object) -> str:
        """Return the URL of this page with some query parameters replaced. An empty value removes a parameter."""
        query = urlencode({name: value for name, value in (dict(self.query) | changes).items() if value})
        return f"{self.path}?{query}" if query else self.path


class Page(NamedTuple):
    """The result of a handler: a template, its values, and the title of the browser window."""

    template: str
    title: str
    values: dict[str, Any]


class NotFound(Exception):
    """The object that a page shows does not exist."""


class ResponseCache:
    """Sends requests to the daemon, and reuses recent responses."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._responses: dict[object, tuple[float, Any]] = {}  # the oldest first

    async def send(self, request: _Request[A]) -> A:
        now = time.monotonic()
        self._responses = {sent: entry for sent, entry in self._responses.items() if now - entry[0] < MAX_AGE_S}
        if request not in self._responses:
            received = await send_request(self._daemon, request)
            self._responses[request] = (time.monotonic(), received)
        response: A = self._responses[request][1]
        if len(self._responses) > MAX_RESPONSES:
            del self._responses[next(iter(self._responses))]
        return response


class Context:
    """The state of the node for one rendering of one view. Derived values are computed on first use."""

    def __init__(self, view: View, snapshot: Snapshot, events: list[Event], daemon: Daemon, responses: ResponseCache) -> None:
        self.view = view
        self.snapshot = snapshot
        self.events = events
        self.now = snapshot.taken_at
        self.daemon = daemon
        self.responses = responses

    def translate(self, text: str) -> str:
        return translate(text, self.view.language)

    @cached_property
    def health(self) -> NodeHealth:
        return health_of(self.snapshot, with_names=True)

    @cached_property
    def nodes(self) -> list[Node]:
        return cluster_nodes(self.snapshot)

    @cached_property
    def failovers(self) -> list[Failover]:
        return failovers(self.events, self.snapshot, self.nodes)

    @cached_property
    def _names(self) -> SubjectNames:
        return SubjectNames(self.snapshot)

    def label_of(self, event: Event) -> str:
        """Return the object of an event, with the names of its service and server."""
        return translate_label(event_label(event, self._names), self.view.language)

    async def timeline(self, keys: Iterable[SeriesKey]) -> Timeline:
        """Return these series over the requested time range, with markers for failovers and reloads."""
        range_key = select_range(self.view.parameter("range"), self.now - self.snapshot.started_at)
        samples = await self.responses.send(schema.Charts(RANGES[range_key].seconds, tuple(keys)))
        causes = ((each.at, Sentence("Failover: {reason}", reason=each.reason)) for each in self.failovers)
        markers = [Marker(at, "failover", translate_message(cause, self.view.language)) for at, cause in causes]
        reloads = (event for event in self.events if event.kind is EventKind.RELOAD and event.state == EventState.DONE)
        markers += (Marker(event.at, "reload", self.translate("Configuration reload")) for event in reloads)
        return Timeline(range_key, self.now, samples, markers)


Handler = Callable[[Context], Awaitable[Page]]
