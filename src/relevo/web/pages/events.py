"""The events page, with filters for text and time."""

from __future__ import annotations

import re
from datetime import timedelta, timezone

from relevo.observe.event_history import Event
from relevo.observe.parse_time import period
from relevo.observe.resolve_names import contains_word, resolve
from relevo.observe.snapshot_filter import event_filter
from relevo.web.daemon_client import MAX_CACHED_EVENTS
from relevo.web.page_context import Context, Page
from relevo.web.tables import table


async def events(context: Context) -> Page:
    view = context.view
    offset_minutes = view.parameter("zone")  # east of Greenwich
    zone = timezone(timedelta(minutes=int(offset_minutes))) if re.fullmatch(r"-?[0-9]{1,3}", offset_minutes) else None
    error, matching, is_incomplete = "", [], False
    try:
        interval = period(view.parameter("since"), view.parameter("until"), context.now, zone)
    except ValueError as invalid:
        error = str(invalid)
    else:
        matching = [event for event in matching_events(view.parameter("find"), context) if interval.contains(event.at)]
        is_incomplete = len(context.events) >= MAX_CACHED_EVENTS and interval.since_at < context.events[0].at
    values = {"error": error, "is_incomplete": is_incomplete, "events": table(matching, view)}
    return Page("events", context.translate("Events"), values)


def matching_events(text: str, context: Context) -> list[Event]:
    """Return the events that contain a text, or concern an object with that name; the latest first."""
    if not text:
        return context.events[::-1]
    lower, is_named = text.lower(), event_filter(context.snapshot, [text])
    contains = contains_word if resolve(context.snapshot, text) else str.__contains__
    return [
        event
        for event in reversed(context.events)
        if is_named(event) or contains(f"{event.name} {event.server} {event.state} {event.reason}".lower(), lower)
    ]
