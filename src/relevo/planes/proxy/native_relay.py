"""The Python side of ``relay.c``, which copies the data of the proxy's TCP connections in this process and thread.

``NativeBackend`` and ``NativeRelay`` implement the interfaces of ``relay_interface.py``; ``python_relay.py`` does so in Python.
So that one call of the library serves many connections, the two sides exchange three kinds of records:

    clients   C ─▶ Python   the connections that ``relevo_accept`` has accepted
    requests  Python ─▶ C   the server to which ``relevo_connect`` connects each client
    reports   C ─▶ Python   the state of relays that have changed or that were queried, and the bytes moved

A function that fills a buffer returns the number of records. Both sides identify a relay by its client's descriptor.
"""

from __future__ import annotations

import ctypes
import os
import platform
import socket
import struct
from typing import Final

from relevo.host.files import release_archive
from relevo.model import Endpoint
from relevo.planes.proxy.connection_log import Outcome
from relevo.planes.proxy.object_paths import ARCHITECTURES, object_file
from relevo.planes.proxy.relay_interface import Owner
from relevo.planes.user_space_server import Server
from relevo.planes.user_space_table import Assignment

# The records, and how many of each the buffers hold. These and the states must agree with relay.c.
_CLIENT: Final = struct.Struct("@iIQQ")  # descriptor, port, the two halves of the address
_MAX_CLIENTS: Final = 64
_CONNECT_REQUEST: Final = struct.Struct("@i28s??110p")  # descriptor, server address, delays ACKs, eager, preface with length
_REPORT: Final = struct.Struct("@iB?HQQd24x")  # descriptor, state, needs ACK, detail, bytes up, bytes down, last data's time
_OUTCOME: Final = struct.Struct("@iB27xQQQ")  # the same record for the log: descriptor, state, end reason, total bytes
_MAX_REPORTS: Final = 1024

_EVENT, _CONNECTING, _CONNECTED, _HALF_CLOSED, _LINGERING, _FAILED, _ENDED = range(7)  # the states of a report

_POINTER, _INT, _DOUBLE = ctypes.c_void_p, ctypes.c_int, ctypes.c_double
_FUNCTIONS: Final = {
    "relevo_open": (_POINTER, _INT, _POINTER, _POINTER),
    "relevo_wait": (_INT, _POINTER, _DOUBLE, _DOUBLE),
    "relevo_review": (_INT, _POINTER, _POINTER),
    "relevo_accept": (_INT, _POINTER, _INT, _INT),
    "relevo_connect": (_INT, _POINTER, _POINTER, _INT),
    "relevo_server": (_INT, _POINTER, _INT),
    "relevo_delivered": (_INT, _POINTER, _INT),
    "relevo_disconnect": (None, _POINTER, _INT),
    "relevo_reset": (_INT, _POINTER, _INT),
    "relevo_close": (None, _POINTER),
}
"""The type of each function's result, then those of its arguments."""


def load() -> ctypes.CDLL:
    """Load the native relay and declare its functions. Raises ``OSError`` if it is unavailable."""
    machine = platform.machine()
    if machine not in ARCHITECTURES:
        raise OSError(f"architecture {machine} is not supported")
    try:
        library = ctypes.CDLL(release_archive.library_path(object_file(machine)))
    except FileNotFoundError:
        raise OSError("the library has not been built: run make bpf") from None
    for name, (result, *arguments) in _FUNCTIONS.items():
        function = getattr(library, name, None)
        if function is None:
            raise OSError(f"symbol {name} is missing from the library: run make bpf")
        function.restype, function.argtypes = result, arguments
    return library


class NativeRelay:
    __slots__ = (
        "address", "assignment", "backend", "client", "closed", "connect_by", "connected", "outcome", "port", "seen", "started",
        "tried",
    )  # fmt: skip

    assignment: Assignment
    connect_by: float
    outcome: Outcome

    def __init__(self, backend: NativeBackend, client: int, address: int, port: int, now: float) -> None:
        self.backend = backend
        self.client = client
        self.address = address
        self.port = port
        self.seen = self.started = now
        self.tried: tuple[Server, ...] = ()
        self.connected = self.closed = False

    def connect(self, server: Server, preface: bytes) -> None:
        """Queue a connection to a server; the next ``flush`` starts it."""
        if not server.sockaddr:
            server.sockaddr = _sockaddr(server.entry.endpoint)
        delays_acks = server.bytes_out > 0 and not server.needs_ack  # so far the server has only sent responses
        eager = self.assignment.service.scheduler.counts_connections
        self.backend.relays[self.client] = self
        self.backend.connect_requests.append(_CONNECT_REQUEST.pack(self.client, server.sockaddr, delays_acks, eager, preface))

    def disconnect(self) -> None:
        self.backend.library.relevo_disconnect(self.backend.handle, self.client)

    def reject(self) -> None:
        self.closed = True
        self.backend.relays.pop(self.client, None)
        self.backend.library.relevo_reset(self.backend.handle, self.client)

    def abort(self) -> None:
        if not self.closed:
            self.backend.read_reports(self.backend.library.relevo_reset(self.backend.handle, self.client))

    def delivered(self) -> bool:
        return bool(self.backend.library.relevo_delivered(self.backend.handle, self.client))

    def descriptors(self) -> tuple[int, int]:
        return self.client, self.backend.library.relevo_server(self.backend.handle, self.client)


