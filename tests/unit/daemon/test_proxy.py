"""The supervisor's side of the proxy data plane."""

import asyncio
import socket

import pytest

from relevo.daemon.proxy.component import PORT_REUSE, ProxyComponent
from relevo.model import Configuration, Endpoint, Protocol, RealServer, VirtualServer
from relevo.planes.proxy.ipc_messages import Unserved
from tests.unit.daemon.fake_daemon import FakeDaemon


@pytest.mark.parametrize(("server", "before", "meanwhile"), [("10.0.0.1", 2, 1), ("10.0.0.1", 0, 0), ("127.0.0.2", 2, 2)])
def test_tcp_tw_reuse_is_enabled_until_the_stop(lone_host, tmp_path, server, before, meanwhile):
    PORT_REUSE.write_text(str(before))
    servers = (RealServer(endpoint=Endpoint(server, 80)),)
    service = VirtualServer(endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP, real_servers=servers)
    component = ProxyComponent(FakeDaemon(tmp_path))
    component.configure(Configuration(virtual_servers=(service,)))
    assert int(PORT_REUSE.read_text()) == meanwhile
    asyncio.run(component.shutdown())
    assert int(PORT_REUSE.read_text()) == before


@pytest.mark.parametrize(("family", "address"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_datagram_without_a_server_is_rejected(lone_host, tmp_path, family, address):
    with socket.socket(family, socket.SOCK_DGRAM) as service, socket.socket(family, socket.SOCK_DGRAM) as client:
        service.bind((address, 53))
        client.connect((address, 53))
        client.settimeout(5.0)
        ProxyComponent(FakeDaemon(tmp_path)).handle_message(Unserved(Endpoint(*client.getsockname()[:2]), Endpoint(address, 53)))
        with pytest.raises(ConnectionRefusedError):
            client.recv(1)
