"""The Python side of ``relay.c``, which moves the bytes of the proxy's TCP connections in this process and thread.

``CompiledMover`` and ``CompiledRelay`` implement the interfaces of ``mover.py``; ``relay.py`` does the same in Python alone.
So that one call of the library serves many connections, the two sides exchange records in three shared buffers:

    clients   C ─▶ Python   the connections that ``relevo_accept`` has accepted
    orders    Python ─▶ C   the server that ``relevo_connect`` shall connect each client to
    reports   C ─▶ Python   what has happened to relays: connected, failed, half closed, ended, bytes moved

A function that fills a buffer returns the number of records. Both sides name a relay by its client's descriptor.
"""

from __future__ import annotations

import ctypes
import os
import platform
import socket
import struct
from functools import lru_cache
from typing import Final

from relevo.model import Endpoint
from relevo.planes.proxy.mover import Owner
from relevo.planes.proxy.objects import MACHINES, object_file
from relevo.planes.servers import Server
from relevo.planes.table import Assignment

# The records, and how many of each the buffers hold. These and the flags must agree with relay.c.
_CLIENT: Final = struct.Struct("@iHH16s")  # descriptor, family, port, address
_MAX_CLIENTS: Final = 64
_ORDER: Final = struct.Struct("@iHH28s108s")  # descriptor, length of the address and of the preface, server's address, preface
_MAX_ORDERS: Final = 512
_REPORT: Final = struct.Struct("@iIQQd")  # descriptor, flags, bytes up, bytes down, time of the last data
_MAX_REPORTS: Final = 1024

# The flags of a report. A value below ``_OPEN`` is an event mask of epoll, for a descriptor that Python watches.
_OPEN: Final = 1 << 16
_CONNECTED: Final = 1 << 17
_HALF_CLOSED: Final = 1 << 18
_FAILED: Final = 1 << 19
_ENDED: Final = 1 << 20
_ERROR_SHIFT: Final = 24  # with ``_FAILED``, the errno begins at this bit

_POINTER, _INT, _DOUBLE = ctypes.c_void_p, ctypes.c_int, ctypes.c_double
_FUNCTIONS: Final = {
    "relevo_open": (_POINTER, _INT, _POINTER, _POINTER, _POINTER),
    "relevo_wait": (_INT, _POINTER, _DOUBLE, _DOUBLE),
    "relevo_review": (_INT, _POINTER, _POINTER),
    "relevo_accept": (_INT, _POINTER, _INT, _INT),
    "relevo_connect": (_INT, _POINTER, _INT),
    "relevo_server": (_INT, _POINTER, _INT),
    "relevo_disconnect": (None, _POINTER, _INT),
    "relevo_reset": (_INT, _POINTER, _INT),
    "relevo_close": (None, _POINTER),
}
"""The type of each function's result, then those of its arguments."""


def load() -> ctypes.CDLL:
    """Return the compiled relay, with its functions declared; ``OSError`` says why this process cannot have it."""
    machine = platform.machine()
    path = object_file(machine)
    if machine not in MACHINES:
        raise OSError(f"there is none for {machine}")
    if not path.exists():
        raise OSError("it was not built: make bpf")
    library = ctypes.CDLL(str(path))
    for name, (result, *arguments) in _FUNCTIONS.items():
        function = getattr(library, name, None)
        if function is None:
            raise OSError(f"it has no {name}: make bpf")
        function.restype, function.argtypes = result, arguments
    return library


class CompiledRelay:
    """A client, and its connection to a server."""

    __slots__ = ("assignment", "client", "client_address", "closed", "connect_by", "connected", "mover", "seen", "tried")

    assignment: Assignment

    def __init__(self, mover: CompiledMover, client: int, address: tuple[str, int]) -> None:
        self.mover = mover
        self.client = client
        self.client_address = address
        self.tried: tuple[Server, ...] = ()
        self.connected = False
        self.connect_by = 0.0
        self.closed = False
        self.seen = mover.owner.now

    def connect(self, endpoint: Endpoint, preface: bytes) -> None:
        """Have the next ``flush`` begin to connect to a server."""
        mover = self.mover
        mover.relays[self.client] = self
        address = _sockaddr(endpoint.address, endpoint.port)
        _ORDER.pack_into(mover.orders, mover.ordered * _ORDER.size, self.client, len(address), len(preface), address, preface)
        mover.ordered += 1
        if mover.ordered == _MAX_ORDERS:
            mover.flush()

    def disconnect(self) -> None:
        self.mover.library.relevo_disconnect(self.mover.handle, self.client)

    def turn_away(self) -> None:
        self.closed = True
        self.mover.relays.pop(self.client, None)
        self.mover.library.relevo_reset(self.mover.handle, self.client)

    def abort(self) -> None:
        if not self.closed:
            self.mover.read_reports(self.mover.library.relevo_reset(self.mover.handle, self.client))

    def descriptors(self) -> tuple[int, int]:
        return self.client, self.mover.library.relevo_server(self.mover.handle, self.client)


