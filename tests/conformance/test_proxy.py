"""The conformance suite on the proxy data plane, which runs as a process with real sockets."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from typing import ClassVar

import pytest

from relevo.model import Endpoint, ServiceKey, Sysctl
from relevo.model import Protocol as Transport
from relevo.model.service_table import Connection, Flow, Operation, RetainedServers, ServiceState, Trace
from relevo.planes.interface import Refused
from tests.conformance.host_setups import Host, HostSuite
from tests.conformance.selftest import Topology
from tests.conformance.suite import REFUSED, RESET, TCP, UDP, Link, OptionalFeature, PlaneSuite
from tests.unit.planes.proxy.harness import (
    RELAYS,
    VIRTUAL,
    Backend,
    DatagramBackend,
    ProxyProcess,
    free_port,
    proxy_process,
    read_line,
    wait_until,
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
            sock.sendall(name.encode() + b"\n")
            while data := sock.recv(1 << 16):
                sock.sendall(data)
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


class SocketLink:
    """A real client connection, or the way in which it failed."""

    def __init__(self, adapter: ProxyAdapter, key: ServiceKey, client: str) -> None:
        self._adapter, self._key = adapter, key
        kind = socket.SOCK_STREAM if key.protocol is TCP else socket.SOCK_DGRAM
        self.socket = socket.socket(socket.AF_INET, kind)
        self.socket.settimeout(5.0)
        self.socket.bind((client, 0))
        self.local = Endpoint(*self.socket.getsockname())
        try:
            self.socket.connect((key.endpoint.address, key.endpoint.port))
        except ConnectionRefusedError:
            self.server = REFUSED
            return
        except ConnectionResetError:  # reset before connect had returned
            self.server = RESET
            return
        try:
            self.server = self._read_name()
        except ConnectionResetError:
            self.server = RESET

    def _read_name(self) -> str:
        if self._key.protocol is UDP:
            return self._exchange().split(b"\n")[0].decode()
        return read_line(self.socket).decode().rstrip("\n")

    def _exchange(self) -> bytes:
        self.socket.send(b"x")
        return self.socket.recv(100)

    def alive(self) -> bool:
        return self._exchange().endswith(b"x")

    def was_reset(self) -> bool:
        try:
            self.socket.recv(1)
        except ConnectionResetError:
            return True
        return False

    def half_close(self) -> None:
        self.socket.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        self.socket.close()

        def gone() -> bool:
            self._adapter.servers.release()
            return self.local not in {c.client for c in self._adapter.connections()}

        wait_until(gone, "the data plane has removed the connection")


class ProxyAdapter:
    """Adapter with real time and real sockets."""

    transfers_data = True
    counts_headers = False
    no_server_result = RESET
    any_port_error = "wildcard-port services require the ipvs or ebpf data plane"
    unsupported: ClassVar[dict[OptionalFeature, str]] = {}

    def __init__(self, process: ProxyProcess, servers: Servers) -> None:
        self.process, self.servers = process, servers
        self.links: list[SocketLink] = []

    def key(self, protocol: Transport = TCP) -> ServiceKey:
        kind = socket.SOCK_STREAM if protocol is TCP else socket.SOCK_DGRAM
        return ServiceKey(protocol, Endpoint(VIRTUAL, free_port(VIRTUAL, kind)))

    def endpoint(self, name: str, protocol: Transport = TCP) -> Endpoint:
        return (self.servers.tcp if protocol is TCP else self.servers.udp)[name].endpoint

    def client(self, network: int, host: int) -> str:
        return f"127.7.{network}.{host}"

    def apply(self, *operations: Operation, retained: RetainedServers | None = None) -> list[Refused]:
        return self.process.apply(*operations, retained=retained)

    def observe(self) -> list[ServiceState]:
        return self.process.observe()

    def connections(self) -> list[Connection]:
        return self.process.connections()

    def trace(self, flow: Flow) -> Trace:
        return self.process.trace(flow)

    def set_sysctls(self, *wanted: Sysctl) -> None:
        """Do nothing: this data plane has no sysctls and always drains its servers."""

    def connect(self, key: ServiceKey, client: str) -> Link:
        link = SocketLink(self, key, client)
        self.links.append(link)
        return link

    def send_many(self, link: Link, size: int) -> int:
        assert isinstance(link, SocketLink)
        sender = threading.Thread(target=link.socket.sendall, args=(bytes(size),))
        sender.start()
        remaining = size
        while remaining:
            remaining -= len(link.socket.recv(1 << 16))
        sender.join()
        return size + len(f"{link.server}\n")

    def elapse(self, seconds: float) -> None:
        time.sleep(seconds)

    def wait_for_counters(self) -> None:
        """Do nothing: the counters are exact."""


@pytest.fixture(scope="module")
def servers() -> Iterator[Servers]:
    created = Servers()
    yield created
    created.close()


class TestProxyPlane(PlaneSuite):
    """The suite on the proxy process, with each relay implementation."""

    @pytest.fixture(params=RELAYS)
    def plane(self, request: pytest.FixtureRequest, servers: Servers) -> Iterator[ProxyAdapter]:
        with proxy_process(relay=request.param) as process:
            adapter = ProxyAdapter(process, servers)
            yield adapter
            for link in adapter.links:
                link.socket.close()
            assert process.running(), "the proxy process has exited"
        servers.release()


@pytest.mark.full
class TestProxyHosts(HostSuite):
    """The common host setups, with the proxy process on the director."""

    plane = "proxy"

    @pytest.fixture
    def host(self, topology: Topology) -> Iterator[Host]:
        with topology.inside("director"), proxy_process() as process:
            created = Host(topology, process.apply, forwards_packets=False)
            yield created
            created.close()
