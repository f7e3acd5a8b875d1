"""Services on an address that is also the source of FULLNAT and of the node's own connections, with real traffic."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterable

import pytest

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, ServerEntry, ServiceEntry
from relevo.planes.ebpf.layout import ConnectionFlag, port_from_network
from tests.ebpf.rig import PORT, Plane, socket_type

OWN, SERVER = "10.2.0.1", Endpoint("10.2.0.11", PORT)
pytestmark = pytest.mark.usefixtures("servers")
protocols = pytest.mark.parametrize("protocol", [Protocol.TCP, Protocol.UDP])


def serve(plane: Plane, protocol: Protocol, first: int, last: int = 0, single_ports: Iterable[int] = ()) -> None:
    keys = [ServiceKey(protocol, Endpoint(OWN, first), last_port=last)]
    keys += (ServiceKey(protocol, Endpoint(OWN, port)) for port in single_ports)
    server = ServerEntry(endpoint=SERVER, forwarding=Forwarding.FULLNAT)
    assert plane.apply(*(AddService(ServiceEntry(key=key)) for key in keys), *(AddServer(key, server) for key in keys)) == []


def connect(plane: Plane, protocol: Protocol, to: Endpoint, namespace: str = "client") -> socket.socket:
    client = plane.network.socket(namespace, socket_type(protocol))
    client.connect((to.address, to.port))
    for _ in range(3):  # a shorter UDP flow may lose its port to another client
        exchange(client, b"first")
    return client


def exchange(client: socket.socket, data: bytes) -> None:
    client.send(data)
    while not client.recv(100).endswith(data):
        pass


def source_ports(plane: Plane) -> set[int]:
    instance, _ = plane.plane.open()
    return {port_from_network(entry.local_port) for _, entry in instance.entries() if entry.flags & ConnectionFlag.FULLNAT}


@protocols
@pytest.mark.parametrize(("first", "last"), [(3000, 20_000), (1000, 65_400)])
def test_fullnat_takes_no_served_port(plane: Plane, protocol: Protocol, first: int, last: int) -> None:
    serve(plane, protocol, first, last, single_ports=range(65_401, 65_500, 2))
    with contextlib.ExitStack() as clients:
        for _ in range(20):
            clients.enter_context(connect(plane, protocol, Endpoint(OWN, 4000)))
        ports = source_ports(plane)
    assert len(ports) == 20
    assert not ports & {*range(first, last + 1), *range(65_401, 65_500, 2)}


@protocols
@pytest.mark.parametrize("last", [65_533, 65_535], ids=["two ports remain", "no port remains"])
def test_clients_are_served_when_no_other_source_port_is_free(plane: Plane, protocol: Protocol, last: int) -> None:
    serve(plane, protocol, 1, last)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(connect(plane, protocol, Endpoint(OWN, 4000))) for _ in range(10)]
        for client in clients:
            exchange(client, b"second")
        assert [connection.client.address for connection in plane.connections()] == ["10.1.0.2"] * 10


@protocols
def test_connection_survives_a_new_service_on_its_source_port(plane: Plane, protocol: Protocol) -> None:
    serve(plane, protocol, 80)
    with connect(plane, protocol, Endpoint(OWN, 80)) as client:
        (port,) = source_ports(plane)
        serve(plane, protocol, port)
        exchange(client, b"second")
        connect(plane, protocol, Endpoint(OWN, port)).close()
        assert [connection.client.address for connection in plane.connections()] == ["10.1.0.2"] * 2


@protocols
def test_replies_to_the_nodes_own_connections_reach_it_although_all_ports_are_served(plane: Plane, protocol: Protocol) -> None:
    serve(plane, protocol, 1, 65_535)
    with connect(plane, protocol, SERVER, "director") as own:
        exchange(own, b"second")
    assert plane.connections() == []
    plane.plane.events()
    plane.observe()
    problems = [event.subject for event in plane.plane.events() if event.subject]
    assert problems == ["ip_local_port_range"] * (protocol is Protocol.UDP), "an unconnected UDP socket is not protected"
