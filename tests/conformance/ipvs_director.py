"""Blocking calls to the ``ipvs`` data plane, which all run in one event loop.

Its background tasks wait for its lock, and a lock belongs to the first event loop that waits for it.
"""

from __future__ import annotations

import asyncio
import atexit
import functools
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from relevo.planes.ipvs.plane import IpvsPlane
from tests.blocking_plane import BlockingPlane


@functools.cache
def _event_loop_of(plane: IpvsPlane) -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    atexit.register(loop.close)
    return loop


async def _cancel_other_tasks() -> None:
    while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


class IpvsDirector(BlockingPlane):
    def _run(self, call: Callable[[], Any]) -> Any:
        """No task or thread survives the call, because a thread would keep the namespace alive."""
        loop = _event_loop_of(self.plane)
        with self.network.inside("director"), ThreadPoolExecutor() as threads:
            loop.set_default_executor(threads)
            try:
                return loop.run_until_complete(call())
            finally:
                loop.run_until_complete(_cancel_other_tasks())
