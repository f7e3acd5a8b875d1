"""Requests to the daemon, and their answers.

A request is a JSON object on one line; ``command`` names it. The answer is a JSON object on one line too: of the type in
brackets after the request, or a ``RequestRefusal``. Times ending in ``_at`` are Unix seconds.

Programs written against a release must keep working, so names here are only added, and a new field has a default. A command is
the ``tag`` of its class. Answers that the HTTP API returns keep their
class names too, because the OpenAPI document has them.

A new command needs a class, a place in ``Request``, and a handler in ``daemon.control.requests``. Add it to ``changes`` if it
changes something, to ``_LONG`` if it is slow, and to ``daemon.web.component`` if the web worker may send it.
"""

from __future__ import annotations

from typing import Any, Final, Generic, TypeVar, get_args

import msgspec

from relevo.errors import ControlError, DaemonFault, NoAnswer, RelevoError, UnknownName
from relevo.model import PlaneTimeouts, ServerMode, ServerOrder, ServiceKey
from relevo.model.access_lists import Listings
from relevo.model.plan import Consequence, Step
from relevo.model.process import PlaneAtStop
from relevo.model.service_table import Connection, ConnectionFilter, Flow, Operation, PlaneSettings, ServiceState, SyncState
from relevo.model.service_table import Trace as PlaneTrace
from relevo.observe.config_diff import Difference
from relevo.observe.event_history import Event
from relevo.observe.rates import Sample
from relevo.observe.snapshot import Snapshot

A = TypeVar("A")


_ERRORS: Final = {error.kind: error for error in (ControlError, UnknownName, NoAnswer, DaemonFault)}


class RequestRefusal(msgspec.Struct, frozen=True, omit_defaults=True):
    """Answer to a request that failed, with the reason. ``kind`` is that of a ``ControlError``; releases may have others."""

    error: str = ""
    kind: str = ""

    @classmethod
    def of(cls, error: RelevoError) -> RequestRefusal:
        """Return the answer that tells a client of an error."""
        reason = f"{error} ({error.hint})" if error.hint else str(error)
        return cls(reason, error.kind if isinstance(error, ControlError) else "")

    def as_error(self) -> ControlError:
        """Return the error that the daemon had."""
        return _ERRORS.get(self.kind, ControlError)(self.error)


class _Request(msgspec.Struct, Generic[A], frozen=True, kw_only=True, tag_field="command"):
    """A request with an answer of type ``A``. ``by`` says who asks, for the log; the daemon adds the user to it."""

    by: str = ""


class Status(_Request[Snapshot], frozen=True, tag="status"):
    """Return the state of the daemon, as it was at most ``age_s`` ago."""

    age_s: float = 0.0


class Done(msgspec.Struct, frozen=True):
    """Answer to a request without a result."""

    done: bool = True
    """Always true: a request that fails has another answer."""


class WentBack(msgspec.Struct, frozen=True):
    """The former configuration, which is in use again."""

    used_at: float
    """When it first came into use."""
    copy: str
    """A copy of its main file."""
    file: str
    """The daemon's file. It is as it was, and the next reload or restart reads it."""


class Reloaded(msgspec.Struct, frozen=True):
    """What a reload did."""

    steps: list[Step] = []
    """What was done, in order."""
    problems: list[str] = []
    """What went wrong in doing it."""
    changes: list[Difference] | None = None
    """What the file says differently. A former release does not say it, nor its ``findings``."""
    findings: list[str] = []
    """What is wrong with the file, or worth a note."""
    went_back: WentBack | None = None
    """After ``reloadformer``."""


class Reload(_Request[Reloaded], frozen=True, tag="reload"):
    """Read the configuration file again. A file with fatal findings changes nothing and is refused."""


class ReloadFormer(_Request[Reloaded], frozen=True, tag="reloadformer"):
    """Use the configuration that was in use before the present one. The file stays as it is.

    A command of its own: a former release would skip a field of ``reload`` that it does not know, and read the file.
    """


class ReloadPlan(msgspec.Struct, frozen=True):
    """What a reload would do now."""

    refused: str = ""
    """Why the file would be refused; empty if it would not."""
    changes: list[Difference] = []
    """What the file says differently."""
    steps: list[Step] = []
    """What would be done, in order."""
    problems: list[str] = []
    """Why steps may be missing."""
    findings: list[str] = []
    """What is wrong with the file, or worth a note."""
    consequences: list[Consequence] | None = None
    """What the changes mean for clients. A former release does not say it, nor its ``findings``."""


