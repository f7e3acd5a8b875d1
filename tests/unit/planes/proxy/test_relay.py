"""TCP connections through a proxy process: counters, latency, backpressure and resources. See also ``test_byte_stream``."""

from __future__ import annotations

import contextlib
import gc
import hashlib
import random
import select
import socket
import threading
from collections.abc import Callable
from types import SimpleNamespace

import pytest

from relevo.model import Endpoint
from relevo.model.service_table import ServerEntry
from relevo.planes.proxy.connection_log import LogBuffer
from relevo.planes.proxy.relay import CHUNK, PipePool, Relay
from tests.scale import sized
from tests.support.waiting import wait_until
from tests.unit.planes.proxy.harness import (
    SERVERS,
    TIMEOUT_S,
    Backend,
    ProxyProcess,
    dial,
    echo,
    proxy_process,
    read_all,
    read_exactly,
    read_line,
    reset,
)

Make = Callable[..., Backend]
BULK = 32 << 20


def test_half_closed_connection_counts_as_inactive(plane: ProxyProcess, backend: Make) -> None:
    def half_close(sock: socket.socket) -> None:
        sock.shutdown(socket.SHUT_WR)
        read_all(sock)

    key = plane.serve(backend(half_close).entry)
    with dial(key) as client:
        assert read_all(client) == b""
        assert plane.service(key).servers[0].inactive == 1
    plane.wait_idle(key)


def test_small_messages_keep_their_order_without_delay(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry)
    with dial(key) as client:
        read_line(client)
        for number in range(500):  # 40 ms each if Nagle waited for an acknowledgement
            client.sendall(b"%d\n" % number)
            assert read_line(client) == b"%d\n" % number


def test_sandboxed_proxy_keeps_the_mark_of_an_urgent_byte_that_arrives_during_a_read() -> None:
    rng = random.Random(5)
    with contextlib.ExitStack() as stack:
        plane = stack.enter_context(proxy_process(sandboxed=True))
        listener = stack.enter_context(socket.create_server((SERVERS + "1", 0)))
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_OOBINLINE, 1)
        key = plane.serve(ServerEntry(endpoint=Endpoint(*listener.getsockname())))
        for _ in range(sized(30, 2000)):
            with dial(key) as client, listener.accept()[0] as server:
                server.settimeout(TIMEOUT_S)
                for _ in range(10):
                    size = rng.choice((1, 1000, CHUNK, CHUNK + 1))
                    client.sendall(bytes(size))
                    client.send(b"!", socket.MSG_OOB)
                    assert read_exactly(server, size) == bytes(size)
                    assert select.select([], [], [server], TIMEOUT_S)[2], "the byte has arrived without its mark"
                    assert server.recv(1) == b"!"


class Source:
    """Seeded random bytes, sent in pieces of random size; the receiver compares their hash."""

    def __init__(self, seed: int, size: int) -> None:
        self._rng = random.Random(seed)
        self._block = self._rng.randbytes(1 << 20)
        self._size = size
        self.hash = hashlib.sha256()

    def send(self, sock: socket.socket) -> None:
        left = self._size
        while left:
            begin = self._rng.randrange(len(self._block))
            limit = self._rng.choice((1, 100, 1460, 5000, 32_768, 40_000, 300_000))
            piece = self._block[begin : begin + min(left, self._rng.randint(1, limit))]
            self.hash.update(piece)
            sock.sendall(piece)
            left -= len(piece)


def receive(sock: socket.socket, into: list[str]) -> None:
    digest = hashlib.sha256()
    size = 0
    while data := sock.recv(1 << 17):
        digest.update(data)
        size += len(data)
    into.append(f"{size} {digest.hexdigest()}")


def duplex(sock: socket.socket, source: Source, into: list[str]) -> None:
    """Send and receive everything at the same time, then half-close."""
    sender = threading.Thread(target=lambda: (source.send(sock), sock.shutdown(socket.SHUT_WR)))
    sender.start()
    receive(sock, into)
    sender.join()


def test_bulk_in_both_directions_at_once_arrives_byte_for_byte(plane: ProxyProcess, backend: Make) -> None:
    up, down = Source(1, BULK), Source(2, BULK)
    at_server: list[str] = []
    at_client: list[str] = []
    key = plane.serve(backend(lambda sock: duplex(sock, down, at_server)).entry)
    with dial(key, timeout_s=30.0) as client:
        duplex(client, up, at_client)
    wait_until(lambda: at_server, 5, "the server to receive everything")
    assert at_server == [f"{BULK} {up.hash.hexdigest()}"]
    assert at_client == [f"{BULK} {down.hash.hexdigest()}"]
    traffic = plane.wait_idle(key).traffic
    assert (traffic.bytes_in, traffic.bytes_out) == (BULK, BULK)
    pipes = [name for name in plane.descriptors() if name.startswith("pipe:")]
    assert len(pipes) == 4, "both directions were spliced, and their pipes are kept for reuse"


