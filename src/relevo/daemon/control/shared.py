"""One collection of a snapshot for all who ask meanwhile, and no more of them than a share of the time allows.

    clients       a    b  c              d
    collections   ├── 1 ──┤ pause ├── 2 ──┤ pause ├── 3 ──┤

Here 2 is for b and c: the first had begun before they asked, and may lack what b has just changed. Only where 1 has
waited for something that hangs do they take it: two such waits are longer than a client's, who would hear nothing of the trouble.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, Generic, TypeVar

PAUSE: Final = 19
"""Pause after a collection, as a multiple of what that took: whoever asks without end has a twentieth of the daemon's time."""
LONGEST_PAUSE_S: Final = 0.5
HANGS_S: Final = 2.0
"""A collection that takes so long has waited for a plane or a worker. Two shorter ones and a pause fit into a client's time."""

T = TypeVar("T")


class Shared(Generic[T]):
    """What ``collect`` returns, collected after each was asked for, and never twice at the same time."""

    def __init__(self, collect: Callable[[], Awaitable[T]]) -> None:
        self._collect = collect
        self._next: asyncio.Task[T] | None = None  # a collection that has not begun
        self._present: asyncio.Task[T] | None = None
        self._begun = 0.0  # when the present one did
        self._due = 0.0

    async def get(self, age_s: float = 0.0) -> T:
        """Return what a collection found that began after this call, or at the most ``age_s`` before it, or that hung."""
        present = self._present
        if present is not None and self._begun > asyncio.get_running_loop().time() - age_s and not _failed(present):
            return await asyncio.shield(present)  # a client that leaves ends its own waiting alone
        if self._next is None:
            self._next = asyncio.create_task(self._wait_and_collect(self._present), name="snapshot")
        return await asyncio.shield(self._next)

    async def _wait_and_collect(self, present: asyncio.Task[T] | None) -> T:
        loop = asyncio.get_running_loop()
        if present is not None and not present.done():
            await asyncio.wait([present])
            if loop.time() - self._begun >= HANGS_S and not _failed(present):
                self._next = None
                return present.result()
        await asyncio.sleep(max(0.0, self._due - loop.time()))
        self._present, self._next = self._next, None
        begun = self._begun = loop.time()
        try:
            return await self._collect()
        finally:
            self._due = loop.time() + min(PAUSE * (loop.time() - begun), LONGEST_PAUSE_S)


def _failed(task: asyncio.Task[Any]) -> bool:
    return task.done() and (task.cancelled() or task.exception() is not None)
