"""The lab's client: identifies the server that answers, keeps connections open, and measures service interruptions."""

from __future__ import annotations

import contextlib
import select
import socket
import struct
import threading
import time
from collections.abc import Iterator
from http.client import HTTPException, HTTPResponse
from itertools import pairwise

import msgspec

from relevo.lab.backends import Backend
from relevo.lab.topology import Host, service_kind
from relevo.model import Endpoint, Protocol

TIMEOUT_S = 2.0
PROBE_S = 0.005
"""Seconds between two probes, which is the resolution of the measured interruptions."""
FIRST_LONG_LIVED_CLIENT = 1000
"""Number of the first client that keeps a connection open."""
PROBE_CLIENTS = range(2000, 5000)
"""Numbers of the clients that send probes, used in rotation."""
_BIND_ADDRESS_NO_PORT = 24
"""ip(7): the port is chosen by connect(2), so that connections to several services may share one."""
_NO_LINGER = struct.pack("ii", 1, 0)
"""``struct linger`` (socket(7)): close(2) resets the connection."""
_REQUEST = b"GET / HTTP/1.1\r\nHost: lab\r\nConnection: %s\r\n\r\n"


class Client:
    """Opens connections from the client host; ``number`` selects one of its source addresses.

    With ``reset_on_close``, a connection is reset after the response, so that closing connections do not pin a persistence
    template.
    """

    def __init__(self, backend: Backend, host: Host, *, reset_on_close: bool = False) -> None:
        self._backend = backend
        self._host = host
        self._reset_on_close = reset_on_close

    def open(self, number: int = 0) -> socket.socket:
        """Return a TCP socket bound to a client address."""
        with self._backend.inside(self._host):
            sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        sock.setsockopt(socket.IPPROTO_IP, _BIND_ADDRESS_NO_PORT, 1)
        sock.bind((self._backend.client_address(number), 0))
        sock.settimeout(TIMEOUT_S)
        return sock

    def identify_server(self, service: Endpoint, number: int = 0) -> str:
        """Connect to a service and return the name of the server that answers, or an empty string on failure."""
        with self.open(number) as sock:
            if self._reset_on_close:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
            try:
                sock.connect((service.address, service.port))
                return read_server_name(sock, service)
            except OSError:
                return ""

    def open_connections(self, service: Endpoint, count: int) -> list[socket.socket]:
        """Open ``count`` connections and return those that received a response. They stay open."""
        connections = []
        for number in range(FIRST_LONG_LIVED_CLIENT, FIRST_LONG_LIVED_CLIENT + count):
            sock = self.open(number)
            with contextlib.suppress(OSError):
                sock.connect((service.address, service.port))
                if read_server_name(sock, service, close=False):
                    connections.append(sock)
            if sock not in connections:
                sock.close()
        return connections


def read_server_name(sock: socket.socket, service: Endpoint, *, close: bool = True) -> str:
    """Return the name of the server at the other end of an open connection."""
    if service_kind(service.port, Protocol.TCP) == "smtp":
        with sock.makefile("rb") as lines:
            words = lines.readline(512).decode("ascii", "replace").split()
        return words[1] if len(words) > 1 and words[0] == "220" else ""
    sock.sendall(_REQUEST % (b"close" if close else b"keep-alive"))
    with HTTPResponse(sock) as response:
        try:
            response.begin()
            return response.read().decode("ascii", "replace").strip()
        except HTTPException:
            return ""


def still_alive(sock: socket.socket, service: Endpoint) -> bool:
    try:
        if service_kind(service.port, Protocol.TCP) == "smtp":
            sock.sendall(b"NOOP\r\n")
            return bool(sock.recv(512))
        return bool(read_server_name(sock, service, close=False))
    except OSError:
        return False


class ProbeResults(msgspec.Struct):
    """Results of a prober: response times, the number of probes sent, and the number that were refused, reset or timed out."""

    interval_s: float
    started_at: float = 0.0
    ended_at: float = 0.0
    responses: list[float] = []
    sent: int = 0
    failed: int = 0

    def longest_gap_s(self) -> float:
        """Return the longest time without a response, including that after the last one: the service may never recover."""
        return max(later - earlier for earlier, later in pairwise((self.started_at, *self.responses, self.ended_at)))


_PROBE_TIMEOUT_S = 1.0
PendingProbes = dict[int, tuple[socket.socket, float]]
"""Pending connections and their start times, by file descriptor."""


class Prober:
    """Opens a connection every ``interval_s``, each from a different client address, and records when the service responds.

    Probes run concurrently, so a probe that is lost during an outage does not delay the first response after it.
    A prober that runs indefinitely must not record the response times (``records=False``).
    """

    def __init__(self, client: Client, service: Endpoint, interval_s: float, *, records: bool = True) -> None:
        self._records = records
        self._client = client
        self._service = service
        self._http = service_kind(service.port, Protocol.TCP) == "http"
        self.probes = ProbeResults(interval_s)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="prober", daemon=True)

    @contextlib.contextmanager
    def running(self) -> Iterator[ProbeResults]:
        self.probes.started_at = time.monotonic()
        self._thread.start()
        try:
            yield self.probes
        finally:
            self.probes.ended_at = time.monotonic()
            self._stop.set()
            self._thread.join()

    def _run(self) -> None:
        """Run the probe loop. Only this thread enters the client's network namespace, as setns(2) applies per thread."""
        poll = select.epoll()
        waiting: PendingProbes = {}
        due = time.monotonic()
        while not self._stop.is_set():
            now = time.monotonic()
            if now >= due:
                due = max(due + self.probes.interval_s, now)  # avoid a burst of probes after this process was stalled
                sock = self._client.open(PROBE_CLIENTS[self.probes.sent % len(PROBE_CLIENTS)])
                sock.setblocking(False)
                self.probes.sent += 1
                sock.connect_ex((self._service.address, self._service.port))
                waiting[sock.fileno()] = (sock, now)
                poll.register(sock.fileno(), select.EPOLLOUT if self._http else select.EPOLLIN)  # in SMTP the server sends first
            for descriptor, mask in poll.poll(max(0.0, due - time.monotonic())):
                self._on_event(poll, waiting, descriptor, mask)
            for descriptor in [number for number, (_, started) in waiting.items() if started + _PROBE_TIMEOUT_S < now]:
                self._end(poll, waiting, descriptor, failed=True)
        for descriptor in list(waiting):  # still pending: neither answered nor failed
            self._end(poll, waiting, descriptor, failed=False)
        poll.close()

    def _on_event(self, poll: select.epoll, waiting: PendingProbes, descriptor: int, mask: int) -> None:
        sock, _ = waiting[descriptor]
        try:
            if mask & select.EPOLLOUT and not mask & (select.EPOLLERR | select.EPOLLHUP):
                sock.send(_REQUEST % b"close")
                poll.modify(descriptor, select.EPOLLIN)
                return
            answered = bool(sock.recv(4096))
        except OSError:
            answered = False
        if answered and self._records:
            self.probes.responses.append(time.monotonic())
        self._end(poll, waiting, descriptor, failed=not answered)

    def _end(self, poll: select.epoll, waiting: PendingProbes, descriptor: int, *, failed: bool) -> None:
        sock, _ = waiting.pop(descriptor)
        poll.unregister(descriptor)
        sock.close()
        self.probes.failed += failed
