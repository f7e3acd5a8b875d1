"""In-memory history of a node's most recent events, numbered in sequence.

Clients request the events after the last number that they received. Each daemon run counts from 1, so a response also contains
the daemon's start time (``schema.EventList``).
"""

import enum
import heapq
from collections import deque
from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from relevo.model.reason import Reason
from relevo.model.service_names import logged_subject
from relevo.model.subject import Owners, Subject, SubjectKind

MAX_SERVER_EVENTS: Final = 10_000
"""Maximum number of real server events. They have their own limit, so that a mass failure cannot evict other events."""
MAX_OTHER_EVENTS: Final = 2_000
MAX_EVENT_OWNERS: Final = 100
"""Maximum number of owners in the event of a problem, which may stand for thousands of problems with one cause."""


class EventKind(enum.StrEnum):
    """The type of object that an event refers to; ``Event.name`` identifies the object."""

    DAEMON = "daemon"
    WORKER = "worker"
    RELOAD = "reload"
    INSTANCE = "instance"
    GROUP = "group"
    BFD = "bfd"
    SYNC = "sync"
    SERVICE = "service"
    FLOOD_PROTECTION = "flood_protection"
    ROUTE = "route"
    DIRECTOR = "director"
    SERVER = "server"
    REQUEST = "request"
    PROBLEM = "problem"


class EventState(enum.StrEnum):
    """The states that this release records. ``Event.state`` is a string, because another release may have written the event."""

    UP = "UP"
    DOWN = "DOWN"
    CHECK_UP = "check up"
    CHECK_DOWN = "check down"
    FAILOVER = "FAILOVER"
    FAILBACK = "FAILBACK"
    WRITER = "WRITER"
    MASTER = "MASTER"
    BACKUP = "BACKUP"
    FAULT = "FAULT"
    STOP = "STOP"
    DELETED = "DELETED"
    DUPLICATE_VIP = "DUPLICATE VIP"
    REACHABLE = "REACHABLE"
    UNREACHABLE = "UNREACHABLE"
    CAUSE_FOUND = "CAUSE FOUND"
    """The cause of a previous master's failure has been found, and the takeover reasons have been updated."""
    IN_SYNC = "in sync"
    NOT_IN_SYNC = "not in sync"
    LIMITS = "LIMITS"
    LIMITS_ENDED = "LIMITS ENDED"
    ANNOUNCED = "ANNOUNCED"
    WITHDRAWN = "WITHDRAWN"
    CRITICAL = "CRITICAL"
    WARNING = "WARNING"
    RESOLVED = "RESOLVED"
    NOTICE = "NOTICE"
    STARTED = "started"
    STOPPING = "stopping"
    HAD_CRASHED = "had crashed"
    ENDED = "ended"
    RESTARTED = "restarted"
    SET = "set"
    DONE = "done"
    REFUSED = "refused"
    FAILED = "failed"


_SUBJECT_KINDS: Final = {
    EventKind.INSTANCE: SubjectKind.INSTANCE,
    EventKind.GROUP: SubjectKind.GROUP,
    EventKind.BFD: SubjectKind.BFD,
    EventKind.ROUTE: SubjectKind.ROUTE,
}


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """A state change or other occurrence on a node."""

    number: int
    """Sequence number, from 1 in each daemon run; 0 for an event of a previous run."""
    at: float
    """Time of the event."""
    kind: EventKind
    """Type of object that the event refers to."""
    name: str
    """Name of the object, such as a VRRP instance, virtual server or worker; for a request, the requested operation."""
    state: str
    """New state of the object."""
    reason: str = ""
    """Reason for the change; for a request, the user who sent it."""
    server: str = ""
    """The real server that changed, if any; ``name`` is then its virtual server."""
    why: Reason | UnsetType = UNSET
    """Machine-readable form of ``reason``; absent unless the daemon determined the reason itself."""
    owners: Owners | UnsetType = UNSET
    """Up to 100 objects that have the problem, or real servers that the request has overridden; otherwise absent."""

    @property
    def subjects(self) -> Owners:
        """The objects that the event concerns; none for an event of the whole node or of a peer."""
        if self.server or self.kind in (EventKind.SERVICE, EventKind.FLOOD_PROTECTION):
            return (logged_subject(self.name, self.server),)
        if self.kind in _SUBJECT_KINDS:
            return (Subject(_SUBJECT_KINDS[self.kind], self.name),)
        return self.owners or ()


class History:
    def __init__(self) -> None:
        self.last = 0
        self._servers: deque[Event] = deque(maxlen=MAX_SERVER_EVENTS)
        self._others: deque[Event] = deque(maxlen=MAX_OTHER_EVENTS)

    def add(
        self, at: float, kind: EventKind, name: str, state: str, reason: str | Reason = "", server: str = "", owners: Owners = ()
    ) -> Event:
        self.last += 1
        why = reason if isinstance(reason, Reason) else UNSET
        event = Event(
            number=self.last,
            at=at,
            kind=kind,
            name=name,
            state=state,
            reason=str(reason),
            server=server,
            why=why,
            owners=owners[:MAX_EVENT_OWNERS] or UNSET,
        )
        (self._servers if kind is EventKind.SERVER else self._others).append(event)
        return event

    def amend(self, name: str, previous: Reason, reason: Reason) -> Event | None:
        """Replace the reason of the instance's last transition that matches; return the event if it is still stored."""
        for age, event in enumerate(reversed(self._others), 1):
            if event.name == name and event.why == previous:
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
        # Most clients need only the last few events, so iterate from the newest instead of scanning all 12,000.
        newest_first = heapq.merge(reversed(self._servers), reversed(self._others), key=lambda event: -event.number)
        for event in newest_first:
            if event.number <= after:
                return
            yield event
