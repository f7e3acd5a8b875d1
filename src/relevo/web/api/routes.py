"""The table of HTTP API operations, which drives the router, request validation and the OpenAPI document.

Responses are those of the control socket, as JSON. ``GET`` takes its arguments from the query, ``POST`` from a JSON object.

A new operation needs a row here, a class in ``arguments``, and its lines in ``tests/interface.txt``. Scripts depend on these
paths, so never remove one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec

from relevo.api import schema
from relevo.api.schema import Request
from relevo.errors import UnknownName
from relevo.model.access_lists import AccessListSummary
from relevo.model.snapshot import Snapshot
from relevo.observe.event_history import Event
from relevo.observe.health import NodeHealth, health_of
from relevo.observe.range_ports import with_range_ports
from relevo.observe.snapshot_filter import select
from relevo.web.api.arguments import (
    AccessChangeArguments,
    AccessListArguments,
    Arguments,
    ConnectionDropArguments,
    ConnectionListArguments,
    EventFilterArguments,
    EventPollArguments,
    FailoverArguments,
    HealthArguments,
    NameArguments,
    NoArguments,
    OverrideArguments,
    ServerListArguments,
    ServiceListArguments,
    SummaryArguments,
    TraceArguments,
)
from relevo.web.api.lists import ServerList, ServiceList, Summary, servers, services, summary
from relevo.web.daemon_client import CachedSnapshot

BASE: Final = "/api/v1"
STATE, HISTORY, CONNECTIONS, CHANGES = "State", "History", "Connections", "Changes"
"""Groups of operations."""


class Operation(NamedTuple):
    """An API operation. ``build_request`` converts its arguments to a daemon request, or ``from_snapshot`` reads the cache.

    Event operations have neither, because they use the shared event cache. Only ``POST`` operations modify state.
    """

    group: str
    method: str
    path: str
    summary: str
    arguments_type: type[Arguments]
    response_type: type[msgspec.Struct]
    build_request: Callable[[Any], Request] | None = None
    from_snapshot: Callable[[CachedSnapshot, Any], msgspec.Struct | bytes] | None = None


def _state(cached: CachedSnapshot, query: NameArguments) -> Snapshot | bytes:
    if query.name:
        return with_range_ports(_selected(cached, query.name), cached.snapshot, query.name)
    return cached.status_json


def _health(cached: CachedSnapshot, query: HealthArguments) -> NodeHealth:
    return health_of(_selected(cached, query.name) if query.name else cached.snapshot, every_subject=True)


def _selected(cached: CachedSnapshot, name: str) -> Snapshot:
    selected = select(cached.snapshot, name)
    if selected is None:
        raise UnknownName(f"no VRRP instance, virtual server or real server matches '{name}'")
    return selected


# fmt: off
OPERATIONS: Final = (
    Operation(STATE, "GET", "/health", "Get the node's health and problems; status 503 if traffic is affected.",
              HealthArguments, NodeHealth, from_snapshot=_health),
    Operation(STATE, "GET", "/summary", "Get a summary: the health level, and object counts by state.",
              SummaryArguments, Summary, from_snapshot=summary),
    Operation(STATE, "GET", "/services", "List virtual servers, with pagination.",
              ServiceListArguments, ServiceList, from_snapshot=services),
    Operation(STATE, "GET", "/servers", "List real servers, with pagination.",
              ServerListArguments, ServerList, from_snapshot=servers),
    Operation(STATE, "GET", "/status", "Get the detailed status of the node or of one object.",
              NameArguments, Snapshot, from_snapshot=_state),
    Operation(HISTORY, "GET", "/events", "List events; with wait_s, wait for a new event (long polling).",
              EventPollArguments, schema.EventList),
    Operation(HISTORY, "GET", "/rates", "Get the last hour of counter samples for each virtual server.",
              NoArguments, schema.RateHistory, build_request=lambda _: schema.Rates()),
    Operation(CONNECTIONS, "GET", "/connections", "List the connections in the data plane.",
              ConnectionListArguments, schema.ConnectionList,
              build_request=lambda query: schema.Connections(query.filter(), limit=query.limit)),
    Operation(CONNECTIONS, "POST", "/connections/drop", "Drop the connections that match a filter.",
              ConnectionDropArguments, schema.ConnectionList,
              build_request=lambda body: schema.Connections(body.filter(), limit=1, drop=True)),
    Operation(CONNECTIONS, "GET", "/trace", "Show which real server a connection would go to now, and why.",
              TraceArguments, schema.TraceReport, build_request=lambda query: schema.Trace(query.flow())),
    Operation(CONNECTIONS, "GET", "/access", "List the denied and allowed prefixes.",
              AccessListArguments, AccessListSummary, build_request=lambda query: schema.Access(limit=query.limit)),
    Operation(CONNECTIONS, "POST", "/access", "Add prefixes to the deny or allow list, or remove them.",
              AccessChangeArguments, AccessListSummary, build_request=lambda body: body.request()),
    Operation(CONNECTIONS, "GET", "/sync", "Get the status of connection sync.",
              NoArguments, schema.SyncReport, build_request=lambda _: schema.Sync()),
    Operation(CHANGES, "GET", "/plan", "Show the changes that a reload would make (dry run).",
              NoArguments, schema.ReloadPlan, build_request=lambda _: schema.Plan()),
    Operation(CHANGES, "POST", "/reload", "Reload the configuration.",
              NoArguments, schema.Reloaded, build_request=lambda _: schema.Reload()),
    Operation(CHANGES, "POST", "/failover", "Start or end a planned failover.",
              FailoverArguments, schema.FailoverResult,
              build_request=lambda body: schema.Failover(body.instance, body.back, force=body.force)),
    Operation(CHANGES, "POST", "/server", "Drain a real server, take it out of service, or change its weight.",
              OverrideArguments, schema.ServersSet, build_request=lambda body: body.request()),
    Operation(CHANGES, "POST", "/alert/test", "Send a test alert.",
              NoArguments, schema.Done, build_request=lambda _: schema.TestAlert()),
)
# fmt: on
STREAM: Final = Operation(HISTORY, "GET", "/events/stream", "Stream events as server-sent events.", EventFilterArguments, Event)
"""Not in ``OPERATIONS``, because it returns a stream instead of one JSON value."""
