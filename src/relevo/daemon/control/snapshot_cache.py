"""Shares one snapshot collection among concurrent clients, and limits how often a snapshot is collected.

    clients       a    b  c              d
    collections   ├── 1 ──┤ pause ├── 2 ──┤ pause ├── 3 ──┤

Clients b and c get collection 2, because collection 1 started before their requests and may miss a change that they just made.
The exception is a collection that hangs: they use its result, because a second such wait would exceed their timeout.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, Generic, TypeVar

PAUSE_FACTOR: Final = 19
"""The pause after a collection, as a multiple of its duration. This limits clients to 5% of the daemon's time."""
MAX_PAUSE_S: Final = 0.5
CREDIT_S: Final = 1.0
"""Pauses of this total length are postponed, so that a single command does not wait for the collections before it."""
HUNG_S: Final = 2.0
"""A collection this slow was blocked by the data plane or a worker. Two shorter ones and a pause fit in a client's timeout."""

T = TypeVar("T")


class SnapshotCache(Generic[T]):
    """Calls ``collect`` for its clients, never concurrently."""

    def __init__(self, collect: Callable[[], Awaitable[T]]) -> None:
        self._collect = collect
        self._latest: asyncio.Task[T] | None = None  # the collection that runs, or ran last
        self._latest_began = 0.0
        self._next: asyncio.Task[T] | None = None  # the collection that clients wait for, until it begins
        self._pause_ends = 0.0

    async def get(self, age_s: float = 0.0) -> T:
        """Return the result of a collection that began at most ``age_s`` before this call, or of one that hung."""
        latest = self._latest
        if latest is not None and self._latest_began > asyncio.get_running_loop().time() - age_s and not _failed(latest):
            return await asyncio.shield(latest)  # a cancelled client must not cancel the collection for the others
        if self._next is None:
            self._next = asyncio.create_task(self._wait_and_collect(self._latest), name="snapshot")
        return await asyncio.shield(self._next)

    async def _wait_and_collect(self, latest: asyncio.Task[T] | None) -> T:
        loop = asyncio.get_running_loop()
        if latest is not None and not latest.done():
            await asyncio.wait([latest])
            if loop.time() - self._latest_began >= HUNG_S and not _failed(latest):
                self._next = None
                return latest.result()
        await asyncio.sleep(max(0.0, self._pause_ends - CREDIT_S - loop.time()))
        self._latest, self._next = self._next, None
        started = self._latest_began = loop.time()
        try:
            return await self._collect()
        finally:
            duration_s = loop.time() - started
            self._pause_ends = max(self._pause_ends, started) + duration_s + min(PAUSE_FACTOR * duration_s, MAX_PAUSE_S)


def _failed(task: asyncio.Task[Any]) -> bool:
    return task.done() and (task.cancelled() or task.exception() is not None)