class Plan(_Request[ReloadPlan], frozen=True, tag="plan"):
    """Return what a reload would do if the configuration file were ``file`` (empty: the daemon's own). Nothing changes.

    With ``former`` it is the plan of ``reloadformer``. With ``ask_checks``, new and changed checks are asked once.
    """

    file: str = ""
    former: bool = False
    ask_checks: bool = False


class Stop(_Request[Done], frozen=True, tag="stop"):
    """Stop gracefully. The answer comes when the stop begins."""

    plane: PlaneAtStop = PlaneAtStop.REMOVE


class PlaneName(msgspec.Struct, frozen=True):
    """Name of the data plane in use."""

    plane: str


class Plane(_Request[PlaneName], frozen=True, tag="plane"):
    """Return the data plane in use."""


class ConnectionList(msgspec.Struct, frozen=True):
    """Connections of the data plane."""

    total: int = 0
    """How many match, or were dropped."""
    connections: list[Connection] = []
    """The first of them, up to the limit."""


class Connections(_Request[ConnectionList], frozen=True, tag="connections"):
    """List the connections that match, at most ``limit`` (0: all), or drop them."""

    filter: ConnectionFilter = ConnectionFilter()
    limit: int = 0
    drop: bool = False


class Access(_Request[Listings], frozen=True, tag="access"):
    """Deny addresses and prefixes, let them in always, or list them no longer; return what is listed, at most ``limit`` prefixes.

    If one of them is no address or prefix, nothing is changed.
    """

    deny: list[str] = []
    allow: list[str] = []
    forget: list[str] = []
    limit: int = 100


class TraceReport(msgspec.Struct, frozen=True):
    """Where a connection would go."""

    trace: PlaneTrace
    """Where it would go."""
    service: ServiceState | None = None
    """The state of its virtual server; ``None`` if there is none."""


class Trace(_Request[TraceReport], frozen=True, tag="trace"):
    """Return which server a connection would get now, and why. Nothing is opened."""

    flow: Flow


class TableView(msgspec.Struct, frozen=True):
    """The plane's table, with services of the configuration and manual ones."""

    services: list[ServiceState] = []
    settings: PlaneSettings = PlaneSettings()


class TableAnswer(msgspec.Struct, frozen=True):
    """Answer to ``Table``."""

    refused: list[str] = []
    """For each operation of the request, in order, why it was refused; an empty string if it succeeded."""
    problem: str = ""
    """Why the time-outs could not be set; empty if they were set, or if the request had none."""
    table: TableView | None = None
    """The table after the changes, if the request had ``show`` or zeroed counters."""
    kinds: list[str] = []
    """For each entry of ``refused``, its kind, for programs. Later releases may add kinds; a former release sends none."""


class Table(_Request[TableAnswer], frozen=True, tag="table"):
    """Change the plane's table manually, and return it.

    Operations come first, then time-outs, then zeroing of counters: of service ``zero``, or all with ``zero_all``. A reload
    does not change services that were added manually.
    """

    operations: list[Operation] = []
    timeouts: PlaneTimeouts = PlaneTimeouts()
    zero: ServiceKey | None = None
    zero_all: bool = False
    show: bool = True


class HandedOver(msgspec.Struct, frozen=True):
    """Whether another node is master of the instance now."""

    handed_over: bool
    """False after ``back``."""


class Failover(_Request[HandedOver], frozen=True, tag="failover"):
    """Sync all connections, then hand an instance over to another node; with ``back`` allow preemption by priority again."""

    instance: str
    back: bool = False


MAX_REASON: Final = 200
"""Characters of a reason: a line of a terminal, or two."""


class ServersSet(msgspec.Struct, frozen=True):
    """The orders that count after a request, ``ready`` ones too. One that was there before has its first time and person."""

    servers: list[ServerOrder] = []
    """One for each server that was named."""
    not_kept: str = ""
    """Why a restart would not know them, though it should: they count now, and are written when the disk takes them."""


