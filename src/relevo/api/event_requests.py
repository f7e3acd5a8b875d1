"""The request for the events of one node; see ``schema``."""

import msgspec

from relevo.api.request import RESPONSE_TIMEOUT_S, _Request
from relevo.observe.event_history import Event


class EventList(msgspec.Struct, frozen=True):
    """A list of events."""

    started_at: float
    """Start time of the daemon run that the event numbers belong to."""
    events: list[Event] = []
    """The events, oldest first."""


class Events(_Request[EventList], frozen=True, tag="events"):
    """Return the last ``limit`` events or, with ``after``, the first events that follow that number.

    With ``wait_s``, the response is delayed until an event occurs or that many seconds (at most 60) have passed.

    Each daemon run numbers its events from 1. A client that sends ``after`` therefore also sends the ``started_at`` of the
    response that the number came from. If the daemon has restarted since then, ``after`` is ignored and the oldest events are
    returned.

    Without ``after``, ``since_at`` and ``until_at`` restrict the time range. If either is given, saved events of previous runs
    come first, with the number 0.
    """

    after: int | None = None
    started_at: float | None = None
    limit: int = 1000
    wait_s: float = 0.0
    since_at: float | None = None
    until_at: float | None = None

    @property
    def response_timeout_s(self) -> float:
        return RESPONSE_TIMEOUT_S + self.wait_s
