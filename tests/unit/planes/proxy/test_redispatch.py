"""Redispatch: a client whose server refuses the connection is connected to another server."""

from __future__ import annotations

import random
import socket
import threading
from collections.abc import Callable

import pytest

from relevo.model.service_table import AddService, EditServer, EditService, ServiceEntry
from tests.unit.planes.proxy.harness import (
    SERVERS,
    Backend,
    ProxyProcess,
    closed_port_server,
    dial,
    echo,
    read_all,
    read_line,
    wait_until,
)

Make = Callable[..., Backend]


def test_refused_connection_is_redispatched_without_data_loss(plane: ProxyProcess, backend: Make) -> None:
    received: list[bytes] = []
    key = plane.serve(
        backend(lambda sock: received.append(read_all(sock))).entry, closed_port_server(), closed_port_server(SERVERS + "8")
    )
    data = random.Random(1).randbytes(2_000_000)
    with dial(key) as client:
        client.sendall(data)
        client.shutdown(socket.SHUT_WR)
        assert read_all(client) == b""
    assert received == [data]
    state = plane.wait_idle(key)
    assert state.refused == {}


def test_every_client_is_served_while_one_of_two_servers_refuses(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry, closed_port_server())
    for _ in range(20):
        with dial(key) as client:
            assert read_line(client) == b"A\n"
    assert [(s.active, s.inactive) for s in plane.wait_idle(key).servers] == [(0, 0), (0, 0)]


@pytest.mark.parametrize("scheduler", ["rr", "wrr", "lc", "wlc"])
def test_redispatch_works_with_each_non_hashing_scheduler(plane: ProxyProcess, backend: Make, scheduler: str) -> None:
    key = plane.serve(backend(echo("A")).entry, closed_port_server(), scheduler=scheduler)
    for _ in range(4):
        with dial(key) as client:
            assert read_line(client) == b"A\n"


def test_template_points_to_the_server_that_accepted(plane: ProxyProcess, backend: Make) -> None:
    dead = closed_port_server()
    key = plane.serve(backend(echo("A")).entry, dead)
    assert plane.apply(EditService(ServiceEntry(key=key, scheduler="rr", persistence_timeout_s=60))) == []
    for _ in range(3):
        with dial(key) as client:
            assert read_line(client) == b"A\n"
    state = plane.service(key)
    assert [s.persistent for s in state.servers] == [1, 0]
    assert state.servers[1].traffic.connections == 1


def test_when_every_server_refuses_the_client_is_reset_and_counted(plane: ProxyProcess) -> None:
    key = plane.serve(closed_port_server(), closed_port_server(SERVERS + "8"))
    for _ in range(3):
        with pytest.raises(ConnectionResetError), dial(key) as client:
            client.recv(1)
    state = plane.wait_idle(key)
    assert state.refused["connect_failed"] == 3
    assert plane.connections() == []


def test_a_client_that_every_server_refused_is_counted_once(plane: ProxyProcess) -> None:
    key = plane.serve(closed_port_server(), closed_port_server(SERVERS + "8"))
    with pytest.raises(ConnectionResetError), dial(key) as client:
        client.recv(1)
    assert plane.wait_idle(key).refused == {"connect_failed": 1}


def test_redispatched_client_counts_as_one_connection(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry, closed_port_server())
    with dial(key) as client:
        assert read_line(client) == b"A\n"
    assert plane.wait_idle(key).traffic.connections == 1


def test_client_is_reset_after_max_tries(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry, *(closed_port_server(f"{SERVERS}{n}") for n in (5, 6, 7)))
    with pytest.raises(ConnectionResetError), dial(key) as client:
        client.recv(1)  # the three newest are tried first
    with dial(key) as client:
        assert read_line(client) == b"A\n"


def test_burst_on_refusing_servers_leaks_no_descriptors_or_counts(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry, closed_port_server(), closed_port_server(SERVERS + "8"))
    before = sorted(plane.descriptors())

    def storm() -> None:
        for _ in range(100):
            dial(key).close()

    threads = [threading.Thread(target=storm) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    wait_until(lambda: plane.service(key).servers[0].traffic.connections == 300, "all clients to be served")
    state = plane.wait_idle(key)
    assert [(s.active, s.inactive) for s in state.servers] == [(0, 0)] * 3
    assert sorted(plane.descriptors()) == before


def test_quiesced_refusing_server_is_not_picked(plane: ProxyProcess, backend: Make) -> None:
    dead = closed_port_server()
    key = plane.serve(backend(echo("A")).entry, dead)
    quiesced = type(dead)(endpoint=dead.endpoint, weight=0)
    assert plane.apply(EditServer(key, quiesced)) == []
    for _ in range(3):
        with dial(key) as client:
            assert read_line(client) == b"A\n"
    assert plane.service(key).servers[1].traffic.connections == 0
    assert str(plane.apply(AddService(ServiceEntry(key=key)))[0].reason) == "service already exists"
