"""The records of the connection log, with both relays."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable

import pytest

from relevo.model import Endpoint, PlaneTimeouts, Protocol
from relevo.model.connection_log import RECORD
from relevo.model.service_table import ConnectionFilter, DeleteServer, ServerEntry
from tests.support.waiting import wait_for_value
from tests.unit.planes.proxy.harness import (
    Backend,
    DatagramBackend,
    ProxyProcess,
    closed_port_server,
    dial,
    echo,
    greeting,
    proxy_process,
    read_exactly,
    reset,
)

SIZE = 300_000


def expect_reset(plane: ProxyProcess, *servers: ServerEntry) -> None:
    with pytest.raises(ConnectionResetError):
        greeting(plane.serve(*servers))


@pytest.mark.parametrize("end", ["closed", "client_reset", "server_reset", "dropped", "server_removed", "timeout"])
def test_tcp_connection_has_one_record(plane: ProxyProcess, backend: Callable[..., Backend], end: str) -> None:
    def handle(sock: socket.socket) -> None:
        sock.sendall(read_exactly(sock, SIZE)[:5])
        if sock.recv(1):
            reset(sock)

    server, started = backend(handle), time.monotonic()
    key = plane.serve(server.entry, closed_port_server())  # the failed attempt has no record
    with dial(key) as client:
        source = Endpoint(*client.getsockname())
        client.sendall(bytes(SIZE))
        read_exactly(client, 5)
        plane.observe()  # collects the byte counters
        assert plane.logged() == []
        {
            "closed": client.close,
            "client_reset": lambda: reset(client),
            "server_reset": lambda: client.send(b"x"),
            "dropped": lambda: plane.drop(ConnectionFilter()),
            "server_removed": lambda: plane.apply(DeleteServer(key, server.endpoint)),
            "timeout": lambda: plane._run(lambda: plane.plane.set_timeouts(PlaneTimeouts(tcp_s=1))),
        }[end]()
        (record,) = wait_for_value(plane.logged, 30, "the record")
    assert (record.client, record.service, record.server, record.end) == (source, key.endpoint, server.endpoint, end)
    assert (record.bytes_in, record.bytes_out, plane.logged()) == (SIZE + (end == "server_reset"), 5, [])
    assert 0 < record.duration_s <= time.monotonic() - started


def test_clients_without_a_server_are_logged_while_the_log_is_enabled(plane: ProxyProcess) -> None:
    dead = closed_port_server()
    expect_reset(plane, dead)
    assert plane.logged() == []
    expect_reset(plane, dead)
    expect_reset(plane, ServerEntry(endpoint=dead.endpoint, weight=0))
    assert [(each.end, each.server) for each in plane.logged()] == [("connect_failed", dead.endpoint), ("refused", None)]


def test_every_udp_session_is_logged_at_its_eviction_or_timeout() -> None:
    with proxy_process(descriptors=280) as plane, contextlib.closing(DatagramBackend("A")) as server:
        key, clients = plane.serve(server.entry, protocol=Protocol.UDP), [f"127.7.0.{number}" for number in range(1, 51)]
        plane.logged()
        for address in clients:
            with socket.socket(type=socket.SOCK_DGRAM) as client:
                client.settimeout(30)
                client.bind((address, 0))
                client.sendto(b"abc", (key.endpoint.address, key.endpoint.port))
                client.recv(9)
        plane._run(lambda: plane.plane.set_timeouts(PlaneTimeouts(tcp_s=1, udp_s=1)))
        plane.wait_idle(key)
        records = plane.logged()
    assert [(each.client.address, each.bytes_in, each.bytes_out) for each in records] == [(each, 3, 5) for each in clients]
    assert (records[0].protocol, records[0].end, records[-1].end) == (Protocol.UDP, "evicted", "timeout")


def test_full_buffer_counts_lost_records(backend: Callable[..., Backend], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("relevo.planes.proxy.connection_log.BUFFER_SIZE", 2 * RECORD.size)
    with proxy_process() as plane:
        key = plane.serve(backend(echo("A")).entry)
        plane.logged()
        assert [greeting(key) for _ in range(5)] == [b"A\n"] * 5
        plane.wait_idle(key)
        batches = [plane._run(lambda: plane.plane.read_log(enabled=True)) for _ in range(2)]
    assert [(len(batch.records) // RECORD.size, batch.lost) for batch in batches] == [(2, 3), (0, 0)]
