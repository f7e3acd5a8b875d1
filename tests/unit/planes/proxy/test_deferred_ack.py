"""The compiled relay sends the last ACK of a handshake with the client's first bytes, to servers that can wait for it."""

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
from tests.unit.planes.proxy.rig import SERVERS
from tests.unit.planes.proxy.test_engine import Bench

UNACKED, SEGMENTS_IN = 24, 140  # places in struct tcp_info


def info(sock: socket.socket, place: int) -> int:
    return int(struct.unpack_from("I", sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 256), place)[0])


class Line(Bench):
    """An engine with one server, which the test plays."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        super().__init__("compiled")
        stack.callback(self.engine.close)
        self._keep = stack.enter_context
        self.listener = self._keep(socket.create_server((SERVERS + "1", 7)))
        self.key = self.serve(ServerEntry(endpoint=Endpoint(*self.listener.getsockname())))

    def connect(self, request: bytes = b"") -> tuple[socket.socket, socket.socket]:
        """Return both ends of a new connection, whose request has arrived."""
        client = self._keep(socket.create_connection((self.key.endpoint.address, self.key.endpoint.port), 5.0))
        client.sendall(request)
        self.turn(lambda: select.select([self.listener], [], [], 0)[0])
        server = self._keep(self.listener.accept()[0])
        assert not request or self.read(server, 9) == request
        return client, server

    def ask(self) -> int:
        """Ask and answer on a new connection; return the segments that the server has got for it."""
        client, server = self.connect(b"?")
        segments = info(server, SEGMENTS_IN)
        self.clock.now += 1  # a slow answer alone is no sign of waiting
        server.sendall(b"!")
        assert self.read(client, 9) == b"!"
        self.service()
        return segments


@pytest.fixture
def line(lone_host: None) -> Iterator[Line]:
    with contextlib.ExitStack() as stack:
        yield Line(stack)


def test_a_server_that_has_only_answered_gets_a_packet_less(line: Line) -> None:
    first = line.ask()
    assert [line.ask(), line.ask()] == [first - 1] * 2


@pytest.mark.parametrize("has_answered", [False, True])
def test_a_server_that_has_spoken_first_never_waits_again(line: Line, has_answered: bool) -> None:
    if has_answered:
        line.ask()
    client, server = line.connect()
    server.sendall(b"hello")
    assert line.read(client, 9) == b"hello"
    line.ask()
    with socket.create_connection((line.key.endpoint.address, line.key.endpoint.port), 5.0):
        line.engine.turn(5.0)
        assert select.select([line.listener], [], [], 0)[0]


def test_a_server_whose_window_opens_with_the_ack_never_waits_again(line: Line) -> None:
    usual = line.ask()
    rule = "tcp sport 7 tcp flags syn,ack / syn,ack tcp window set 0"
    shell(f"{program('nft')} table ip t {{ chain c {{ type filter hook output priority 0; {rule}; }}; }}")
    line.ask()
    shell(f"{program('nft')} flush ruleset")
    assert line.ask() == usual


def test_the_first_part_of_an_answer_is_acknowledged_at_once(line: Line) -> None:
    line.ask()
    client, server = line.connect(b"?")
    server.sendall(b"head")
    assert line.read(client, 9) == b"head"
    assert info(server, UNACKED) == 0, "by Nagle's algorithm the body would wait"
