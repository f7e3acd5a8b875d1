"""The search results: the instances, virtual servers, real servers and events that match a text."""

from __future__ import annotations

from typing import Final

from relevo.observe.resolve_names import resolve
from relevo.web.page_context import Context, Page
from relevo.web.pages.events import matching_events
from relevo.web.rows import service_rows

MAX_RESULTS: Final = 50
"""Maximum number of results of each type."""


async def search(context: Context) -> Page:
    text, snapshot = context.view.parameter("find"), context.snapshot
    found = resolve(snapshot, text, substrings=True)
    if not found:
        snapshot.require("vrrp", "balancer")
    named = {id(server) for _, server in found.servers[:MAX_RESULTS]}
    parents = {id(service): service for service, _ in found.servers[:MAX_RESULTS]}
    events = matching_events(text, context)
    values = {
        "instances": found.instances[:MAX_RESULTS],
        "services": service_rows(snapshot, [*found.services, *found.sorry][:MAX_RESULTS]),
        "servers": [
            row for parent in service_rows(snapshot, [*parents.values()]) for row in parent.servers if id(row.of) in named
        ],
        "events": events[:MAX_RESULTS],
        "is_truncated": max(len(found.instances), len(found.services), len(found.servers), len(events)) > MAX_RESULTS,
    }
    return Page("search", f"{context.translate('Search')}: {text}", values)
