"""The HTTP API, one row an operation: the router, the checks of requests and the OpenAPI document use the rows.

Answers are those of the control socket, as JSON. ``GET`` takes its arguments from the query, ``POST`` from a JSON object.

A new operation is a row, a class of ``arguments``, and its lines of ``tests/interface.txt``. Scripts use these paths: none goes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec

from relevo.api import schema
from relevo.api.schema import Request
from relevo.errors import UnknownName
from relevo.model.access_lists import Listings
from relevo.observe.event_history import Event
from relevo.observe.health import Verdict, verdict
from relevo.observe.snapshot import Snapshot
from relevo.observe.snapshot_filter import select
from relevo.web.api_arguments import (
    After,
    Arguments,
    Changed,
    Counted,
    Dropped,
    Handed,
    Health,
    Listed,
    Most,
    Named,
    Nothing,
    Ordered,
    Packet,
    SomeEvents,
    SomeServers,
    SomeServices,
)
from relevo.web.api_lists import ServerList, ServiceList, Summary, servers, services, summary
from relevo.web.snapshot_cache import Seen

BASE: Final = "/api/v1"
STATE, HISTORY, CONNECTIONS, CHANGES = "State", "History", "Connections", "Changes"
"""Groups of operations."""


class Operation(NamedTuple):
    """An operation: ``ask`` makes the daemon's request of its arguments, or ``look`` finds the answer in the latest state.

    Events have neither: they come from what all clients share. ``POST`` changes something.
    """

    group: str
    method: str
    path: str
    summary: str
    takes: type[Arguments]
    gives: type[msgspec.Struct]
    ask: Callable[[Any], Request] | None = None
    look: Callable[[Seen, Any], msgspec.Struct | bytes] | None = None


def _state(seen: Seen, query: Named) -> Snapshot | bytes:
    return _selected(seen, query.name) if query.name else seen.raw  # as the daemon sent it: megabytes that nobody reads here


def _health(seen: Seen, query: Health) -> Verdict:
    return verdict(_selected(seen, query.name) if query.name else seen.snapshot)


def _selected(seen: Seen, name: str) -> Snapshot:
    selected = select(seen.snapshot, name)
    if selected is None:
        raise UnknownName(f"nothing is called {name}")
    return selected


# fmt: off
OPERATIONS: Final = (
    Operation(STATE, "GET", "/health", "Whether all is well, and every problem; status 503 when clients feel one.",
              Health, Verdict, look=_health),
    Operation(STATE, "GET", "/summary", "The node in a few numbers.",
              Counted, Summary, look=summary),
    Operation(STATE, "GET", "/services", "Virtual servers in short, a page at a time.",
              SomeServices, ServiceList, look=services),
    Operation(STATE, "GET", "/servers", "Real servers in short, a page at a time.",
              SomeServers, ServerList, look=servers),
    Operation(STATE, "GET", "/status", "The state with all details, whole or of one thing.",
              Named, Snapshot, look=_state),
    Operation(HISTORY, "GET", "/events", "What happened; with wait_s, the answer waits for something to happen.",
              After, schema.EventList),
    Operation(HISTORY, "GET", "/rates", "Counters of the last hour, by virtual server.",
              Nothing, schema.RateHistory, ask=lambda _: schema.Rates()),
    Operation(CONNECTIONS, "GET", "/connections", "Connections of the data plane.",
              Listed, schema.ConnectionList, ask=lambda query: schema.Connections(query.filter(), limit=query.limit)),
    Operation(CONNECTIONS, "POST", "/connections/drop", "Drop connections.",
              Dropped, schema.ConnectionList, ask=lambda body: schema.Connections(body.filter(), limit=1, drop=True)),
    Operation(CONNECTIONS, "GET", "/trace", "Which server a connection would get now, and why.",
              Packet, schema.TraceReport, ask=lambda query: schema.Trace(query.flow())),
    Operation(CONNECTIONS, "GET", "/access", "Prefixes that are denied, or always let in.",
              Most, Listings, ask=lambda query: schema.Access(limit=query.limit)),
    Operation(CONNECTIONS, "POST", "/access", "Deny addresses and prefixes, let them in always, or list them no longer.",
              Changed, Listings, ask=lambda body: body.request()),
    Operation(CONNECTIONS, "GET", "/sync", "Connection synchronisation.",
              Nothing, schema.SyncReport, ask=lambda _: schema.Sync()),
    Operation(CHANGES, "GET", "/plan", "What a reload would do now.",
              Nothing, schema.ReloadPlan, ask=lambda _: schema.Plan()),
    Operation(CHANGES, "POST", "/reload", "Read the configuration again.",
              Nothing, schema.Reloaded, ask=lambda _: schema.Reload()),
    Operation(CHANGES, "POST", "/failover", "Hand an instance over.",
              Handed, schema.HandedOver, ask=lambda body: schema.Failover(body.instance, body.back)),
    Operation(CHANGES, "POST", "/server", "Drain a real server, take it out of service, or change its weight.",
              Ordered, schema.ServersSet, ask=lambda body: body.order()),
    Operation(CHANGES, "POST", "/alert/test", "Send an alert that says only that alerts arrive.",
              Nothing, schema.Done, ask=lambda _: schema.TestAlert()),
)
# fmt: on
STREAM: Final = Operation(HISTORY, "GET", "/events/stream", "Events as they happen, without end.", SomeEvents, Event)
"""Server-sent events, where the others answer with one value."""
