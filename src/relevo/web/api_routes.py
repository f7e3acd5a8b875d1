"""The table of HTTP API operations, which drives the router, request validation and the OpenAPI document.

Responses are those of the control socket, as JSON. ``GET`` takes its arguments from the query, ``POST`` from a JSON object.

A new operation needs a row here, a class in ``api_arguments``, and its lines in ``tests/interface.txt``. Scripts depend on these
paths, so never remove one.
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
    """An API operation. ``ask`` builds a daemon request from the arguments, or ``look`` reads the cached snapshot.

    Event operations have neither, because they use the shared event cache. Only ``POST`` operations modify state.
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
    return _selected(seen, query.name) if query.name else seen.raw  # passed through undecoded: it can be megabytes


def _health(seen: Seen, query: Health) -> Verdict:
    return verdict(_selected(seen, query.name) if query.name else seen.snapshot)


def _selected(seen: Seen, name: str) -> Snapshot:
    selected = select(seen.snapshot, name)
    if selected is None:
        raise UnknownName(f"no VRRP instance, virtual server or real server matches '{name}'")
    return selected


# fmt: off
OPERATIONS: Final = (
    Operation(STATE, "GET", "/health", "Get the node's health and problems; status 503 if traffic is affected.",
              Health, Verdict, look=_health),
    Operation(STATE, "GET", "/summary", "Get a summary: the health level, and object counts by state.",
              Counted, Summary, look=summary),
    Operation(STATE, "GET", "/services", "List virtual servers, with pagination.",
              SomeServices, ServiceList, look=services),
    Operation(STATE, "GET", "/servers", "List real servers, with pagination.",
              SomeServers, ServerList, look=servers),
    Operation(STATE, "GET", "/status", "Get the detailed status of the node or of one object.",
              Named, Snapshot, look=_state),
    Operation(HISTORY, "GET", "/events", "List events; with wait_s, wait for a new event (long polling).",
              After, schema.EventList),
    Operation(HISTORY, "GET", "/rates", "Get the last hour of counter samples for each virtual server.",
              Nothing, schema.RateHistory, ask=lambda _: schema.Rates()),
    Operation(CONNECTIONS, "GET", "/connections", "List the connections in the data plane.",
              Listed, schema.ConnectionList, ask=lambda query: schema.Connections(query.filter(), limit=query.limit)),
    Operation(CONNECTIONS, "POST", "/connections/drop", "Drop the connections that match a filter.",
              Dropped, schema.ConnectionList, ask=lambda body: schema.Connections(body.filter(), limit=1, drop=True)),
    Operation(CONNECTIONS, "GET", "/trace", "Show which real server a connection would go to now, and why.",
              Packet, schema.TraceReport, ask=lambda query: schema.Trace(query.flow())),
    Operation(CONNECTIONS, "GET", "/access", "List the denied and allowed prefixes.",
              Most, Listings, ask=lambda query: schema.Access(limit=query.limit)),
    Operation(CONNECTIONS, "POST", "/access", "Add prefixes to the deny or allow list, or remove them.",
              Changed, Listings, ask=lambda body: body.request()),
    Operation(CONNECTIONS, "GET", "/sync", "Get the status of connection sync.",
              Nothing, schema.SyncReport, ask=lambda _: schema.Sync()),
    Operation(CHANGES, "GET", "/plan", "Show the changes that a reload would make (dry run).",
              Nothing, schema.ReloadPlan, ask=lambda _: schema.Plan()),
    Operation(CHANGES, "POST", "/reload", "Reload the configuration.",
              Nothing, schema.Reloaded, ask=lambda _: schema.Reload()),
    Operation(CHANGES, "POST", "/failover", "Start or end a planned failover.",
              Handed, schema.HandedOver, ask=lambda body: schema.Failover(body.instance, body.back)),
    Operation(CHANGES, "POST", "/server", "Drain a real server, take it out of service, or change its weight.",
              Ordered, schema.ServersSet, ask=lambda body: body.order()),
    Operation(CHANGES, "POST", "/alert/test", "Send a test alert.",
              Nothing, schema.Done, ask=lambda _: schema.TestAlert()),
)
# fmt: on
STREAM: Final = Operation(HISTORY, "GET", "/events/stream", "Stream events as server-sent events.", SomeEvents, Event)
"""Not in ``OPERATIONS``, because it returns a stream instead of one JSON value."""
