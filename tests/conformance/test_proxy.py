"""The conformance suite on the proxy data plane, which runs as a process with real sockets."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Iterator

import pytest

from relevo.model import Endpoint, ServiceKey
from relevo.model import Protocol as Transport
from tests.conformance.ending import EndingSuite
from tests.conformance.host_setups import HostSetup, HostSuite
from tests.conformance.packet_links import SocketLink
from tests.conformance.selftest import SelftestNetwork
from tests.conformance.suite import TCP, Adapter, Link, PlaneSuite
from tests.ebpf.rig import socket_type
from tests.support.waiting import wait_until
from tests.unit.planes.proxy.harness import (
    VIRTUAL,
    Backend,
    DatagramBackend,
    ProxyProcess,
    echo,
    free_port,
    proxy_process,
)

NAMES = "ABCD"


class Servers:
    """The TCP and UDP servers A, B, C and D. Each sends its name, echoes data, and stays open after a client's half-close."""

    def __init__(self) -> None:
        self.tcp = {name: Backend(self._handler(name), f"127.0.41.{i}") for i, name in enumerate(NAMES, 1)}
        self.udp = {name: DatagramBackend(name, f"127.0.41.{i}") for i, name in enumerate(NAMES, 1)}
        self.held: list[socket.socket] = []
        self._lock = threading.Lock()

    def _handler(self, name: str):  # type: ignore[no-untyped-def]
        def handle(sock: socket.socket) -> None:
            echo(name)(sock)
            with self._lock:
                self.held.append(sock.dup())

        return handle

    def release(self) -> None:
        """Close the connections that their clients have closed."""
        with self._lock:
            held, self.held = self.held, []
        for sock in held:
            sock.close()

    def close(self) -> None:
        self.release()
        for server in (*self.tcp.values(), *self.udp.values()):
            server.close()


class ProxyLink(SocketLink):
    """A connection from a loopback address."""

    def __init__(self, adapter: ProxyAdapter, key: ServiceKey, client: str) -> None:
        self._adapter = adapter
        sock = socket.socket(socket.AF_INET, socket_type(key.protocol))
        sock.settimeout(5.0)
        sock.bind((client, 0))
        super().__init__(sock, key)

    def was_reset(self) -> bool:
        try:
            self.socket.recv(1)
        except ConnectionResetError:
            return True
        return False

    def close(self) -> None:
        self.socket.close()

        def gone() -> bool:
            self._adapter.servers.release()
            return self.local not in {c.client for c in self._adapter.connections()}

        wait_until(gone, 5, "the data plane has removed the connection")


class ProxyAdapter(Adapter):
    """Adapter with real time and real sockets."""

    def __init__(self, process: ProxyProcess, servers: Servers) -> None:
        super().__init__(process.plane)
        self._run, self.servers = process._run, servers
        self.links: list[SocketLink] = []

    def key(self, protocol: Transport = TCP) -> ServiceKey:
        return ServiceKey(protocol, Endpoint(VIRTUAL, free_port(VIRTUAL, socket_type(protocol))))

    def endpoint(self, name: str, protocol: Transport = TCP) -> Endpoint:
        return (self.servers.tcp if protocol is TCP else self.servers.udp)[name].endpoint

    def client(self, network: int, host: int) -> str:
        return f"127.7.{network}.{host}"

    def connect(self, key: ServiceKey, client: str) -> Link:
        link = ProxyLink(self, key, client)
        self.links.append(link)
        return link


@pytest.fixture(scope="module")
def servers() -> Iterator[Servers]:
    with contextlib.closing(Servers()) as created:
        yield created


class TestProxyPlane(PlaneSuite):
    """The suite on the proxy process."""

    @pytest.fixture
    def plane(self, servers: Servers) -> Iterator[ProxyAdapter]:
        with proxy_process() as process:
            adapter = ProxyAdapter(process, servers)
            yield adapter
            for link in adapter.links:
                link.socket.close()
            assert process.running(), "the proxy process has exited"
        servers.release()


@pytest.mark.namespaces
@pytest.mark.usefixtures("namespaces")
class TestProxyEnding(EndingSuite):
    """The resets to both ends."""

    @pytest.fixture
    def director(self, topology: SelftestNetwork) -> Iterator[ProxyProcess]:
        with contextlib.ExitStack() as stack:
            with topology.director.inside():
                process = stack.enter_context(proxy_process())
            yield process


@pytest.mark.full
class TestProxyHosts(HostSuite):
    """The common host setups, with the proxy process on the director."""

    plane = "proxy"

    @pytest.fixture
    def host(self, topology: SelftestNetwork) -> Iterator[HostSetup]:
        with (
            topology.director.inside(),
            proxy_process() as process,
            HostSetup(topology, process.apply, forwards_packets=False) as created,
        ):
            yield created
