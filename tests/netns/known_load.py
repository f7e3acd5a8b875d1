"""A steady client load that records what it really sent and received, as the reference for the figures that Relevo shows."""

from __future__ import annotations

import contextlib
import itertools
import math
import socket
import struct
import time
from bisect import bisect_left
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from operator import attrgetter
from threading import Event, Lock
from typing import NamedTuple

from relevo.lab.cluster import Cluster

NODE = "node"
"""The subject of the totals. The other subjects are the names of services and servers."""
REQUEST = b"GET / HTTP/1.1\r\nHost: test\r\nPadding: " + b"x" * 600 + b"\r\nConnection: %s\r\n\r\n"
HEADER_BYTES, SYN_OPTION_BYTES = 52, 8
"""IPv4 and TCP headers with the timestamp option, and the further options of a SYN."""
SEGMENTS = struct.Struct("136x2I")
"""``tcpi_segs_out`` and ``tcpi_segs_in`` of ``struct tcp_info``."""
TIMEOUT_S = 20.0
PORTS = range(10_000, 32_000)
"""Client ports, used in turn. The kernel reuses ports early, and such a connection replaces an entry instead of adding one."""


class Record(NamedTuple):
    at: float
    totals: Counter[str]


class KnownLoad:
    """Each stream is a thread that acts at fixed times, and catches up after a delay."""

    def __init__(self, cluster: Cluster, server_names: dict[str, str]) -> None:
        self._cluster = cluster
        address = cluster.backend.client_address(0)  # NAT servers route this address through the VIP
        self._sources = itertools.cycle([(address, port) for port in PORTS])
        self._server_names = server_names  # by the host name with which a lab server responds
        # Running totals by subject. Adding up single amounts would hold the GIL long enough to delay the streams.
        self._records: dict[str, list[Record]] = defaultdict(lambda: [Record(-math.inf, Counter())])
        self._lock = Lock()
        self._held: dict[str, deque[tuple[socket.socket, str, int]]] = {}
        self._streams: list[Future[None]] = []
        self._stop = Event()

    def total(self, subject: str, start: float = 0.0, end: float = math.inf) -> Counter[str]:
        """Return the amounts of a subject between two monotonic times."""
        with self._lock:
            records = self._records[subject]
        before, total = (records[bisect_left(records, at, key=attrgetter("at")) - 1].totals.copy() for at in (start, end))
        total.subtract(before)
        return total

    @contextlib.contextmanager
    def running(self, *streams: tuple[float, Callable[[], None]]) -> Iterator[None]:
        """Call each function at its rate per second, in the client's namespace."""
        with ThreadPoolExecutor(len(streams)) as threads:
            self._streams = [threads.submit(self._pace, *stream) for stream in streams]
            try:
                yield
            finally:
                self._stop.set()
                wait(self._streams)
                for held in self._held.values():
                    for sock, _, _ in held:
                        sock.close()
        self.raise_errors()

    def raise_errors(self) -> None:
        """Raise the exception that has ended a stream, if there is one."""
        for stream in self._streams:
            if stream.done():
                stream.result()

    def _pace(self, per_s: float, act: Callable[[], None]) -> None:
        with self._cluster.backend.inside(self._cluster.topology.client):
            due = time.monotonic()
            while not self._stop.wait(due - time.monotonic()):
                act()
                due += 1 / per_s

    def request(self, service: str, address: tuple[str, int], hold: int) -> None:
        """Open an HTTP connection, and finish the oldest one if more than ``hold`` are open."""
        held = self._held.setdefault(service, deque())
        sock = socket.create_connection(address, TIMEOUT_S, next(self._sources))
        sock.sendall(REQUEST % b"keep-alive")
        response = sock.recv(4096)
        server = self._server_names[response.split()[-1].decode()]
        held.append((sock, server, len(response)))
        self._record(service, server, connections=1, active=1)
        if len(held) > hold:
            self._finish(service, *held.popleft())

    def _finish(self, service: str, sock: socket.socket, server: str, received: int) -> None:
        with sock:
            sock.sendall(REQUEST % b"close")
            while chunk := sock.recv(4096):
                received += len(chunk)
            segments = SEGMENTS.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, SEGMENTS.size))
        packets_in, packets_out = (count + 1 for count in segments)  # the client's FIN and its ACK follow
        bytes_in = len(REQUEST % b"keep-alive" + REQUEST % b"close") + HEADER_BYTES * packets_in + SYN_OPTION_BYTES
        bytes_out = received + HEADER_BYTES * packets_out + SYN_OPTION_BYTES
        self._record(
            service, server, active=-1, packets_in=packets_in, packets_out=packets_out, bytes_in=bytes_in, bytes_out=bytes_out
        )

    def overload(self, service: str, server: str, address: tuple[str, int], limit: int) -> None:
        """Open an idle connection; if ``limit`` are open, send one SYN, which the node must refuse."""
        held = self._held.setdefault(service, deque())
        if len(held) < limit:
            held.append((socket.create_connection(address, TIMEOUT_S, next(self._sources)), server, 0))
            self._record(service, server, connections=1, active=1)
            return
        with socket.socket() as sock:
            sock.bind(next(self._sources))
            sock.setblocking(False)
            sock.connect_ex(address)
        self._record(service, refused=1)

    def _record(self, *subjects: str, **amounts: int) -> None:
        with self._lock:
            for subject in (NODE, *subjects):
                totals = self._records[subject][-1].totals.copy()
                totals.update(amounts)
                self._records[subject].append(Record(time.monotonic(), totals))
