"""Health checks do not get this node banned by servers that count connections without a login."""

import asyncio
import contextlib
import socket

import pytest
from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.model import Endpoint
from relevo.model.checks import MysqlCheck
from relevo.model.server_states import Failure
from relevo.probes import Engine, ban_avoidance
from relevo.probes.ban_avoidance import BanningServers, PendingGreetings
from relevo.probes.mysql import MysqlExchange
from tests.support.waiting import async_wait_until
from tests.unit.node.balancer.scenario import TIMING
from tests.unit.virtual_time import on_virtual_clock

SERVER, OTHER = Endpoint("10.0.0.1", 5000), Endpoint("10.0.0.2", 5000)
CHECK = MysqlCheck(
    timing=replace(TIMING, delay_loop_s=7, delay_before_retry_s=1), connect=Endpoint("127.0.0.1", 1), connect_timeout_s=2
)


@pytest.mark.time_limit(10)
async def test_only_ssh_and_mysql_greetings_are_recognised(monkeypatch):
    monkeypatch.setattr(ban_avoidance, "GREETING_TIMEOUT_S", 0)
    servers = BanningServers()
    banning = [b"SSH-2.0-x", b"\x0a\0\0\0\x0a8.0.36", b"\x17\0\0\0\xff\x10\x04Too many"]
    for greeting in (*banning, b"220 SSH-2", b""):
        sock, server = socket.socketpair()
        with server:
            server.sendall(greeting)
            servers.read_greeting(SERVER, sock)
            assert server.recv(1, socket.MSG_DONTWAIT) == b""
            while sock.fileno() >= 0:
                await asyncio.sleep(0)
        assert (SERVER in servers.endpoints) is (greeting in banning)
        servers.forget(SERVER)


async def test_one_of_32_probes_reads_the_greeting_beginning_with_the_first():
    servers = BanningServers()
    assert [number for number in range(70) if servers.is_due(SERVER)] == [0, 32, 64]
    servers.forget(SERVER)
    assert servers.is_due(SERVER)


async def test_waiting_sockets_and_remembered_servers_are_limited(monkeypatch):
    monkeypatch.setattr(ban_avoidance, "MAX_SOCKETS", 1)
    monkeypatch.setattr(ban_avoidance, "MAX_REMEMBERED", 2)
    servers = BanningServers()
    sock, server = socket.socketpair()
    with server:
        servers.read_greeting(OTHER, sock)
        assert not servers.is_due(SERVER)
        servers.close()
    assert sock.fileno() == -1
    servers.endpoints.add(SERVER)
    assert [servers.is_due(each) for each in (SERVER, SERVER, OTHER, SERVER)] == [True, False, True, True]
    assert not servers.endpoints


@on_virtual_clock
async def test_connection_is_replaced_at_growing_intervals_and_closed_when_unused():
    greetings, replaced = PendingGreetings(), []
    for number in range(1, 800):
        sock = socket.socket()
        greetings.keep(CHECK, sock)
        if sock.fileno() < 0:
            replaced.append(number)
        await asyncio.sleep(1)
    assert replaced == [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 768]
    await asyncio.sleep(67.5)
    assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert [sock.getsockopt(socket.IPPROTO_TCP, name) for name in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL)] == [1, 1]
    await asyncio.sleep(1)
    assert sock.fileno() < 0


async def test_connection_that_has_ended_is_not_reused():
    with contextlib.closing(PendingGreetings()) as greetings:
        for _ in range(3):
            greetings.keep(CHECK, sock := socket.socket())
        assert (greetings.take(CHECK), sock.fileno()) == (None, -1)


async def test_next_probe_reads_the_greeting_on_the_kept_connection(monkeypatch):
    async def probe():
        engine.run(0, MysqlExchange(check))
        return (await finished.get())[0][1].failure

    finished, received = asyncio.Queue(), []
    engine = Engine(finished.put_nowait)
    with contextlib.closing(engine), socket.create_server(("127.0.0.1", 0)) as listener:
        check = replace(CHECK, connect=Endpoint(*listener.getsockname()), connect_timeout_s=0.05)
        while check not in engine._greetings._hangs or engine._greetings._hangs[check].timeouts < 6:
            assert await probe() is Failure.TIMEOUT
        listener.setblocking(False)
        with contextlib.ExitStack() as stack:
            with contextlib.suppress(BlockingIOError):
                while True:
                    newest = stack.enter_context(listener.accept()[0])
            newest.sendall(b"greeting")
            monkeypatch.setattr(MysqlExchange, "_run", lambda _self, sock, _context: received.append(sock.recv(9)) or Result())
            await probe()
            await async_wait_until(lambda: received == [b"greeting"], 30)
        assert not engine._greetings._hangs
