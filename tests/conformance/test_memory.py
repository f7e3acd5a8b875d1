"""The conformance suite on the in-memory data plane."""

from __future__ import annotations

from typing import NamedTuple

import pytest

from relevo.model import Endpoint, ServiceKey
from relevo.model import Protocol as Transport
from tests.conformance.suite import REFUSED, RESET, TCP, Adapter, Link, PlaneSuite, source_hash
from tests.unit.planes.tables import PlaneWithClients


class MemoryLink(NamedTuple):
    plane: PlaneWithClients
    client: Endpoint
    server: str

    def alive(self) -> bool:
        return self.client in self.plane.open

    def was_reset(self) -> bool:
        return not self.alive()

    def half_close(self) -> None:
        self.plane.table.half_close(self.plane.open[self.client])

    def close(self) -> None:
        self.plane.disconnect(self.client)


class MemoryAdapter(Adapter):
    """Time passes only in ``elapse``."""

    transfers_data = False

    def __init__(self) -> None:
        super().__init__(PlaneWithClients())
        self._ports = iter(range(40_000, 65_000))
        self._keys = 0

    def key(self, protocol: Transport = TCP) -> ServiceKey:
        self._keys += 1
        return ServiceKey(protocol, Endpoint("192.0.2.10", self._keys))

    def endpoint(self, name: str, protocol: Transport = TCP) -> Endpoint:
        return Endpoint("198.51.100.1", ord(name))

    def connect(self, key: ServiceKey, client: str) -> Link:
        source, service = Endpoint(client, next(self._ports)), self.plane.table.services.get(key)
        if service is None or not service.servers:  # the proxy has no listener then
            return MemoryLink(self.plane, source, REFUSED)
        server = self.plane.connect(key, source)
        return MemoryLink(self.plane, source, chr(server.port) if server else RESET)

    def elapse(self, seconds: float) -> None:
        self.plane.now += seconds


class TestMemoryPlane(PlaneSuite):
    """The suite, plus tests that are only possible without real packets."""

    @pytest.fixture
    def plane(self) -> MemoryAdapter:
        return MemoryAdapter()

    def test_sh_agrees_with_clients_recorded_from_a_kernel(self, plane: MemoryAdapter) -> None:
        recorded = {"192.0.2.1": "C", "192.0.2.2": "B", "198.51.100.7": "B", "203.0.113.99": "B", "10.1.0.2": "B"}
        servers = [("A", 1), ("B", 2), ("C", 3)]
        key = self.add_service(plane, tuple(servers), scheduler="sh")
        assert {client: plane.connect(key, client).server for client in recorded} == recorded
        assert {client: source_hash(client, servers) for client in recorded} == recorded

    def test_sh_port_agrees_with_clients_recorded_from_a_kernel(self, plane: MemoryAdapter) -> None:
        recorded = {"192.0.2.1": "B", "192.0.2.2": "C", "198.51.100.7": "C", "203.0.113.99": "C", "10.1.0.2": "A"}
        key = self.add_service(plane, (("A", 1), ("B", 2), ("C", 3)), scheduler="sh", flags=("sh-port",))
        assert {client: chr(plane.plane.connect(key, Endpoint(client, 40_000)).port) for client in recorded} == recorded
