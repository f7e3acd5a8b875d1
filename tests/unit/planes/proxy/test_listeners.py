"""When the proxy listens, and what it reports when it does not."""

from __future__ import annotations

import socket
from collections.abc import Callable

import pytest

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, DeleteServer, DeleteService, ServerEntry, ServiceEntry
from relevo.planes.proxy.listener import bound_socket
from tests.support.waiting import wait_until
from tests.unit.planes.proxy.harness import VIRTUAL, Backend, ProxyProcess, dial, echo, free_port, greeting, read_line

Make = Callable[..., Backend]


def test_port_in_use_is_reported_and_bound_once_free(plane: ProxyProcess, backend: Make) -> None:
    occupant = backend(echo("occupant"), VIRTUAL)
    key = ServiceKey(Protocol.TCP, occupant.endpoint)
    server = backend(echo("A")).entry
    assert plane.apply(AddService(ServiceEntry(key=key)), AddServer(key, server)) == []
    assert plane.service(key).listen_error == f"cannot listen on {occupant.endpoint}: Address already in use"
    assert greeting(key) == b"occupant\n"
    occupant.close()
    wait_until(lambda: plane.service(key).listen_error == "", 5, "the proxy to bind the port")
    assert greeting(key) == b"A\n"


def test_port_in_use_does_not_affect_other_services(plane: ProxyProcess, backend: Make) -> None:
    occupant = backend(echo("occupant"), VIRTUAL)
    taken = ServiceKey(Protocol.TCP, occupant.endpoint)
    free = ServiceKey(Protocol.TCP, Endpoint(VIRTUAL, free_port(VIRTUAL)))
    server = backend(echo("A")).entry
    operations = [op for key in (taken, free) for op in (AddService(ServiceEntry(key=key)), AddServer(key, server))]
    assert plane.apply(*operations) == []
    assert plane.service(free).listen_error == ""
    assert greeting(free) == b"A\n"
    assert plane.apply(DeleteService(taken)) == []
    assert [state.service.key for state in plane.observe()] == [free]


def test_udp_port_in_use_is_reported(plane: ProxyProcess, backend: Make) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as occupant:
        occupant.bind((VIRTUAL, 0))
        key = ServiceKey(Protocol.UDP, Endpoint(*occupant.getsockname()))
        assert plane.apply(AddService(ServiceEntry(key=key)), AddServer(key, backend(echo("A")).entry)) == []
        assert plane.service(key).listen_error.endswith("Address already in use")
    wait_until(lambda: plane.service(key).listen_error == "", 5, "the proxy to bind the port")


def test_loopback_service_listens_only_while_its_vip_is_local(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry)
    held = dial(key)
    assert read_line(held) == b"A\n"
    for addresses, open_ in (((), False), (("127.0.99.99",), False), ((VIRTUAL,), True), ((), False), ((VIRTUAL,), True)):
        plane.set_local(*addresses)
        if open_:
            assert greeting(key) == b"A\n"
        else:
            with pytest.raises(ConnectionRefusedError):
                dial(key)
    held.sendall(b"x")
    assert held.recv(1) == b"x"  # losing the VIP does not close connections
    held.close()


def test_a_loopback_service_added_while_its_address_is_not_local_does_not_listen(plane: ProxyProcess, backend: Make) -> None:
    plane.set_local()
    key = plane.serve(backend(echo("A")).entry)
    with pytest.raises(ConnectionRefusedError):
        dial(key)
    plane.set_local(VIRTUAL)
    assert greeting(key) == b"A\n"


def test_loopback_address_outside_vrrp_is_always_bound(plane: ProxyProcess, backend: Make) -> None:
    key = ServiceKey(Protocol.TCP, Endpoint("127.0.40.2", free_port("127.0.40.2", socket.SOCK_STREAM)))
    plane.set_local("192.0.2.1")
    assert plane.apply(AddService(ServiceEntry(key=key)), AddServer(key, backend(echo("A")).entry)) == []
    assert greeting(key) == b"A\n"


def test_non_loopback_vip_is_bound_even_when_not_local(plane: ProxyProcess, backend: Make) -> None:
    key = ServiceKey(Protocol.TCP, Endpoint("192.0.2.241", 8080))
    plane.set_local()
    assert plane.apply(AddService(ServiceEntry(key=key)), AddServer(key, backend(echo("A")).entry)) == []
    assert plane.service(key).listen_error == ""
    with socket.socket() as other_socket, pytest.raises(OSError, match="in use"):
        other_socket.setsockopt(socket.IPPROTO_IP, 15, 1)  # IP_FREEBIND
        other_socket.bind((key.endpoint.address, key.endpoint.port))
        other_socket.listen()


def test_service_without_servers_reports_no_server(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve()
    assert plane.service(key).listen_error == "no server"
    server = backend(echo("A")).entry
    assert plane.apply(AddServer(key, server)) == []
    assert plane.service(key).listen_error == ""
    assert plane.apply(DeleteServer(key, server.endpoint)) == []
    assert plane.service(key).listen_error == "no server"


def test_service_deleted_and_added_in_one_batch_accepts_clients(plane: ProxyProcess, backend: Make) -> None:
    server = backend(echo("A")).entry
    key = plane.serve(server)
    again = (DeleteService(key), AddService(ServiceEntry(key=key, scheduler="lc")), AddServer(key, server))
    assert plane.apply(*again) == []
    assert greeting(key) == b"A\n"
    assert plane.service(key).traffic.connections == 1


def test_accepted_sockets_have_tcp_keepalive() -> None:
    listener = bound_socket(ServiceKey(Protocol.TCP, Endpoint("127.0.0.1", 0)))
    listener.listen()
    listener.setblocking(True)
    with listener, socket.create_connection(listener.getsockname()):
        accepted, _ = listener.accept()
        with accepted:
            assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 60


@pytest.mark.parametrize(("front", "behind"), [("::1", "127.0.0.1"), ("127.0.0.1", "::1")])
@pytest.mark.parametrize("protocol", [Protocol.TCP, Protocol.UDP])
def test_clients_of_one_ip_version_reach_a_server_of_the_other(
    lone_host: None, plane: ProxyProcess, front: str, behind: str, protocol: Protocol
) -> None:
    key = ServiceKey(protocol, Endpoint(front, 80))
    assert plane.apply(AddService(ServiceEntry(key=key)), AddServer(key, ServerEntry(endpoint=Endpoint(behind, 81)))) == []
    kind = socket.SOCK_STREAM if protocol is Protocol.TCP else socket.SOCK_DGRAM
    client, server = (socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind) for address in (front, behind))
    with client, server:
        for sock in (client, server):
            sock.settimeout(5.0)
        server.bind((behind, 81))
        if protocol is Protocol.TCP:
            server.listen()
        client.connect((front, 80))
        client.send(b"?")
        if protocol is Protocol.TCP:
            with server.accept()[0] as accepted:
                accepted.send(accepted.recv(1) + b"!")
        else:
            request, sender = server.recvfrom(1)
            server.sendto(request + b"!", sender)
        assert client.recv(9) == b"?!"
