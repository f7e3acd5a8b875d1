"""Clients of a packet-forwarding data plane: real connections between two namespaces, through the director's namespace."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from itertools import count, cycle
from typing import ClassVar

from relevo.model import Endpoint, ServiceKey
from relevo.model import Protocol as Transport
from relevo.planes.interface import Plane
from relevo.planes.refusals import Kind
from tests.conformance.suite import REFUSED, RESET, TCP, UDP, Adapter, Link
from tests.ebpf.rig import PORT, VIRTUAL, DirectorNetwork, Servers, socket_type
from tests.unit.planes.proxy.harness import read_line


class SocketLink:
    """A real client connection from a bound socket, or the way in which it failed."""

    def __init__(self, sock: socket.socket, key: ServiceKey) -> None:
        self.socket, self.local = sock, Endpoint(*sock.getsockname())
        try:
            sock.connect((key.endpoint.address, key.endpoint.port))
            greeting = self._exchange() if key.protocol is UDP else read_line(sock)
            self.server = greeting.split()[0].decode()
            self._received = len(greeting)
        except ConnectionRefusedError:
            self.server = REFUSED
        except ConnectionResetError:
            self.server = RESET

    def _exchange(self) -> bytes:
        self.socket.send(b"x")
        return self.socket.recv(100)

    def alive(self) -> bool:
        return self._exchange().endswith(b"x")

    def half_close(self) -> None:
        self.socket.shutdown(socket.SHUT_WR)

    def echo(self, size: int) -> int:
        sender = threading.Thread(target=self.socket.sendall, args=(bytes(size),))
        sender.start()
        remaining = size
        while remaining:
            remaining -= len(self.socket.recv(1 << 16))
        sender.join()
        self._received += size
        return self._received


class PacketLink(SocketLink):
    """A connection from the client's namespace."""

    def __init__(self, adapter: PacketAdapter, key: ServiceKey, client: str) -> None:
        self._adapter = adapter
        sock = adapter.network.socket("client", socket_type(key.protocol))
        sock.bind((client, next(adapter.client_ports)))
        super().__init__(sock, key)

    def was_reset(self) -> bool:
        try:
            self.socket.send(b"x")
            self.socket.recv(1)
        except ConnectionResetError:
            return True
        return False

    def close(self) -> None:
        """Close the connection and remove its entry from the data plane, where it would otherwise stay for two minutes."""
        self.socket.close()
        self._adapter.servers.release()
        self._adapter.remove_connections(self.local)


class PacketAdapter(Adapter):
    """Adapter with real time and real packets. A subclass implements removing connections."""

    counts_headers = True
    no_server_result = REFUSED
    any_port_refusal = Kind.NOT_PERSISTENT
    _ports: ClassVar[Iterator[int]] = count(1001)
    """Each port is used once, because the kernel keeps a deleted server and would restore it with its counters."""
    client_ports: ClassVar[Iterator[int]] = cycle(range(10_000, 32_000))
    """Ports are reused as late as possible: a server may still have an old connection from a port and reply on that one."""

    def __init__(self, network: DirectorNetwork, plane: Plane, servers: Servers) -> None:
        super().__init__(plane, network)
        self.servers = servers
        self.links: list[PacketLink] = []

    def key(self, protocol: Transport = TCP) -> ServiceKey:
        return ServiceKey(protocol, Endpoint(VIRTUAL, next(self._ports)))

    def endpoint(self, name: str, protocol: Transport = TCP) -> Endpoint:
        return Endpoint(self.servers.addresses[name], PORT)

    def remove_connections(self, client: Endpoint) -> None:
        """Remove a client's connections from the data plane, and wait until they are gone."""
        raise NotImplementedError

    def connect(self, key: ServiceKey, client: str) -> Link:
        link = PacketLink(self, key, client)
        self.links.append(link)
        return link
