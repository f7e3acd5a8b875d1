"""Concurrent clients share one snapshot collection, which never starts before their requests."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock

import pytest

from relevo.daemon.control import snapshot_cache
from relevo.daemon.control.snapshot_cache import SnapshotCache


@pytest.mark.parametrize(("hangs_s", "later_get"), [(3600.0, 2), (0.0, 1)])
async def test_concurrent_clients_share_a_snapshot_and_later_ones_get_a_new_one_unless_it_hung(monkeypatch, hangs_s, later_get):
    monkeypatch.setattr(snapshot_cache, "HUNG_S", hangs_s)
    begun, gate = 0, asyncio.Event()

    async def collect() -> int:
        nonlocal begun
        begun += 1
        number = begun
        await gate.wait()
        return number

    snapshots = SnapshotCache(collect)
    first = [asyncio.create_task(snapshots.get()) for _ in range(5)]
    while not begun:
        await asyncio.sleep(0)
    # The first collection has started, and may be out of date for these.
    later = [asyncio.create_task(snapshots.get()) for _ in range(5)]
    for _ in range(10):
        await asyncio.sleep(0)
    assert begun == 1
    gate.set()
    assert await asyncio.gather(*first) == [1] * 5
    assert await asyncio.gather(*later) == [later_get] * 5
    assert await snapshots.get() == later_get + 1


async def test_client_that_accepts_an_older_snapshot_does_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_cache, "MAX_PAUSE_S", 3600.0)
    monkeypatch.setattr(snapshot_cache, "PAUSE_FACTOR", 10**9)
    begun, gate = 0, asyncio.Event()

    async def collect() -> int:
        nonlocal begun
        begun += 1
        await gate.wait()
        return begun

    snapshots = SnapshotCache(collect)
    first = asyncio.create_task(snapshots.get())
    while not begun:
        await asyncio.sleep(0)
    joining = asyncio.create_task(snapshots.get(60.0))
    gate.set()
    async with asyncio.timeout(10):
        assert await asyncio.gather(first, joining) == [1, 1]
        assert await snapshots.get(60.0) == 1
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await snapshots.get(1e-9)


async def test_series_of_slow_collections_is_paused_after_the_credit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_cache, "CREDIT_S", 0.3)
    snapshots = SnapshotCache(lambda: asyncio.sleep(0.01))
    loop = asyncio.get_running_loop()
    begun = loop.time()
    for _ in range(4):
        await snapshots.get()
    assert loop.time() - begun >= 3 * 0.2 - 0.3


async def test_second_collection_does_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"CREDIT_S": 3600.0, "MAX_PAUSE_S": 3600.0, "PAUSE_FACTOR": 10**9}.items():
        monkeypatch.setattr(snapshot_cache, name, value)
    snapshots = SnapshotCache(AsyncMock(side_effect=[1, 2]))
    async with asyncio.timeout(30):
        assert [await snapshots.get(), await snapshots.get()] == [1, 2]


@pytest.mark.parametrize("age_s", [0.0, 60.0])
async def test_failed_collection_affects_only_its_own_clients(age_s: float, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_cache, "PAUSE_FACTOR", 0)
    snapshots = SnapshotCache(AsyncMock(side_effect=[RuntimeError("once"), "fine"]))
    with pytest.raises(RuntimeError, match="once"):
        await snapshots.get()
    assert await snapshots.get(age_s) == "fine"


async def test_cancelled_client_does_not_affect_the_others() -> None:
    snapshots = SnapshotCache(lambda: asyncio.sleep(0.02, "fine"))
    one, other = asyncio.create_task(snapshots.get()), asyncio.create_task(snapshots.get())
    await asyncio.sleep(0.005)
    one.cancel()
    assert await other == "fine"
