"""The proxy delivers what a direct connection delivers: the bytes, urgent data with its mark, and the FIN or reset at the end.

Each generated scenario runs over a direct connection and through the proxy. The client, the server and the engine run in one
thread, and the seed determines how their steps are interleaved. Set ``RELEVO_SEED`` to repeat one scenario.

A scenario has only outcomes that are deterministic on a direct connection:

- A side resets only after all its data has been acknowledged, because its kernel discards the rest.
- TCP keeps one urgent mark. A side therefore sends several urgent bytes in one round only to a peer that reads them inline, and
  only the last mark is compared.
- An out-of-band byte cannot be read after a reset, so only its mark is compared in a round that ends with one.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import random
import select
import socket
import struct
import time
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import Enum
from pathlib import Path

import pytest

from relevo.host import libc
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, DeleteService, ServerEntry, ServiceEntry
from relevo.planes.proxy.engine import Engine
from relevo.wire.proxy_protocol import header
from tests.scale import seeds
from tests.unit.planes.proxy.harness import SERVERS, VIRTUAL, free_port, reset

SEEDS = [int(os.environ["RELEVO_SEED"])] if "RELEVO_SEED" in os.environ else seeds(30, 10_000)
SEEDS_PER_TEST = 100
STALLED_S = 10.0
"""A scenario without progress for this long has stalled. The proxy's own time limits are longer, so they cannot hide a stall."""
PAYLOAD = memoryview(random.Random(0).randbytes(4 << 20))
FLOOD_SIZE = 48 << 20
"""More than the socket buffers between a client and a server hold."""
URGENT = 0
"""In a list of write sizes: one byte of urgent data."""

Task = Iterator[bool]
"""Each step of a task yields whether it has made progress."""


# -- scenarios ---------------------------------------------------------------------------------------------------------


class Close(Enum):
    """How a side closes its socket."""

    ORDERLY = "FIN"
    LINGER = "reset by SO_LINGER 0"
    UNREAD = "reset by a close with unread input"
    FLOODED = "reset by a close with unread input, while the peer is blocked in a send and does not read"


@dataclass
class Behaviour:
    """What the client or the server does."""

    rounds: list[list[int]]
    """The sizes of its writes. A round begins when both sides have received everything of the previous round."""
    half_close_in: int | None
    """The round after whose writes it shuts down its sending direction."""
    inline: bool
    small_buffer: bool
    read_size: int
    read_pace: float
    write_pace: float


@dataclass
class Scenario:
    seed: int
    client: Behaviour
    server: Behaviour
    client_closes: bool
    """Whether the client or the server closes first, directly after its last write. The other side then reads to the end."""
    close: Close
    proxy_protocol: int
    engine_pace: float


def generate(seed: int) -> Scenario:
    rng = random.Random(seed)
    # A short connection has one small message, and is often over before the engine has seen its handshake complete.
    short = rng.random() < 0.3
    paces = (1.0,) if short else (1.0, 1.0, 0.3, 0.02)  # the probability of a step in each turn
    count = 1 if short else rng.randint(1, 3)
    client, server = (
        Behaviour(
            rounds=[],
            half_close_in=rng.randrange(count) if rng.random() < 0.3 else None,
            inline=rng.random() < 0.5,
            small_buffer=rng.random() < 0.4,
            read_size=rng.choice((3000, 20_000, 1 << 18)),
            read_pace=rng.choice(paces),
            write_pace=rng.choice(paces),
        )
        for _ in range(2)
    )
    client_closes, close = rng.random() < 0.5, rng.choice(list(Close))
    if close in (Close.UNREAD, Close.FLOODED):
        (server if client_closes else client).half_close_in = None  # it sends the unread input
    for side, peer in ((client, server), (server, client)):
        for number in range(count):
            if short:
                silent = (side is client) != client_closes
                writes = [] if silent else [rng.randint(1, 2000)]
            else:
                silent = rng.random() < 0.3 or (side.half_close_in is not None and number > side.half_close_in)
                writes = [] if silent else [_size(rng) for _ in range(rng.randint(0, 3))]
            # The proxy reads a server's urgent bytes inline only after the first one.
            several = peer.inline and (side is client or any(URGENT in earlier for earlier in side.rounds))
            for _ in range(0 if silent else rng.choice((0, 0, 1, 3 if several else 1))):
                writes.insert(rng.randint(0, len(writes)), URGENT)
            side.rounds.append(writes)
    engine_pace = 0.02 if short else rng.choice(paces)
    return Scenario(seed, client, server, client_closes, close, rng.choice((0, 0, 1, 2)), engine_pace)


def _size(rng: random.Random) -> int:
    """Return the size of a write: small, near a multiple of the relays' read size, or large enough for splice."""
    near_read_size = rng.choice((32_768, 65_536, 131_072)) + rng.choice((-1, 0, 0, 1))
    small, medium = rng.randint(2, 2000), rng.randint(2000, 200_000)
    return rng.choice((1, small, small, medium, near_read_size, near_read_size, rng.randint(200_000, 2 << 20)))


