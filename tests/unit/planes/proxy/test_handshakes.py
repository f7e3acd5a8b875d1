"""The proxy counts the results of its connection attempts, and reports the servers that fail."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable

from relevo.model import Endpoint
from relevo.model.plane_state import ClientOutcomes, Handshakes
from relevo.model.service_table import ServerEntry, ServerKey
from tests.unit.planes.proxy.harness import SERVERS, Backend, ProxyProcess, closed_port_server, dial, echo, greeting


def failing_servers(plane: ProxyProcess) -> list[ServerKey]:
    return asyncio.run(asyncio.wait_for(plane.plane.failing_servers(), 4.0))


def test_refusing_server_is_counted_and_reported(plane: ProxyProcess, backend: Callable[..., Backend]) -> None:
    closed = closed_port_server()
    key = plane.serve(backend(echo("A")).entry, closed)
    for _ in range(4):
        assert greeting(key) == b"A\n"
    working, refusing = plane.wait_idle(key).servers
    attempts = refusing.traffic.connections
    assert (working.handshakes, refusing.handshakes) == (Handshakes(succeeded=4), Handshakes(0, 0, attempts, attempts))
    assert failing_servers(plane) == [(key, closed.endpoint)]
    assert plane.service(key).clients == ClientOutcomes(4, 4, 4, replies=8)


def test_only_a_server_that_ends_first_and_without_data_is_counted(plane: ProxyProcess, backend: Callable[..., Backend]) -> None:
    key = plane.serve(backend(lambda sock: sock.sendall(sock.recv(9).strip())).entry)
    for request, total in ((b"", 0), (b"data", 0), (b" ", 1)):
        with dial(key) as sock:
            sock.sendall(request)
            if not request:
                sock.shutdown(socket.SHUT_WR)
            assert sock.recv(9, socket.MSG_WAITALL) == request.strip()
        assert plane.wait_idle(key).servers[0].ended_without_data == total


def test_silent_server_is_reported_before_the_attempt_times_out(plane: ProxyProcess) -> None:
    # The kernel drops SYNs while the accept queue is full.
    with socket.create_server((SERVERS + "9", 0), backlog=0) as silent, socket.create_connection(silent.getsockname()):
        endpoint = Endpoint(*silent.getsockname())
        key = plane.serve(ServerEntry(endpoint=endpoint))
        with dial(key):
            assert failing_servers(plane) == [(key, endpoint)]
            (state,) = plane.service(key).servers
            assert (state.handshakes, state.half_open, state.active) == (Handshakes(), 1, 1)
