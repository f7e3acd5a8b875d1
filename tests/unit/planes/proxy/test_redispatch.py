"""Redispatch: a client whose server refuses the connection is connected to another server."""

from __future__ import annotations

import random
import socket
import threading
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from relevo.model.service_table import AddService, EditServer, EditService, ServiceEntry
from relevo.schedulers import SCHEDULERS
from tests.support.waiting import wait_until
from tests.unit.planes.proxy.harness import SERVERS, Backend, ProxyProcess, closed_port_server, dial, echo, greeting, read_all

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


@pytest.mark.parametrize("persistence_s", [0, 60])
def test_no_client_fails_with_any_scheduler_when_a_server_starts_to_refuse(
    plane: ProxyProcess, backend: Make, persistence_s: int
) -> None:
    clients = [f"127.7.1.{number}" for number in range(1, 25)]  # ``mh`` also hashes the servers' ports, which are random
    healthy = backend(echo("A"))
    for scheduler in SCHEDULERS:
        failing = backend(echo("B"), SERVERS + "2")
        key = plane.serve(*(replace(server.entry, weight=10) for server in (healthy, failing)))
        assert plane.apply(EditService(ServiceEntry(key=key, scheduler=scheduler, persistence_timeout_s=persistence_s))) == []
        assert b"B\n" in [greeting(key, client) for client in clients], scheduler
        failing.close()
        assert {greeting(key, client) for client in clients} == {b"A\n"}, scheduler
        assert plane.wait_idle(key).refused == {}


def test_template_points_to_the_server_that_accepted(plane: ProxyProcess, backend: Make) -> None:
    dead = closed_port_server()
    key = plane.serve(backend(echo("A")).entry, dead)
    assert plane.apply(EditService(ServiceEntry(key=key, scheduler="rr", persistence_timeout_s=60))) == []
    for _ in range(3):
        assert greeting(key) == b"A\n"
    state = plane.service(key)
    assert [s.persistent for s in state.servers] == [1, 0]
    assert state.servers[1].traffic.connections == 1


def test_when_every_server_refuses_the_client_is_reset_and_counted(plane: ProxyProcess) -> None:
    key = plane.serve(closed_port_server(), closed_port_server(SERVERS + "8"))
    for _ in range(3):
        with pytest.raises(ConnectionResetError), dial(key) as client:
            client.recv(1)
    state = plane.wait_idle(key)
    assert state.refused == {"connect_failed": 3}
    assert plane.connections() == []


def test_redispatched_client_counts_as_one_connection(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry, closed_port_server())
    assert greeting(key) == b"A\n"
    assert plane.wait_idle(key).traffic.connections == 1


def test_client_is_reset_after_max_tries(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry, *(closed_port_server(f"{SERVERS}{n}") for n in (5, 6, 7)))
    with pytest.raises(ConnectionResetError), dial(key) as client:
        client.recv(1)  # the three newest are tried first
    assert greeting(key) == b"A\n"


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
    wait_until(lambda: plane.service(key).servers[0].traffic.connections == 300, 5, "all clients to be served")
    state = plane.wait_idle(key)
    assert [(s.active, s.inactive) for s in state.servers] == [(0, 0)] * 3
    assert sorted(plane.descriptors()) == before


def test_quiesced_refusing_server_is_not_picked(plane: ProxyProcess, backend: Make) -> None:
    dead = closed_port_server()
    key = plane.serve(backend(echo("A")).entry, dead)
    quiesced = type(dead)(endpoint=dead.endpoint, weight=0)
    assert plane.apply(EditServer(key, quiesced)) == []
    for _ in range(3):
        assert greeting(key) == b"A\n"
    assert plane.service(key).servers[1].traffic.connections == 0
    assert str(plane.apply(AddService(ServiceEntry(key=key)))[0].reason) == "service already exists"
