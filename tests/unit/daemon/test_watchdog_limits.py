"""The times after which the watchdog probes, reports and kills a simulated worker."""

import asyncio

import pytest

from relevo.daemon import watchdog
from tests.unit.virtual_time import elapsed_s, on_virtual_clock


class Worker:
    """A process that uses a constant ``load`` of a CPU, and answers only its first ``responses`` probes."""

    pid = 0

    def __init__(self, monkeypatch, load, state, responses):
        monkeypatch.setattr(watchdog, "_cpu_time_s", lambda _: 50 + load * elapsed_s())
        monkeypatch.setattr(watchdog, "_state", lambda _: state)
        self.channel = self
        self.responses = responses
        self.probes = []
        self.kills = []

    def probe(self):
        self.probes.append(elapsed_s())
        self.response = asyncio.Event()
        if len(self.probes) <= self.responses:
            self.response.set()
        return self.response

    def kill(self):
        self.kills.append(elapsed_s())


@pytest.mark.parametrize(
    ("load", "state", "responses", "probes", "killed_at", "silent_s"),
    [
        (0, "T", 0, [4], 7, 7),
        (0, "S", 1, [4, 8], 11, 7),
        (0, "S", 0, [4], 124, 120),
        (0, "D", 1, [4, 8], 128, 120),
        (0.5, "R", 1, [4, 8], 48, 40),
        (0.4, "S", 2, [4, 36, 68], 118, 50),
    ],
)
@on_virtual_clock
async def test_blocked_worker_is_killed_sooner_than_a_slow_one(monkeypatch, load, state, responses, probes, killed_at, silent_s):
    worker = Worker(monkeypatch, load, state, responses)
    watcher = watchdog.Watchdog()
    await asyncio.sleep(1)
    await watcher.watch(worker)
    assert (worker.probes, worker.kills) == (probes, [killed_at])
    assert watcher.kill_reason == f"did not respond for {silent_s} s and was killed"
    assert watcher.hung_s == silent_s + 8


@pytest.mark.parametrize(("load", "limit_s"), [(1, 40), (0, 240)])
@on_virtual_clock
async def test_replacement_is_reported_after_15_s_and_gets_twice_the_time(monkeypatch, load, limit_s):
    worker = Worker(monkeypatch, load, "R", 0)
    watcher = watchdog.Watchdog()
    assert not watcher.is_unresponsive
    await watcher.watch(worker)
    task = asyncio.create_task(watcher.watch(worker))
    for wait_s, is_unresponsive in ((0.5, False), (18, False), (1, True)):
        await asyncio.sleep(wait_s)
        assert (watcher.is_unresponsive, watcher.kill_reason) == (is_unresponsive, "")
    worker.response.set()
    await asyncio.sleep(0.25)
    assert not watcher.is_unresponsive
    await task
    assert worker.kills[-1] - worker.probes[-1] == limit_s
