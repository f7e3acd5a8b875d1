"""Event queries: which events are returned, and when."""

from __future__ import annotations

import asyncio

import pytest

from relevo.api.event_requests import Events
from relevo.daemon.control.history_store import HistoryStore
from relevo.observe.event_history import EventKind


@pytest.mark.parametrize(
    ("request_", "names"),
    [
        (Events(), "abc"),
        (Events(limit=2), "bc"),
        (Events(limit=0), "abc"),
        (Events(limit=-1), "abc"),
        (Events(after=1), "bc"),
        (Events(after=1, limit=1), "b"),
        (Events(after=3), ""),
        (Events(after=2, wait_s=30), "c"),
        (Events(after=3, wait_s=30), "d"),
        (Events(after=4, wait_s=30), "abc"),
        (Events(after=2, started_at=1.0), "abc"),
    ],
)
async def test_query_waits_only_if_up_to_date_and_a_stale_number_gets_all_events(request_: Events, names: str) -> None:
    store = HistoryStore()
    for name in "abc":
        store.add(EventKind.INSTANCE, name, "MASTER")
    asyncio.get_running_loop().call_soon(store.add, EventKind.INSTANCE, "d", "MASTER")
    answer = await store.query(request_)
    assert answer.started_at == store.started_at
    assert "".join(event.name for event in answer.events) == names
