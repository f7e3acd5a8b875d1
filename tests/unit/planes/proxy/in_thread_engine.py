"""Runs the proxy engine in the thread of the test, with a clock that the test advances."""

from __future__ import annotations

import select
import socket
import time
from collections.abc import Callable, Iterator

import pytest

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, ServerEntry, ServiceEntry, ServiceState
from relevo.planes.proxy.engine import Engine
from tests.unit.planes.proxy.harness import CLIENT, VIRTUAL, free_port


class Clock:
    """A clock that only the test advances."""

    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


class Bench:
    """An engine in this thread."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.engine = Engine(self.clock)

    def serve(self, *servers: ServerEntry, protocol: Protocol = Protocol.TCP, scheduler: str = "rr") -> ServiceKey:
        kind = socket.SOCK_STREAM if protocol is Protocol.TCP else socket.SOCK_DGRAM
        key = ServiceKey(protocol, Endpoint(VIRTUAL, free_port(VIRTUAL, kind)))
        added = [AddServer(key, server) for server in servers]
        assert self.engine.apply([AddService(ServiceEntry(key=key, scheduler=scheduler)), *added]) == []
        return key

    def service(self) -> ServiceState:
        (state,) = self.engine.observe()
        return state

    def run(self, until: Callable[[], object] | None = None) -> None:
        """Run the engine until a condition holds, or for ten iterations: a paused process could complete none in a fixed time."""
        for _ in range(10 if until is None else 0):
            self.engine.run_once(0.005)
        ends = time.monotonic() + 5.0
        while until is not None and not until():
            assert time.monotonic() < ends, "timed out"
            self.engine.run_once(0.005)

    def read(self, client: socket.socket, size: int) -> bytes:
        """Run the engine until the client has a reply; return it."""
        self.run(lambda: select.select([client], [], [], 0)[0])
        return client.recv(size)

    def states(self) -> list[str]:
        return [connection.state for connection in self.engine.connections()]

    def dial(self, key: ServiceKey) -> socket.socket:
        before = len(self.engine.connections())
        client = socket.create_connection((key.endpoint.address, key.endpoint.port), 5.0, (CLIENT, 0))
        self.run(lambda: len(self.engine.connections()) > before)
        self.run()
        return client


@pytest.fixture
def bench() -> Iterator[Bench]:
    made = Bench()
    yield made
    made.engine.close()