class CompiledMover:
    """The relays of one epoll set."""

    def __init__(self, owner: Owner, library: ctypes.CDLL, epoll: int) -> None:
        self.owner = owner
        self.library = library
        self.relays: dict[int, CompiledRelay] = {}  # by the client's descriptor
        self._wait = library.relevo_wait
        # The library keeps pointers to these three buffers, so they must live as long as ``handle``.
        reports = ctypes.create_string_buffer(_MAX_REPORTS * _REPORT.size)
        clients = ctypes.create_string_buffer(_MAX_CLIENTS * _CLIENT.size)
        self._reports, self._clients = memoryview(reports).cast("B"), memoryview(clients).cast("B")
        self.orders = ctypes.create_string_buffer(_MAX_ORDERS * _ORDER.size)
        self.ordered = 0  # orders that wait for ``flush``
        self.handle = library.relevo_open(epoll, reports, clients, self.orders)
        if not self.handle:
            raise MemoryError

    def accept(self, listener: socket.socket, limit: int) -> list[CompiledRelay]:
        count = self.library.relevo_accept(self.handle, listener.fileno(), limit)
        if count < 0:
            raise OSError(-count, os.strerror(-count))
        return [
            CompiledRelay(self, client, (socket.inet_ntop(family, address if family == socket.AF_INET6 else address[:4]), port))
            for client, family, port, address in _CLIENT.iter_unpack(self._clients[: count * _CLIENT.size])
        ]

    def flush(self) -> None:
        """Begin to connect the relays that asked for it."""
        if self.ordered:
            ordered, self.ordered = self.ordered, 0
            self.read_reports(self.library.relevo_connect(self.handle, ordered))

    def wait(self, limit_s: float) -> list[tuple[int, int]]:
        """Let the library move bytes until it has something to report; return the events of Python's descriptors."""
        owner = self.owner
        count = self._wait(self.handle, owner.clock(), limit_s)
        owner.now = owner.clock()
        return self.read_reports(count)

    def read_reports(self, count: int) -> list[tuple[int, int]]:
        """Act on the first ``count`` reports; return the events of epoll among them, as descriptor and mask."""
        events = []
        owner, now, relays = self.owner, self.owner.now, self.relays
        for client, flags, up, down, seen in _REPORT.iter_unpack(self._reports[: count * _REPORT.size]):
            if flags < _OPEN:
                events.append((client, flags))
                continue
            relay = relays[client]
            if up or down:
                server = relay.assignment.server
                server.bytes_in += up
                server.bytes_out += down
            if flags & _ENDED:
                del relays[client]
                relay.closed = True
                owner.forget(relay)
            elif flags & _FAILED:
                owner.connect_failed(relay, flags >> _ERROR_SHIFT)
            else:
                relay.seen = seen if seen < now else now  # the library has a clock of its own; min() takes ten times as long
                relay.connected = relay.connected or bool(flags & _CONNECTED)  # only one report has this flag
                if flags & _HALF_CLOSED:
                    owner.half_closed(relay)
        return events

    def count(self) -> None:
        """Bring ``seen`` of all relays, and the bytes that their servers have counted, up to date."""
        cursor = ctypes.c_int(0)  # each call fills the buffer and moves this on; -1 after the last relay
        while cursor.value >= 0:
            self.read_reports(self.library.relevo_review(self.handle, ctypes.byref(cursor)))

    def close(self) -> None:
        """Free the memory of the library, whose relays have ended."""
        self.library.relevo_close(self.handle)


@lru_cache(maxsize=4096)
def _sockaddr(address: str, port: int) -> bytes:
    """Return a ``struct sockaddr_in`` or ``sockaddr_in6``."""
    # The family is in the host's byte order, the rest in the network's. Flow label, scope and padding are zeros.
    if ":" in address:
        return struct.pack("=H", socket.AF_INET6) + struct.pack("!H4x16s4x", port, socket.inet_pton(socket.AF_INET6, address))
    return struct.pack("=H", socket.AF_INET) + struct.pack("!H4s8x", port, socket.inet_aton(address))