class Server(_Request[ServersSet], frozen=True, tag="server"):
    """Say what a server does, whatever its checks say. It stays so until ``ready``, over reloads that keep the server.

    ``service`` is a virtual server as logs name it, its address and port, its group, or ``all``; ``server`` an address with or
    without a port, or several with commas between them: if one of them is unknown, nothing is changed. ``weight`` is for the mode
    of that name. With ``keep`` it stays so over restarts too. ``reason`` is what people are told, at most ``MAX_REASON``
    characters.
    """

    service: str
    server: str
    mode: ServerMode
    weight: int = 0
    keep: bool = False
    reason: str = ""


class TestAlert(_Request[Done], frozen=True, tag="testalert"):
    """Send a mail that says only that mails arrive."""

    __test__ = False  # pytest would take it for one


class SyncReport(msgspec.Struct, frozen=True):
    """Connection synchronisation as the plane does it."""

    plane: str
    """The data plane in use."""
    taken_at: float
    """When this was collected."""
    state: SyncState | None = None
    """``None`` if the plane does not synchronise."""


class Sync(_Request[SyncReport], frozen=True, tag="sync"):
    """Return the state of connection synchronisation, with counts of connections."""


class EventList(msgspec.Struct, frozen=True):
    """What happened."""

    started_at: float
    """When this daemon began to count."""
    events: list[Event] = []
    """The events, oldest first."""


class Events(_Request[EventList], frozen=True, tag="events"):
    """Return what happened: the last ``limit`` events, or with ``after`` the first ones that follow this number.

    With ``wait_s`` the answer comes when there is one, or after this time, at most a minute.

    Each daemon numbers its events from 1. So a client that sends ``after`` also sends the ``started_at`` of the answer that the
    number came from. If the daemon has restarted since that answer, ``after`` is ignored and the oldest events come first.

    Without ``after``, ``since_at`` and ``until_at`` leave out what happened at other times. With one of them the events that
    former daemons have kept come first, with the number 0.
    """

    after: int | None = None
    started_at: float | None = None
    limit: int = 1000
    wait_s: float = 0.0
    since_at: float | None = None
    until_at: float | None = None


class Recording(msgspec.Struct, frozen=True):
    """What the node has heard and decided lately, as a file that ``relevo replay`` reads."""

    content: str
    """The file: one JSON value a line, without secrets."""


class Record(_Request[Recording], frozen=True, tag="record"):
    """Return a recording of the node: its last inputs, and what it has made of them."""


class RateHistory(msgspec.Struct, frozen=True):
    """Counters of the last hour. There are none where no ``web`` block wants them."""

    services: dict[str, list[Sample]] = {}
    """Samples by virtual server (``TCP 192.0.2.1:80``), oldest first; the empty name has the sums."""


class Rates(_Request[RateHistory], frozen=True, tag="rates"):
    """Return the counters of the last hour."""


Request = (
    Status
    | Events
    | Record
    | Rates
    | Reload
    | ReloadFormer
    | Plan
    | Stop
    | Plane
    | Connections
    | Access
    | Trace
    | Table
    | Failover
    | Server
    | Sync
    | TestAlert
)

ANSWERS: Final = {request: get_args(request.__orig_bases__[0])[0] for request in get_args(Request)}
"""The type of each request's answer, as its class names it: ``Snapshot`` for ``class Status(_Request[Snapshot])``."""
COMMANDS: Final = {request: str(request.__struct_config__.tag) for request in ANSWERS}
"""The ``command`` of each request."""

ANSWER_S: Final = 5.0
"""Seconds that a client waits for an ordinary answer."""
CALL_S: Final = 30.0
"""Seconds that a request to the plane, or a reload, may take: listing a million connections takes seconds."""


def changes(request: _Request[Any]) -> bool:
    """Whether a request changes something: these are logged, with who asked."""
    match request:
        case Connections(drop=drop):
            return drop
        case Access(deny=deny, allow=allow, forget=forget):
            return bool(deny or allow or forget)
        case Table():
            return bool(request.operations or request.zero or request.zero_all or request.timeouts != PlaneTimeouts())
        case _:
            return isinstance(request, Reload | ReloadFormer | Stop | Failover | Server | TestAlert)


_LONG: Final = (Connections, Access, Trace, Table, Failover, Sync, Reload, ReloadFormer, Plan, Record)


def limit_s(request: _Request[Any]) -> float:
    """Return how long the answer to a request may take, in seconds."""
    if isinstance(request, Events):
        return ANSWER_S + request.wait_s
    return CALL_S if isinstance(request, _LONG) else ANSWER_S