# -- the client and the server -----------------------------------------------------------------------------------------


@dataclass
class Outcome:
    """What one side has received. Offsets count out-of-band bytes, but not the PROXY header."""

    size: int = 0
    checksum: int = 0
    marks: dict[int, int] = field(default_factory=dict)
    """For each round, the offset of the last urgent mark."""
    out_of_band: dict[int, bytes] = field(default_factory=dict)
    wrong_header: bytes = b""
    end: str = ""
    send_fails: bool = False
    """Whether a send fails after the peer has closed its socket."""


class Side:
    """The client or the server, as two tasks on one non-blocking socket."""

    sock: socket.socket
    peer: Side

    def __init__(self, scenario: Scenario, *, is_client: bool) -> None:
        self.scenario = scenario
        self.behaviour = scenario.client if is_client else scenario.server
        self.closes = is_client == scenario.client_closes
        self.rng = random.Random(2 * scenario.seed + is_client)
        self.outcome = Outcome()
        self.header = b""  # the part of the PROXY header that it has not received yet
        self.connected = self.closed = self.flooding = self.was_reset = False

    def configure(self, sock: socket.socket) -> socket.socket:
        """Set the options of a socket before the handshake. An accepted socket inherits them."""
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_OOBINLINE, self.behaviour.inline)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.behaviour.small_buffer:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32_768)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1460)  # the segments of loopback would exceed the window
        return sock

    def attach(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        self.sock, self.connected = sock, True

    def received_rounds(self) -> int:
        """Return the number of rounds of which it has received everything."""
        peer, size = self.peer.behaviour, 0
        for number, writes in enumerate(peer.rounds):
            size += sum(write or 1 for write in writes)
            if self.header or self.outcome.size < size or (number == peer.half_close_in and not self.outcome.end):
                return number
        return len(peer.rounds)

    def write(self) -> Task:
        yield from until(lambda: self.connected)
        for number, writes in enumerate(self.behaviour.rounds):
            while min(self.received_rounds(), self.peer.received_rounds()) < number:
                yield False
            for size in writes:
                start = self.rng.randrange(len(PAYLOAD) - size)
                yield from self._send(PAYLOAD[start : start + (size or 1)], socket.MSG_OOB if size == URGENT else 0)
            if number == self.behaviour.half_close_in:
                self.sock.shutdown(socket.SHUT_WR)
        yield from self._close() if self.closes else self._send_to_closing_peer()

    def _send(self, data: memoryview, flags: int = 0) -> Task:
        while data:
            try:
                data = data[self.sock.send(data, flags) :]
                yield True
            except BlockingIOError:
                yield False

    def _close(self) -> Task:
        yield from until(self._has_received_all)
        if self.scenario.close is not Close.ORDERLY:
            yield from until(lambda: not self._ioctl(libc.SIOCOUTQ))
        if self.scenario.close in (Close.UNREAD, Close.FLOODED):
            yield from until(lambda: self._events() & select.POLLIN)
        self.closed = True
        if self.scenario.close is Close.LINGER:
            reset(self.sock)
        self.sock.close()

    def _send_to_closing_peer(self) -> Task:
        if self.scenario.close in (Close.UNREAD, Close.FLOODED):
            yield from until(self.peer._has_received_all)
            yield from self._send(PAYLOAD[:100])
        if self.behaviour.half_close_in is not None:
            return
        yield from until(lambda: self.peer.closed)
        try:
            if self.scenario.close is Close.FLOODED:
                self.flooding = True
                for _ in range(FLOOD_SIZE // len(PAYLOAD)):
                    yield from self._send(PAYLOAD)
                self.flooding = False
            yield from until(lambda: self.outcome.end)
            while True:
                self.sock.send(b"?")
                yield False
        except (ConnectionResetError, BrokenPipeError) as error:
            self.was_reset = isinstance(error, ConnectionResetError)  # only one call reports it: the next read returns EOF
            self.flooding, self.outcome.send_fails = False, True

    def _has_received_all(self) -> bool:
        return self.connected and self.received_rounds() == len(self.behaviour.rounds)

    def read(self) -> Task:
        yield from until(lambda: self.connected)
        while not self.outcome.end and not (self.closes and self._has_received_all()):
            events = 0 if self.flooding else self._events()
            if events & select.POLLPRI and self._ioctl(libc.SIOCATMARK):
                self._record_mark()
                yield True
            elif events & select.POLLIN:
                self._receive(self.behaviour.read_size)
                yield True
            else:
                yield False

    def _record_mark(self) -> None:
        number = self.received_rounds()
        self.outcome.marks[number] = self.outcome.size
        if self.behaviour.inline:
            self._receive(1)
            return
        self.outcome.size += 1
        if self.closes or self.scenario.close is Close.ORDERLY or number < len(self.behaviour.rounds) - 1:
            self.outcome.out_of_band[number] = self.sock.recv(1, socket.MSG_OOB)
        with contextlib.suppress(BlockingIOError):
            self._receive(1)  # the byte counts as unread input until a read has passed the mark

    def _receive(self, size: int) -> None:
        if self.closes:  # it leaves the peer's further data unread
            total = sum(write or 1 for writes in self.peer.behaviour.rounds for write in writes)
            size = min(size, max(1, total - self.outcome.size))
        try:
            data = self.sock.recv(len(self.header) or size)
        except ConnectionResetError:
            data, self.was_reset = b"", True
        if not data:
            self.outcome.end = "reset" if self.was_reset else "FIN"
        elif self.header:
            if not self.header.startswith(data):
                self.outcome.wrong_header += data
            self.header = self.header[len(data) :]
        else:
            self.outcome.size += len(data)
            self.outcome.checksum = zlib.crc32(data, self.outcome.checksum)

    def _events(self) -> int:
        poll = select.poll()
        poll.register(self.sock, select.POLLIN | select.POLLPRI)
        return sum(mask for _, mask in poll.poll(0))

    def _ioctl(self, request: int) -> int:
        return int(struct.unpack("i", fcntl.ioctl(self.sock, request, bytes(4)))[0])


def until(condition: Callable[[], object]) -> Task:
    while not condition():
        yield False


# -- running a scenario ------------------------------------------------------------------------------------------------


def run(scenario: Scenario, engine: Engine | None) -> tuple[Outcome, Outcome]:
    """Return what the client and the server receive through ``engine``, or over a direct connection without one."""
    client, server = Side(scenario, is_client=True), Side(scenario, is_client=False)
    client.peer, server.peer = server, client
    with contextlib.ExitStack() as stack:
        listener = server.configure(stack.enter_context(socket.socket()))
        listener.bind((SERVERS + "1", 0))
        listener.listen()
        target = Endpoint(*listener.getsockname())
        if engine is not None:
            target = stack.enter_context(service(engine, scenario, listener))
        sock = client.configure(stack.enter_context(socket.socket()))
        sock.connect((target.address, target.port))
        client.attach(sock)
        if engine is not None:
            server.header = header(scenario.proxy_protocol, Endpoint(*sock.getsockname()), target)

        def accept() -> Task:
            yield from until(lambda: select.select([listener], [], [], 0)[0])
            server.attach(stack.enter_context(listener.accept()[0]))

        tasks = {accept(): 1.0}
        for side in (client, server):
            tasks |= {side.read(): side.behaviour.read_pace, side.write(): side.behaviour.write_pace}
        if not interleave(tasks, scenario, engine):
            client.outcome.end += " (stalled)"
        for side in (client, server):
            if side.connected:
                side.sock.close()
        if engine is not None:
            assert interleave({until(lambda: not engine.connections()): 1.0}, scenario, engine), f"still open: {scenario}"
    return client.outcome, server.outcome


def interleave(tasks: dict[Task, float], scenario: Scenario, engine: Engine | None) -> bool:
    """Run the tasks, each at its pace, and the engine until all tasks have ended. Return False if they stall."""
    rng = random.Random(scenario.seed)
    idle_turns, progress_at = 0, time.monotonic()
    while tasks:
        idle_turns += 1
        for task, pace in list(tasks.items()):
            if idle_turns > 2 or rng.random() < pace:  # a slow task also runs when all others are blocked
                progress = next(task, None)
                if progress is None:
                    del tasks[task]
                if progress is not False:
                    idle_turns, progress_at = 0, time.monotonic()
        if engine is not None and (idle_turns > 2 or rng.random() < scenario.engine_pace):
            engine.run_once(0)
        if idle_turns > 8:  # only a timer can continue, such as that of a delayed ACK
            time.sleep(0.002)
            if time.monotonic() - progress_at > STALLED_S:
                return False
    return True


@contextlib.contextmanager
def service(engine: Engine, scenario: Scenario, listener: socket.socket) -> Iterator[Endpoint]:
    """Add a service whose server is ``listener``; return its address."""
    key = ServiceKey(Protocol.TCP, Endpoint(VIRTUAL, free_port(VIRTUAL)))
    server = ServerEntry(endpoint=Endpoint(*listener.getsockname()), proxy_protocol=scenario.proxy_protocol)
    assert engine.apply([AddService(ServiceEntry(key=key)), AddServer(key, server)]) == []
    try:
        yield key.endpoint
    finally:
        engine.apply([DeleteService(key)])


def open_descriptors() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))


@pytest.mark.parametrize("first", range(0, len(SEEDS), SEEDS_PER_TEST))
def test_proxy_delivers_what_a_direct_connection_delivers(first: int) -> None:
    before = open_descriptors()
    with contextlib.closing(Engine()) as engine:
        for seed in SEEDS[first : first + SEEDS_PER_TEST]:
            scenario = generate(seed)
            direct = run(scenario, None)
            assert "stalled" not in direct[0].end, f"RELEVO_SEED={seed} stalls on a direct connection: {scenario}"
            assert run(scenario, engine) == direct, f"RELEVO_SEED={seed} differs through the proxy: {scenario}"
    assert open_descriptors() == before