def test_many_bulk_connections_at_once_do_not_mix(plane: ProxyProcess, backend: Make) -> None:
    size = 1 << 20

    def answer(sock: socket.socket) -> None:
        seed = int(read_line(sock))
        sock.sendall(random.Random(seed).randbytes(size))

    key = plane.serve(backend(answer).entry, backend(answer, SERVERS + "2").entry)
    clients = [dial(key) for _ in range(20)]
    for seed, client in enumerate(clients):
        client.sendall(b"%d\n" % seed)
    for seed, client in enumerate(clients):
        assert read_all(client) == random.Random(seed).randbytes(size)
        client.close()
    plane.wait_idle(key)


def test_slow_server_applies_backpressure_without_buffering(plane: ProxyProcess, backend: Make) -> None:
    may_read = threading.Event()
    size: list[int] = []

    def slow(sock: socket.socket) -> None:
        assert may_read.wait(20.0)
        size.append(len(read_all(sock)))

    key = plane.serve(backend(slow).entry)
    before = plane.resident()
    with dial(key) as client:
        client.settimeout(0.3)
        sent = 0
        with pytest.raises(TimeoutError):
            while sent < 256 << 20:
                sent += client.send(bytes(1 << 16))
        assert sent < 64 << 20  # what the kernel's buffers and a pipe hold
        assert plane.resident() - before < 4 << 20
        with dial(key, "127.7.0.2") as other:  # others are served meanwhile
            other.shutdown(socket.SHUT_WR)
            may_read.set()
            assert read_all(other) == b""
        client.settimeout(15.0)
        client.sendall(b"end")
        client.shutdown(socket.SHUT_WR)
        assert read_all(client) == b""
    assert sorted(size) == [0, sent + 3]


def test_slow_client_applies_backpressure_to_the_server(plane: ProxyProcess, backend: Make) -> None:
    sent: list[int] = []

    def flood(sock: socket.socket) -> None:
        sock.settimeout(0.3)
        total = 0
        try:
            while total < 256 << 20:
                total += sock.send(bytes(1 << 16))
        except TimeoutError:
            sent.append(total)
        sock.settimeout(15.0)

    key = plane.serve(backend(flood).entry)
    with dial(key) as client:
        wait_until(lambda: sent, 10.0, "the server to block")
        assert sent[0] < 64 << 20
        assert len(read_all(client)) == sent[0]


def test_connection_burst_leaks_no_descriptors(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry, backend(echo("B"), SERVERS + "2").entry)
    before = sorted(plane.descriptors())
    rng = random.Random(7)
    for round_ in range(8):
        clients = [dial(key, f"127.7.{round_}.{1 + i}") for i in range(60)]
        for client in clients:
            ending = rng.choice(("at once", "reset", "orderly", "one message", "half"))
            if ending == "reset":
                reset(client)
                continue
            if ending in ("orderly", "one message"):
                client.sendall(b"x" * rng.choice((1, 10_000)))
                assert len(read_line(client)) == 2
            if ending == "orderly":
                client.shutdown(socket.SHUT_WR)
                read_all(client)
            if ending == "half":
                client.shutdown(socket.SHUT_WR)
            client.close()
    wait_until(lambda: plane.service(key).traffic.connections == 480, 5, "all clients to be served")
    state = plane.wait_idle(key)
    wait_until(lambda: sorted(plane.descriptors()) == before, 5, "the same descriptors as at the start")
    assert state.refused == {}


class Owner:
    """A minimal owner for a relay."""

    def __init__(self) -> None:
        self.now = 0.0
        self.pipes = PipePool()
        self.log = LogBuffer()

    def defer(self, task: Callable[[], None]) -> None:
        task()

    def closing(self, *descriptors: int) -> None:
        pass

    def relay_closed(self, relay: Relay) -> None:
        pass


def test_closed_relay_leaves_no_reference_cycle() -> None:
    """The proxy collects garbage rarely, so cycles would make its memory grow with the number of connections."""
    owner = Owner()
    assignment = SimpleNamespace(server=SimpleNamespace(connections=set(), bytes_in=0, bytes_out=0))
    gc.collect()
    for _ in range(3):
        with contextlib.ExitStack() as stack:
            near, far = ([stack.enter_context(end) for end in socket.socketpair()] for _ in range(2))
            near[0].setblocking(False)
            relay = Relay(owner, near[0], 0x7F000001, 1)  # type: ignore[arg-type]
            relay.assignment = assignment  # type: ignore[assignment]
            far[0].setblocking(False)
            relay.attach(far[0], b"")
            near[1].sendall(b"a request")
            relay.on_client(select.EPOLLIN)
            relay.on_server(select.EPOLLOUT)
            assert far[1].recv(100) == b"a request"
            relay.close()
    del relay, near, far, stack
    assert gc.collect() == 0
