"""TCP_CHECK recognises the servers that ban an address after connections without a login."""

import asyncio
import socket

import pytest

from relevo.model import Endpoint
from relevo.probes import banning_servers
from relevo.probes.banning_servers import BanningServers

SERVER, OTHER = Endpoint("10.0.0.1", 5000), Endpoint("10.0.0.2", 5000)


@pytest.mark.time_limit(10)
async def test_only_ssh_and_mysql_greetings_are_recognised(monkeypatch):
    monkeypatch.setattr(banning_servers, "GREETING_TIMEOUT_S", 0)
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
    monkeypatch.setattr(banning_servers, "MAX_SOCKETS", 1)
    monkeypatch.setattr(banning_servers, "MAX_REMEMBERED", 2)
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
