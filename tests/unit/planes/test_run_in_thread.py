"""Work in threads, and cancellation of the caller."""

import asyncio
import threading

from relevo.planes.run_in_thread import in_thread


async def test_cancelled_caller_holds_lock_until_thread_finishes():
    """Otherwise the next caller would use the same netlink socket concurrently."""
    begun, go = threading.Event(), threading.Event()

    def work():
        begun.set()
        go.wait(10)

    async def first(lock):
        async with lock:
            await in_thread(work)

    lock = asyncio.Lock()
    task = asyncio.create_task(first(lock))
    await asyncio.to_thread(begun.wait, 10)
    task.cancel()
    for _ in range(20):
        await asyncio.sleep(0)
    assert lock.locked()
    go.set()
    await asyncio.wait({task}, timeout=10)
    assert task.cancelled()
    assert not lock.locked()


async def test_results_and_exceptions_are_propagated():
    assert await in_thread(int, "7") == 7
    try:
        await in_thread(int, "x")
    except ValueError:
        return
    raise AssertionError
