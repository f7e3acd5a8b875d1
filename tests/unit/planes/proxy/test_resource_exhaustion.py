"""A node without free ports, descriptors or a route: existing connections stay open, and new ones are rejected."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from relevo.model import Endpoint, ServiceKey
from relevo.model.service_table import DeleteService, EditService, ServerEntry, ServiceEntry
from relevo.planes.proxy.engine import PORT_REUSE_S, RETRY_S
from relevo.planes.proxy.listener import MAX_QUEUED_S
from tests.unit.planes.proxy.harness import CLIENT, SERVERS, Backend, echo, reset
from tests.unit.planes.proxy.in_thread_engine import Bench, bench

__all__ = ["bench"]
pytestmark = pytest.mark.usefixtures("lone_host")
Make = Callable[..., Backend]
Dial = Callable[[ServiceKey], socket.socket]
PORTS = 2


@pytest.fixture
def dial(bench: Bench) -> Iterator[Dial]:
    """Connects clients. From the first one on, the node has only ``PORTS`` source ports."""
    ports = iter(range(2000, 3000))
    with contextlib.ExitStack() as stack:

        def connect(key: ServiceKey) -> socket.socket:
            Path("/proc/sys/net/ipv4/ip_local_port_range").write_text(f"20000 {20_000 + PORTS - 1}")
            address = (key.endpoint.address, key.endpoint.port)
            return stack.enter_context(socket.create_connection(address, 5.0, (CLIENT, next(ports))))

        yield connect


def open_connections(bench: Bench, dial: Dial, key: ServiceKey, count: int = PORTS) -> list[socket.socket]:
    clients = [dial(key) for _ in range(count)]
    assert [bench.read(client, 9) for client in clients] == [b"A\n"] * count
    return clients


def assert_refused(bench: Bench, client: socket.socket, reason: str, text: str) -> None:
    with pytest.raises(ConnectionResetError):
        bench.read(client, 9)
    assert bench.service().refused == {reason: 1}
    (event,) = bench.engine.exhaustion.take()
    assert (event.subject, event.affects_traffic, event.text.partition(", existing ones stay open")[0]) == (
        reason,
        True,
        f"{text}: new connections are rejected",
    )


def test_port_exhaustion_rejects_new_client_and_keeps_others(bench: Bench, backend: Make, dial: Dial) -> None:
    server = backend(echo("A"))
    key = bench.serve(server.entry)
    held = open_connections(bench, dial, key)
    assert_refused(bench, dial(key), "no_port", f"no free source port for {server.endpoint}")
    for client in held:
        client.sendall(b"x")
        assert bench.read(client, 9) == b"x"
    assert (bench.service().servers[0].active, bench.engine.exhaustion.take()) == (PORTS, [])


@pytest.mark.parametrize("persistent", [False, True])
def test_port_exhaustion_redispatches_unless_client_is_persistent(
    bench: Bench, backend: Make, dial: Dial, persistent: bool
) -> None:
    other, first = backend(echo("B"), SERVERS + "2"), backend(echo("A"))
    key = bench.serve(other.entry, ServerEntry(endpoint=first.endpoint, weight=9))
    bench.engine.apply([EditService(ServiceEntry(key=key, scheduler="fo", persistence_timeout_s=60 * persistent))])
    open_connections(bench, dial, key)
    if persistent:
        assert_refused(bench, dial(key), "no_port", f"no free source port for {first.endpoint}")
    else:
        assert bench.read(dial(key), 9) == b"B\n"
        assert [event.affects_traffic for event in bench.engine.exhaustion.take()] == [False]


@pytest.mark.parametrize("then", ["port is freed", "no port is freed", "service is deleted"])
def test_client_is_queued_for_a_port_while_connections_close(bench: Bench, backend: Make, dial: Dial, then: str) -> None:
    server = backend(echo("A"))
    key = bench.serve(server.entry)
    reset(open_connections(bench, dial, key, 1)[0])
    bench.run(lambda: not bench.states())
    held, late = open_connections(bench, dial, key), dial(key)
    bench.run(lambda: bench.service().servers[0].active > len(bench.states()))
    if then == "no port is freed":
        bench.clock.now += PORT_REUSE_S
        assert_refused(bench, late, "no_port", f"no free source port for {server.endpoint}")
        return
    reset(held[0])
    bench.run(lambda: len(bench.states()) < PORTS)
    bench.clock.now += RETRY_S
    if then == "port is freed":
        assert (bench.read(late, 9), bench.service().refused) == (b"A\n", {})
    else:
        bench.engine.apply([DeleteService(key)])
        with pytest.raises(ConnectionResetError):
            bench.read(late, 9)


def test_proxy_that_stays_full_rejects_clients(bench: Bench, backend: Make, dial: Dial) -> None:
    key = bench.serve(backend(echo("A")).entry)
    bench.engine.max_connections = 1
    open_connections(bench, dial, key, 1)
    late = dial(key)
    bench.run(lambda: [event.affects_traffic for event in bench.engine.exhaustion.take()] == [False])
    bench.clock.now += MAX_QUEUED_S
    assert_refused(bench, late, "too_many_connections", f"no free file descriptor for {key.endpoint}")
    assert bench.states() == ["ESTABLISHED"]


def test_missing_route_is_reported(bench: Bench, dial: Dial) -> None:
    key = bench.serve(ServerEntry(endpoint=Endpoint("192.0.2.1", 80)))  # the namespace of the test has no route
    assert_refused(bench, dial(key), "no_route", "no route to 192.0.2.1:80")
