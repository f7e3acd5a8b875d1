"""The arguments of the HTTP API's endpoints: how they are checked, and how they become requests to the daemon.

    GET /api/v1/connections?client=10.0.0.0/8&limit=5
        Listed(client="10.0.0.0/8", limit=5)
        Listed.filter()              ConnectionFilter(client="10.0.0.0/8"); ValueError, and status 400, for what is no address

A class is also a schema of the OpenAPI document, under its own name: a docstring below a field describes it there and in the
reference, and ``Meta`` says what is allowed. Generated clients keep to that before they ask, and a test sends what the document
allows and what it forbids. So a check in Python needs the same in the schema.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from ipaddress import ip_address, ip_network
from typing import Annotated, Any, ClassVar, Final, Literal

import msgspec
from msgspec import Meta

from relevo.api import schema
from relevo.model import Endpoint, Protocol, ServerMode
from relevo.model.problems import Level
from relevo.model.service_table import ConnectionFilter, Flow
from relevo.observe.event_history import MAX_OTHER_EVENTS, MAX_SERVER_EVENTS, Event, EventKind, concerns
from relevo.observe.health import Verdict
from relevo.observe.parse_time import Period, period
from relevo.web.snapshot_cache import ServerStatus, ServiceStatus

MAX_EVENTS: Final = MAX_SERVER_EVENTS + MAX_OTHER_EVENTS
"""As many events as a daemon keeps."""
_EMPTY_PERIOD: Final = Period(since_at=1.0, until_at=0.0)
"""Contains no time, because it ends before it begins."""
_DROP_DEFAULTS: Final = {**msgspec.to_builtins(ConnectionFilter()), "all": False}
"""The default of each argument of ``Dropped``, by name."""

_BYTE: Final = "(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_NETWORK: Final = rf"^{_BYTE}(\.{_BYTE}){{3}}/(3[0-2]|[12]?[0-9])$"
_NETWORK_V6: Final = "^([0-9a-f]{1,4}:){1,7}:/(12[0-8]|1[01][0-9]|[1-9]?[0-9])$"
_PREFIX: Final = [{"format": "ipv4"}, {"format": "ipv6"}, {"pattern": _NETWORK}, {"pattern": _NETWORK_V6}]
"""An address or a prefix: JSON Schema has a format for the one, and none for the other."""

Number = Annotated[int, Meta(ge=0, le=2**31 - 1)]
Port = Annotated[int, Meta(ge=0, le=65_535)]
Service = Annotated[str, Meta(min_length=1, max_length=256, examples=["TCP 192.0.2.80:80"])]
Instance = Annotated[str, Meta(min_length=1, max_length=256, examples=["VI_1"])]
Host = Annotated[str, Meta(max_length=64, extra_json_schema={"anyOf": [{"format": "ipv4"}, {"format": "ipv6"}]})]
Address = Annotated[str, Meta(max_length=64, examples=["10.0.0.0/8"], extra_json_schema={"anyOf": [{"const": ""}, *_PREFIX]})]
Prefix = Annotated[str, Meta(max_length=64, extra_json_schema={"anyOf": _PREFIX})]
_TIME: Final = (
    r"^(|now|today|yesterday|((today|yesterday) )?([01]?[0-9]|2[0-3]):[0-5][0-9]|[0-9]{1,4}[smhdw]|[0-9]{10}(\.[0-9]+)?)$"
)
Time = Annotated[
    str,
    Meta(
        max_length=64,
        examples=["2h"],
        extra_json_schema={"anyOf": [{"format": "date-time"}, {"format": "date"}, {"pattern": _TIME}]},
    ),
]
Prefixes = Annotated[list[Prefix], Meta(min_length=1, max_length=4096, examples=[["198.51.100.0/24"]])]


class Arguments(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Arguments of an endpoint. ``rule`` is JSON Schema for a constraint on several arguments, which types cannot express."""

    rule: ClassVar[Mapping[str, Any]] = {}


class Nothing(Arguments, frozen=True):
    """No argument."""


# -- looking ----------------------------------------------------------------------------------------------------------


class Named(Arguments, frozen=True):
    """Arguments of ``GET /status``: what to report on."""

    name: Annotated[str, Meta(max_length=256, examples=["VI_1"])] = ""
    """An instance, a virtual or a real server, or a part of its name; everything without one."""


class Health(Named, frozen=True):
    """Arguments of ``GET /health``: what to judge, and which level of problem makes the status 503."""

    level: Literal["warning", "critical"] = "critical"
    """The lowest level of problem that makes the status 503."""

    def fails(self, verdict: Verdict) -> bool:
        """Whether the status has to say that something is bad."""
        return verdict.level in (Level.CRITICAL, self.level)


