"""What happened on a node, kept in memory: the latest events, numbered in their order.

Clients ask for what follows the last number that they have. Each daemon counts from 1, so an answer says also when it began
(``schema.EventList``).
"""

from __future__ import annotations

import enum
import heapq
from collections import deque
from collections.abc import Collection, Iterator
from itertools import islice
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from relevo.model.reason import Reason
from relevo.observe.service_names import is_part, server_and_service

MAX_SERVER_EVENTS: Final = 10_000
"""Events of real servers that are kept: a rack of ten thousand may fail at once, and must not push out the rest."""
MAX_OTHER_EVENTS: Final = 2_000
"""Events of everything else that are kept."""
EXPLAINED: Final = "EXPLAINED"
"""State in the event of a former master whose cause has become known: the takeovers from it have a better reason now."""


class EventKind(enum.StrEnum):
    """What an event is about; ``Event.name`` is its name."""

    DAEMON = "daemon"
    WORKER = "worker"
    RELOAD = "reload"
    INSTANCE = "instance"
    GROUP = "group"
    BFD = "bfd"
    SYNC = "sync"
    SERVICE = "service"
    SHIELD = "shield"
    ROUTE = "route"
    DIRECTOR = "director"
    SERVER = "server"
    REQUEST = "request"
    PROBLEM = "problem"


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """Something that changed."""

    number: int
    """Counts the events of this daemon from 1; 0 for one of a former daemon."""
    at: float
    """When it happened."""
    kind: EventKind
    """What it is about."""
    name: str
    """What changed: an instance, a virtual server, a worker, or what a request asked for."""
    state: str
    """What that is since then."""
    reason: str = ""
    """Why; of a request, who sent it."""
    server: str = ""
    """The real server, if it is one that changed; ``name`` is then its virtual server."""
    why: Reason | UnsetType = UNSET
    """The reason as a value, where the daemon has found it out itself."""


def concerns(event: Event, names: Collection[str], kinds: Collection[str]) -> bool:
    """Whether an event is of one of these kinds, and about one of these names or parts of names. Without any, all are."""
    if kinds and event.kind not in kinds:
        return False
    return not names or any(_is_about(event, *server_and_service(name)) for name in names)


def _is_about(event: Event, name: str, of_service: str) -> bool:
    if of_service:
        return is_part(name, event.server) and is_part(of_service, event.name)
    return is_part(name, event.name) or is_part(name, event.server)


class History:
    """The latest events: those of real servers are many, and have a limit of their own."""

    def __init__(self) -> None:
        self.last = 0
        self._servers: deque[Event] = deque(maxlen=MAX_SERVER_EVENTS)
        self._others: deque[Event] = deque(maxlen=MAX_OTHER_EVENTS)

    def add(self, at: float, kind: EventKind, name: str, state: str, reason: str | Reason = "", server: str = "") -> Event:
        """Keep an event, and return it."""
        self.last += 1
        why = reason if isinstance(reason, Reason) else UNSET
        event = Event(number=self.last, at=at, kind=kind, name=name, state=state, reason=str(reason), server=server, why=why)
        (self._servers if kind is EventKind.SERVER else self._others).append(event)
        return event

    def amend(self, name: str, former: Reason, reason: Reason) -> Event | None:
        """Give the last transition of an instance that had the ``former`` reason a better one; return it if it is still kept."""
        for age, event in enumerate(reversed(self._others), 1):
            if event.name == name and event.why == former:
                self._others[-age] = msgspec.structs.replace(event, reason=str(reason), why=reason)
                return self._others[-age]
        return None

    def after(self, number: int, limit: int) -> list[Event]:
        """Return the first events after this number, oldest first."""
        return list(self._backwards(number))[::-1][:limit]

    def latest(self, limit: int) -> list[Event]:
        """Return the last events, oldest first."""
        return list(islice(self._backwards(0), limit))[::-1]

    def _backwards(self, after: int) -> Iterator[Event]:
        # Most clients have all but the last few: these are found without a walk through twelve thousand.
        newest_first = heapq.merge(reversed(self._servers), reversed(self._others), key=lambda event: -event.number)
        for event in newest_first:
            if event.number <= after:
                return
            yield event
