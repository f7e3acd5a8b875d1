"""UDP services of the proxy."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator

import pytest

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.plane_state import ClientOutcomes
from relevo.model.service_table import DeleteService
from relevo.planes.proxy.ipc_messages import Unserved, pack
from tests.support.waiting import wait_until
from tests.unit.planes.proxy.harness import SERVERS, DatagramBackend, ProxyProcess, closed_port_server

UDP = Protocol.UDP


@pytest.fixture
def servers() -> Iterator[list[DatagramBackend]]:
    made = [DatagramBackend("A"), DatagramBackend("B", SERVERS + "2")]
    yield made
    for server in made:
        server.close()


@contextlib.contextmanager
def udp_client(address: str = "127.7.0.1") -> Iterator[socket.socket]:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(5.0)
        sock.bind((address, 0))
        yield sock


def exchange(sock: socket.socket, key: ServiceKey, data: bytes = b"x") -> bytes:
    sock.sendto(data, (key.endpoint.address, key.endpoint.port))
    answer, address = sock.recvfrom(1 << 16)
    assert address == (key.endpoint.address, key.endpoint.port)  # from the service's own address
    return answer


def test_udp_session_keeps_its_server_per_source_port(plane: ProxyProcess, servers: list[DatagramBackend]) -> None:
    key = plane.serve(*(s.entry for s in servers), protocol=UDP)
    with udp_client() as one, udp_client() as two:
        assert [exchange(one, key)[:1] for _ in range(3)] == [b"B"] * 3
        assert [exchange(two, key)[:1] for _ in range(3)] == [b"A"] * 3
    assert {(c.state, c.protocol) for c in plane.connections()} == {("UDP", UDP)}
    assert plane.service(key).clients == ClientOutcomes(2, 2, 2, replies=6)


def test_datagrams_of_every_size_keep_their_boundaries(plane: ProxyProcess, servers: list[DatagramBackend]) -> None:
    key = plane.serve(servers[0].entry, protocol=UDP)
    with udp_client() as client:
        for size in (0, 1, 1472, 9000, 65_000):
            assert exchange(client, key, b"d" * size) == b"A\n" + b"d" * size
    traffic = plane.service(key).traffic
    assert traffic.connections == 1
    assert traffic.bytes_in == 1 + 1472 + 9000 + 65_000
    assert traffic.bytes_out == traffic.bytes_in + 5 * len(b"A\n")


def test_a_deleted_service_closes_its_sessions_and_leaves_no_descriptor(
    plane: ProxyProcess, servers: list[DatagramBackend]
) -> None:
    before = sorted(plane.descriptors())
    key = plane.serve(*(s.entry for s in servers), protocol=UDP)
    with contextlib.ExitStack() as stack:
        for number in range(50):
            exchange(stack.enter_context(udp_client(f"127.7.1.{number + 1}")), key)
    assert len(plane.connections()) == 50
    assert plane.apply(DeleteService(key)) == []
    assert plane.connections() == []
    assert sorted(plane.descriptors()) == before


def test_refused_datagrams_are_resent_to_another_server(plane: ProxyProcess, servers: list[DatagramBackend]) -> None:
    key = plane.serve(servers[0].entry, closed_port_server(), closed_port_server(SERVERS + "8"), protocol=UDP)
    with udp_client() as client:
        for query in (b"A?", b"AAAA?"):
            client.sendto(query, (key.endpoint.address, key.endpoint.port))
        assert {client.recv(99), client.recv(99)} == {b"A\nA?", b"A\nAAAA?"}
    assert [connection.server for connection in plane.connections()] == [servers[0].endpoint]
    assert plane.service(key).refused == {}


def test_supervisor_is_notified_when_all_servers_refuse(plane: ProxyProcess) -> None:
    key = plane.serve(closed_port_server(), protocol=UDP)
    with udp_client() as client:
        client.sendto(b"x", (key.endpoint.address, key.endpoint.port))
        plane._alive.settimeout(5.0)
        assert plane._alive.recv(999) == pack(Unserved(Endpoint(*client.getsockname()), key.endpoint))
    assert (plane.connections(), plane.service(key).refused) == ([], {"connect_failed": 1})


def test_datagrams_are_dropped_and_counted_when_all_weights_are_0(plane: ProxyProcess, servers: list[DatagramBackend]) -> None:
    from relevo.model.service_table import ServerEntry

    key = plane.serve(ServerEntry(endpoint=servers[0].endpoint, weight=0), protocol=UDP)
    with udp_client() as client:
        for _ in range(3):
            client.sendto(b"x", (key.endpoint.address, key.endpoint.port))
        wait_until(lambda: plane.service(key).refused == {"no_destination": 3}, 5, "three rejected datagrams")
    assert plane.connections() == []
