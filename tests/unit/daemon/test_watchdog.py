"""The watchdog kills a blocked worker soon, a busy one late, and never one that responds. The processes are real."""

import asyncio
import mmap
import os
import signal
import time
from functools import partial

import pytest

from relevo.daemon import watchdog
from relevo.daemon.child_process import Process, wait_for_exit
from relevo.daemon.ipc_channel import AsyncChannel
from relevo.daemon.ipc_messages import Stop
from relevo.daemon.watchdog import Watchdog
from tests.support.waiting import async_wait_until


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    for name, seconds in (("INTERVAL_S", 1 / 32), ("RECHECK_S", 1 / 32), ("BLOCKED_S", 0.25), ("REPORT_S", 0.5)):
        monkeypatch.setattr(watchdog, name, seconds)


def work(task, sock):
    """Respond to probes, and run a task in the event loop for each message."""

    async def serve():
        channel = AsyncChannel(sock, Stop, worker=True)
        await channel.open()
        async for _ in channel.messages():
            task()

    asyncio.run(serve())


def compute(cpu_s):
    end = time.process_time() + cpu_s
    while time.process_time() < end:
        pass


async def run_task(dog, task):
    """Run a task in a watched worker that has responded before. Return the worker's exit status."""

    def run_and_exit():
        task()
        os._exit(0)

    process = Process(partial(work, run_and_exit), "watched", None)
    probes, probe = [], process.channel.probe
    process.channel.probe = lambda: probes.append(None) or probe()
    tasks = [asyncio.create_task(each) for each in (process.listen(print, print), dog.watch(process))]
    try:
        await async_wait_until(lambda: len(probes) >= 2, 10)
        process.channel.send(Stop())
        async with asyncio.timeout(60):
            return await wait_for_exit(process.pid)
    except TimeoutError:
        process.kill()
        raise
    finally:
        tasks[1].cancel()
        await tasks[0]


@pytest.mark.parametrize("task", [signal.pause, lambda: os.kill(os.getpid(), signal.SIGSTOP)], ids=["deadlocked", "stopped"])
async def test_blocked_worker_is_killed(task):
    assert await run_task(dog := Watchdog(), task) == -signal.SIGKILL
    assert dog.kill_reason == "did not respond for 0.25 s and was killed"


async def test_slow_worker_is_reported_but_not_killed():
    def compute_until_released():
        while not released[0]:
            pass

    dog, released = Watchdog(), mmap.mmap(-1, 1)
    status = asyncio.create_task(run_task(dog, compute_until_released))
    try:
        await async_wait_until(lambda: dog.is_unresponsive, 10)  # this takes twice as long as the limit for a blocked worker
    finally:
        released[0] = 1
    assert (await status, dog.kill_reason) == (0, "")


async def test_endless_loop_is_killed_and_the_replacement_gets_more_time(monkeypatch):
    monkeypatch.setattr(watchdog, "SLOW_CPU_S", 0.3)
    dog = Watchdog()
    assert await run_task(dog, partial(compute, 60)) == -signal.SIGKILL
    assert await run_task(dog, partial(compute, 0.45)) == 0


async def test_pause_of_worker_and_supervisor_kills_nothing(monkeypatch):
    monkeypatch.setattr(watchdog, "MAX_UNPROBED", 1)
    process, dog = Process(partial(work, None), "watched", None), Watchdog()
    probes, probe = [], process.channel.probe

    def pause_during_probe():
        """Send the probe to a stopped worker, and block this process too for twice the limit."""
        probes.append(None)
        if len(probes) == 2:
            os.kill(process.pid, signal.SIGSTOP)
            loop.call_soon(time.sleep, 2 * watchdog.BLOCKED_S)
            loop.call_later(2 * watchdog.BLOCKED_S, os.kill, process.pid, signal.SIGCONT)
        return probe()

    loop, process.channel.probe = asyncio.get_running_loop(), pause_during_probe
    tasks = [asyncio.create_task(each) for each in (process.listen(print, print), dog.watch(process))]
    await async_wait_until(lambda: len(probes) > 3 or bool(dog.kill_reason), 10)
    tasks[1].cancel()
    process.kill()
    await asyncio.gather(tasks[0], wait_for_exit(process.pid))
    assert dog.kill_reason == ""