class SomeEvents(Arguments, frozen=True):
    """Arguments of ``GET /events/stream``: which events to send."""

    name: Annotated[str, Meta(max_length=256, examples=["VI_1"])] = ""
    """Only events about an instance, a virtual server or a real server whose name is or contains this text."""
    kind: EventKind | None = None
    """Only events of this kind."""

    @property
    def is_choosy(self) -> bool:
        """Whether some events are left out."""
        return bool(self.name or self.kind)

    def concerns(self, event: Event, other_names: Collection[str] = ()) -> bool:
        """Whether an event is meant; ``other_names`` are those that events have for ``name``."""
        return concerns(event, [self.name, *other_names] if self.name else (), [self.kind] if self.kind else ())


class After(SomeEvents, frozen=True):
    """Arguments of ``GET /events``: which events to return, and how long to wait for one."""

    after: Number | None = None
    """Return the events that follow the event with this number, oldest first. Without ``after``, return the latest events."""
    started_at: Annotated[float, Meta(ge=0)] | None = None
    """The ``started_at`` of the answer that ``after`` was taken from. If the daemon has restarted since that answer, ``after``
    is ignored, and the events begin with the new daemon's oldest."""
    limit: Annotated[int, Meta(ge=1, le=MAX_EVENTS)] = 1000
    """The most entries to return."""
    wait_s: Annotated[float, Meta(ge=0, le=30)] = 0.0
    """Seconds that the answer waits for an event, if there is none."""
    since: Time = ""
    """From this time on: ISO 8601, Unix seconds, ``2h`` ago, or ``3:12`` and ``yesterday`` in the zone of the node. Without
    ``after``, the events of former daemons come too."""
    until: Time = ""
    """Up to the end of this second, minute or day."""

    def __post_init__(self) -> None:
        for word in (self.since, self.until):
            period(word, "", time.time())  # called only for its ValueError, which msgspec reports as a bad argument

    def period(self) -> Period:
        """Return the period from ``since`` to ``until``, as of now. If ``until`` is before ``since``, the period is empty."""
        try:
            return period(self.since, self.until, time.time())
        except ValueError:
            return _EMPTY_PERIOD


class Counted(Arguments, frozen=True):
    """Arguments of ``GET /summary``. Without counters, an answer stays the same while nothing happens, and has an ``ETag``."""

    counters: bool = False
    """With the counters of connections and bytes, which change all the time."""


class Paged(Counted, frozen=True):
    """Arguments that choose a page of ``GET /services`` or ``GET /servers``."""

    after: Annotated[str, Meta(max_length=256)] = ""
    """``next`` of the page before; the first page without one."""
    limit: Annotated[int, Meta(ge=1, le=10_000)] = 100
    """How many are on a page."""


class SomeServices(Paged, frozen=True):
    """Arguments of ``GET /services``: which virtual servers to list."""

    name: Annotated[str, Meta(max_length=256, examples=["192.0.2.80"])] = ""
    """Only this one, or those of this group or address; if there is none, those that have it as a part of their name."""
    state: ServiceStatus | None = None
    """Only those in this state."""


class SomeServers(Paged, frozen=True):
    """Arguments of ``GET /servers``: which real servers to list."""

    service: Annotated[str, Meta(max_length=256, examples=["TCP 192.0.2.80:80"])] = ""
    """Only those of the virtual servers that ``/services`` has for this ``name``."""
    name: Annotated[str, Meta(max_length=256, examples=["10.0.0.1:80"])] = ""
    """Only this one, or those of this address; if there is none, those that have it as a part of their name."""
    state: ServerStatus | None = None
    """Only those in this state."""


# -- connections ------------------------------------------------------------------------------------------------------


class Ends(Arguments, frozen=True):
    """Arguments that choose connections to list or to drop. A connection must match every argument."""

    protocol: Protocol | None = None
    """Of this protocol."""
    client: Address = ""
    """From this address or network."""
    client_port: Port = 0
    """From this port; 0 is any."""
    virtual: Address = ""
    """To this virtual address or network."""
    virtual_port: Port = 0
    """To this virtual port; 0 is any."""
    server: Address = ""
    """To real servers of this address or network."""
    server_port: Port = 0
    """To this port of real servers; 0 is any."""
    state: Annotated[str, Meta(max_length=32, examples=["ESTABLISHED"])] = ""
    """In this state."""
    templates: bool | None = None
    """Only persistence templates, or none of them."""

    def filter(self) -> ConnectionFilter:
        """Return the filter; ``ValueError`` for an invalid address."""
        connections = ConnectionFilter(**{name: getattr(self, name) for name in ConnectionFilter.__struct_fields__})
        connections.test()  # called only for its ValueError
        return connections