class NativeBackend:
    """The relays of one epoll set."""

    def __init__(self, owner: Owner, library: ctypes.CDLL, epoll: int) -> None:
        self.owner = owner
        self.library = library
        self.relays: dict[int, NativeRelay] = {}  # by the client's descriptor
        self._wait = library.relevo_wait
        # The library keeps pointers to these two buffers, so they must live as long as ``handle``.
        reports = ctypes.create_string_buffer(_MAX_REPORTS * _REPORT.size)
        clients = ctypes.create_string_buffer(_MAX_CLIENTS * _CLIENT.size)
        self._reports, self._clients = memoryview(reports).cast("B"), memoryview(clients).cast("B")
        self.connect_requests: list[bytes] = []  # queued until ``flush``
        self.handle = _POINTER(library.relevo_open(epoll, reports, clients))
        if not self.handle:
            raise MemoryError

    def accept(self, listener: socket.socket, limit: int) -> list[NativeRelay]:
        count = self.library.relevo_accept(self.handle, listener.fileno(), limit)
        if count < 0:
            raise OSError(-count, os.strerror(-count))
        now = self.owner.now
        clients = _CLIENT.iter_unpack(self._clients[: count * _CLIENT.size])
        return [NativeRelay(self, client, high << 64 | low if high else low, port, now) for client, port, high, low in clients]

    def flush(self) -> None:
        while self.connect_requests:
            batch = self.connect_requests[:_MAX_REPORTS]  # each may have a report
            self.connect_requests = self.connect_requests[_MAX_REPORTS:]
            self.read_reports(self.library.relevo_connect(self.handle, b"".join(batch), len(batch)))

    def wait(self, timeout_s: float) -> list[tuple[int, int]]:
        """Let the library copy data until it has something to report; return the events of Python's descriptors."""
        owner = self.owner
        count = self._wait(self.handle, owner.clock(), timeout_s)
        owner.now = owner.clock()
        return self.read_reports(count)

    def read_reports(self, count: int) -> list[tuple[int, int]]:
        """Process the first ``count`` reports; return the epoll events among them, as descriptor and mask."""
        events = []
        owner, now, relays = self.owner, self.owner.now, self.relays
        if owner.log.enabled:
            for client, state, reason, up, down in _OUTCOME.iter_unpack(self._reports[: count * _REPORT.size]):
                if state == _ENDED:
                    relays[client].outcome = reason, up, down
        for client, state, needs_ack, detail, up, down, seen in _REPORT.iter_unpack(self._reports[: count * _REPORT.size]):
            if state == _EVENT:
                events.append((client, detail))
                continue
            relay = relays[client]
            if up or down:
                server = relay.assignment.server
                server.bytes_in += up
                server.bytes_out += down
            if needs_ack:
                relay.assignment.server.needs_ack = True
            if state == _ENDED:
                relay.assignment.server.ended_without_data += detail
                del relays[client]
                relay.closed = True
                owner.relay_closed(relay)
            elif state == _FAILED:
                owner.connect_failed(relay, detail)
            else:
                relay.seen = seen if seen < now else now  # the library has its own clock; min() is ten times slower
                relay.connected = state != _CONNECTING
                if state == _HALF_CLOSED:
                    owner.half_closed(relay)
                elif state == _LINGERING:
                    owner.lingering(relay)
        return events

    def update_counters(self) -> None:
        """Collect a report for every relay that was active since its last report."""
        cursor = ctypes.c_int(0)  # each call fills the buffer and advances this; -1 after the last relay
        while cursor.value >= 0:
            self.read_reports(self.library.relevo_review(self.handle, ctypes.byref(cursor)))

    def close(self) -> None:
        """Free the library's memory. All relays must have ended."""
        self.library.relevo_close(self.handle)


def _sockaddr(endpoint: Endpoint) -> bytes:
    """Return a ``struct sockaddr_in`` or ``sockaddr_in6``."""
    # The family is in the host's byte order, the rest in the network's. Flow label, scope and padding are zeros.
    address, port = endpoint.address, endpoint.port
    if ":" in address:
        return struct.pack("=H", socket.AF_INET6) + struct.pack("!H4x16s4x", port, socket.inet_pton(socket.AF_INET6, address))
    return struct.pack("=H", socket.AF_INET) + struct.pack("!H4s8x", port, socket.inet_aton(address))
