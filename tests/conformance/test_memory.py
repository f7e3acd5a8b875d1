"""The conformance suite on the in-memory data plane."""

from __future__ import annotations

import pytest

from relevo.model import Endpoint, ServiceKey
from relevo.model import Protocol as Transport
from relevo.planes.interface import RejectReason
from relevo.planes.memory import MemoryPlane
from tests.conformance.suite import REFUSED, RESET, TCP, Adapter, Link, PlaneSuite, source_hash


class MemoryLink:
    """A connection, identified by its handle."""

    def __init__(self, plane: MemoryPlane, handle: int, server: str) -> None:
        self._plane, self._handle, self.server = plane, handle, server

    def alive(self) -> bool:
        return self._handle in self._plane._open

    def was_reset(self) -> bool:
        return not self.alive()

    def half_close(self) -> None:
        self._plane.table.half_close(self._plane._open[self._handle][0])

    def close(self) -> None:
        if self._handle:
            self._plane.disconnect(self._handle)


class MemoryAdapter(Adapter):
    """Time passes only in ``elapse``."""

    transfers_data = False

    def __init__(self) -> None:
        self.now = 1000.0
        super().__init__(MemoryPlane(lambda: self.now))
        self._ports = iter(range(40_000, 65_000))
        self._keys = 0

    def key(self, protocol: Transport = TCP) -> ServiceKey:
        self._keys += 1
        return ServiceKey(protocol, Endpoint("192.0.2.10", self._keys))

    def endpoint(self, name: str, protocol: Transport = TCP) -> Endpoint:
        return Endpoint("198.51.100.1", ord(name))

    def connect(self, key: ServiceKey, client: str) -> Link:
        found = self.plane.connect(key, Endpoint(client, next(self._ports)))
        if isinstance(found, RejectReason):
            service = self.plane.table.services.get(key)
            return MemoryLink(self.plane, 0, RESET if service is not None and service.servers else REFUSED)
        handle, server = found
        return MemoryLink(self.plane, handle, chr(server.port))

    def elapse(self, seconds: float) -> None:
        self.now += seconds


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
        for client, server in recorded.items():
            found = plane.plane.connect(key, Endpoint(client, 40_000))
            assert not isinstance(found, RejectReason)
            assert chr(found[1].port) == server