class Listed(Ends, frozen=True):
    """Arguments of ``GET /connections``: the connections that match every argument are listed."""

    limit: Annotated[int, Meta(ge=1, le=100_000)] = 1000
    """The most entries to return."""


class Dropped(Ends, frozen=True):
    """Arguments of ``POST /connections/drop``: the connections that match every argument are dropped."""

    rule = {  # at least one argument is given and differs from its default: an empty request must not drop everything
        "anyOf": [
            {"properties": {name: {"not": {"const": default}}}, "required": [name]} for name, default in _DROP_DEFAULTS.items()
        ]
    }
    all: bool = False
    """Must be true to drop every connection, that is, when no other argument narrows the choice."""

    def filter(self) -> ConnectionFilter:
        """Return the filter; ``ValueError`` if it would drop everything and that was not said."""
        connections = super().filter()
        if connections == ConnectionFilter() and not self.all:
            raise ValueError("without an argument this would drop every connection: add all if that is meant")
        return connections


class Packet(Arguments, frozen=True):
    """Arguments of ``GET /trace``: the first packet of the connection to trace."""

    client: Host
    """Its source address."""
    virtual: Host
    """Its destination address."""
    virtual_port: Port
    """Its destination port; 0 if only ``mark`` counts."""
    client_port: Port = 0
    """Its source port."""
    protocol: Protocol = Protocol.TCP
    """Its protocol."""
    mark: Annotated[int, Meta(ge=0, le=0xFFFFFFFF)] = 0
    """Its firewall mark; 0 without one."""

    def flow(self) -> Flow:
        """Return the packet; ``ValueError`` if there is no such packet."""
        client = Endpoint(str(ip_address(self.client)), self.client_port)
        virtual = Endpoint(str(ip_address(self.virtual)), self.virtual_port)
        return Flow(client, virtual, self.protocol, self.mark).checked()


# -- changing ---------------------------------------------------------------------------------------------------------


class Handed(Arguments, frozen=True):
    """Arguments of ``POST /failover``: what to hand over to another node."""

    instance: Instance
    """A VRRP instance, or ``bgp`` for all routes that lead here."""
    back: bool = False
    """End the hand-over: this node may take the instance back by its priority."""


class Ordered(Arguments, frozen=True):
    """Arguments of ``POST /server``: an order for real servers, as ``relevo server`` gives it."""

    service: Service
    """A virtual server by its name, its address and port, or its group; ``all`` for every one."""
    server: Annotated[str, Meta(min_length=1, max_length=4096, examples=["10.0.0.1:80"])]
    """A real server of it by its address and port, or by its address; or several with commas between them."""
    mode: ServerMode
    """What it does from now on."""
    weight: Annotated[int, Meta(ge=0, le=65_535)] | None = None
    """For the mode ``weight``, which needs one."""
    keep: bool = False
    """Whether the order outlasts a restart of the daemon."""
    reason: Annotated[str, Meta(max_length=schema.MAX_REASON, examples=["disk swap"])] = ""
    """Why, for everybody who sees the server."""
    rule = {
        "if": {"properties": {"mode": {"const": "weight"}}},
        "then": {"properties": {"weight": {"type": "integer"}}, "required": ["weight"]},
    }

    def order(self) -> schema.Server:
        """Return the request; ``ValueError`` if a weight is to be set, and none is given."""
        if self.mode is ServerMode.WEIGHT and self.weight is None:
            raise ValueError("which weight? mode weight needs one")
        return schema.Server(self.service, self.server, self.mode, self.weight or 0, self.keep, self.reason)


class Most(Arguments, frozen=True):
    """Arguments of ``GET /access``: how many prefixes to return."""

    limit: Annotated[int, Meta(ge=1, le=100_000)] = 100
    """The most prefixes to return. The prefixes with the most packets are chosen."""


class Changed(Arguments, frozen=True):
    """Arguments of ``POST /access``: the addresses and prefixes to deny, to allow, or to take off the lists."""

    rule = {"anyOf": [{"required": [name]} for name in ("deny", "allow", "forget")]}

    deny: Prefixes = []
    """Packets from these prefixes are dropped, and their connections end."""
    allow: Prefixes = []
    """Clients in these prefixes are never asked for a proof, nor limited."""
    forget: Prefixes = []
    """These prefixes are no longer denied or allowed."""

    def request(self) -> schema.Access:
        """Return the request; ``ValueError`` for what is no address or prefix, or if there is nothing."""
        prefixes = [*self.deny, *self.allow, *self.forget]
        if not prefixes:
            raise ValueError("which addresses? give deny, allow or forget")
        for prefix in prefixes:
            ip_network(prefix, strict=False)  # called only for its ValueError
        return schema.Access(deny=self.deny, allow=self.allow, forget=self.forget)
