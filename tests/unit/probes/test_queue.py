"""Probes of hung servers delay no other probe, and each limit of the engine is reported."""

import asyncio
import contextlib
import socket

import pytest

from relevo.fsm.check import Result
from relevo.model import Endpoint
from relevo.model.checks import PgsqlCheck, UdpCheck
from relevo.probes import Engine, engine
from relevo.probes.pgsql import PgsqlExchange
from tests.unit.node.balancer.scenario import TIMING
from tests.unit.probes.misbehaving_servers import server
from tests.unit.virtual_time import elapsed_s, on_virtual_clock


@pytest.fixture
def silent():
    """A check whose server does not respond."""
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        yield UdpCheck(timing=TIMING, connect=Endpoint(*server.getsockname()), connect_timeout_s=30)


@on_virtual_clock
async def test_probes_that_wait_for_their_servers_free_their_slots(monkeypatch, silent):
    monkeypatch.setattr(engine, "MAX_STARTING", 2)
    ended = {}
    with contextlib.closing(Engine(lambda results: ended.update({key: elapsed_s() % 40 for key, _ in results}))) as probes:
        for _ in range(2):
            for key in range(5):
                probes.start(key, silent)
            await asyncio.sleep(40)
            assert [ended.pop(key) for key in range(5)] == pytest.approx([30, 30, 30.05, 30.05, 30.1])


async def test_slots_are_kept_while_events_are_unprocessed(monkeypatch, silent):
    monkeypatch.setattr(engine, "MAX_STARTING", 2)
    monkeypatch.setattr(engine, "MAX_EVENTS", 2)
    with contextlib.closing(Engine(print)) as probes:
        for key in range(3):
            probes.start(key, silent)
        probes._queue_timer.cancel()
        probes._advance_queue()
        assert list(probes._running) == [0, 1]


@on_virtual_clock
async def test_probe_beyond_the_descriptor_limit_is_not_run_after_five_seconds(monkeypatch, silent):
    monkeypatch.setattr(engine, "MAX_STARTING", 1)
    monkeypatch.setattr(engine.resource, "getrlimit", lambda _resource: (518, 9999))
    finished = asyncio.Queue()
    with contextlib.closing(Engine(finished.put_nowait)) as probes:
        for key in range(4):
            probes.start(key, silent)
        assert await finished.get() == [(3, Result.not_run("the limit of 3 concurrent checks is reached"))]
        assert 5 <= elapsed_s() < 5.1


async def test_sql_probe_beyond_the_thread_limit_is_not_run(monkeypatch):
    monkeypatch.setattr(engine, "MAX_THREADS", 1)
    finished = asyncio.Queue()
    with (
        server(lambda sock: (sock.sendall(b"R"), sock.makefile("rb").read())) as target,
        contextlib.closing(Engine(finished.put_nowait)) as probes,
    ):
        check = PgsqlCheck(timing=TIMING, connect=target, connect_timeout_s=30, user="monitor")
        for key in range(2):
            probes.run(key, PgsqlExchange(check))
        assert [result for _, result in await finished.get()] == [
            Result.not_run("the limit of 1 concurrent SQL checks is reached")
        ]
