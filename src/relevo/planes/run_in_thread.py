"""Runs blocking data plane work in a thread, so that the event loop is not blocked."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
Result = TypeVar("Result")


async def in_thread(work: Callable[P, Result], *args: P.args, **kwargs: P.kwargs) -> Result:
    """Run ``work`` in a thread. A cancelled caller still waits for it to finish.

    Otherwise the caller's lock would be released early: the next caller would use the same netlink socket, and the two threads
    would read each other's replies.
    """
    thread = asyncio.ensure_future(asyncio.to_thread(work, *args, **kwargs))
    try:
        return await asyncio.shield(thread)  # otherwise the future is cancelled immediately while the thread keeps running
    except asyncio.CancelledError:
        await asyncio.wait({thread})
        if not thread.cancelled():
            thread.exception()  # mark it as retrieved
        raise
