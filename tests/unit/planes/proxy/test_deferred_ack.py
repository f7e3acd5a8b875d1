"""The relay sends the final handshake ACK with the client's first bytes, if the server tolerates the delay."""

from __future__ import annotations

import contextlib
import select
import socket
import struct
from collections.abc import Iterator

import pytest

from relevo.model import Endpoint
from relevo.model.service_table import ServerEntry
from tests.conftest import program, shell
from tests.processes import INITIAL_USER_NAMESPACE_ONLY
from tests.unit.planes.proxy.harness import SERVERS
from tests.unit.planes.proxy.in_thread_engine import Bench

UNACKED, SEGMENTS_IN = 24, 140  # offsets in struct tcp_info


def info(sock: socket.socket, offset: int) -> int:
    return int(struct.unpack_from("I", sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 256), offset)[0])


class SingleServerBench(Bench):
    """An engine with one server, whose role the test takes."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        super().__init__()
        stack.callback(self.engine.close)
        self._keep = stack.enter_context
        self.listener = self._keep(socket.create_server((SERVERS + "1", 7)))
        self.key = self.serve(ServerEntry(endpoint=Endpoint(*self.listener.getsockname())))

    def connect(self, request: bytes = b"") -> tuple[socket.socket, socket.socket]:
        """Return both ends of a new connection, whose request has arrived."""
        client = self._keep(socket.create_connection((self.key.endpoint.address, self.key.endpoint.port), 5.0))
        client.sendall(request)
        self.run(lambda: select.select([self.listener], [], [], 0)[0])
        server = self._keep(self.listener.accept()[0])
        assert not request or self.read(server, 9) == request
        return client, server

    def exchange(self) -> int:
        """Exchange a request and a response on a new connection; return how many segments the server received."""
        client, server = self.connect(b"?")
        segments = info(server, SEGMENTS_IN)
        self.clock.now += 1  # a slow response alone does not mean that the server waited for the ACK
        server.sendall(b"!")
        assert self.read(client, 9) == b"!"
        self.service()
        return segments


@pytest.fixture
def line(lone_host: None) -> Iterator[SingleServerBench]:
    with contextlib.ExitStack() as stack:
        yield SingleServerBench(stack)


def test_deferred_ack_saves_a_packet_if_client_sends_first(line: SingleServerBench) -> None:
    first = line.exchange()
    assert [line.exchange(), line.exchange()] == [first - 1] * 2


@pytest.mark.parametrize("has_answered", [False, True])
def test_ack_is_not_deferred_after_server_has_sent_first(line: SingleServerBench, has_answered: bool) -> None:
    if has_answered:
        line.exchange()
    client, server = line.connect()
    server.sendall(b"hello")
    assert line.read(client, 9) == b"hello"
    line.exchange()
    with socket.create_connection((line.key.endpoint.address, line.key.endpoint.port), 5.0):
        line.engine.run_once(5.0)
        assert select.select([line.listener], [], [], 0)[0]


@INITIAL_USER_NAMESPACE_ONLY  # elsewhere, recent kernels reject a rule that modifies packets
def test_ack_is_not_deferred_after_server_kept_window_closed(line: SingleServerBench) -> None:
    baseline = line.exchange()
    rule = "tcp sport 7 tcp flags syn,ack / syn,ack tcp window set 0"
    shell(f"{program('nft')} table ip t {{ chain c {{ type filter hook output priority 0; {rule}; }}; }}")
    line.exchange()
    shell(f"{program('nft')} flush ruleset")
    assert line.exchange() == baseline


def test_first_part_of_response_is_acknowledged_immediately(line: SingleServerBench) -> None:
    line.exchange()
    client, server = line.connect(b"?")
    server.sendall(b"head")
    assert line.read(client, 9) == b"head"
    assert info(server, UNACKED) == 0, "Nagle's algorithm would delay the body"
