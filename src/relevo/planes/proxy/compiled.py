"""Relays whose bytes ``relay.c`` moves, in this process and thread. Where its object cannot be loaded, Python moves them.

The two sides write records into shared buffers, so that one call serves many connections: ``orders`` say whom to connect,
``_clients`` whom the library has accepted, ``_reports`` what has become of relays.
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

# As in relay.c: structs, and how many of each the buffers hold. Whoever changes one side must change the other.
_REPORT: Final = struct.Struct("@iIQQd")  # the client's descriptor, what has happened, bytes up and down, when it was last used
_REPORTS: Final = 1024
_CLIENT: Final = struct.Struct("@iHH16s")  # descriptor, family, port, address
_CLIENTS: Final = 64
_ORDER: Final = struct.Struct("@iHH28s108s")  # the client's descriptor, two lengths, the server's address, the preface
_ORDERS: Final = 512
# Above the events of epoll_wait(2), which come in the same field.
_OPEN, _CONNECTED, _HALF_CLOSED, _FAILED, _ENDED = (1 << bit for bit in range(16, 21))
_ERROR_SHIFT: Final = 24  # with _FAILED, the error number is above them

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
"""What each function returns and takes."""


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
        address = _packed(endpoint.address, endpoint.port)
        _ORDER.pack_into(mover.orders, mover.ordered * _ORDER.size, self.client, len(address), len(preface), address, preface)
        mover.ordered += 1
        if mover.ordered == _ORDERS:
            mover.flush()

    def disconnect(self) -> None:
        """Give up an attempt to connect."""
        self.mover.library.relevo_disconnect(self.mover.loop, self.client)

    def turn_away(self) -> None:
        """Reset a client that has no server."""
        self.closed = True
        self.mover.relays.pop(self.client, None)
        self.mover.library.relevo_reset(self.mover.loop, self.client)

    def abort(self) -> None:
        """Reset both sides."""
        if not self.closed:
            self.mover.take(self.mover.library.relevo_reset(self.mover.loop, self.client))

    def descriptors(self) -> tuple[int, int]:
        """Return the sockets of the client and of the server."""
        return self.client, self.mover.library.relevo_server(self.mover.loop, self.client)


class CompiledMover:
    """The relays of one epoll set."""

    def __init__(self, owner: Owner, library: ctypes.CDLL, epoll: int) -> None:
        self.owner = owner
        self.library = library
        self.relays: dict[int, CompiledRelay] = {}  # by the client's descriptor
        self._wait = library.relevo_wait
        # The library keeps pointers to these three buffers, so they must live as long as ``loop``.
        reports = ctypes.create_string_buffer(_REPORTS * _REPORT.size)
        clients = ctypes.create_string_buffer(_CLIENTS * _CLIENT.size)
        self._reports, self._clients = memoryview(reports).cast("B"), memoryview(clients).cast("B")
        self.orders = ctypes.create_string_buffer(_ORDERS * _ORDER.size)
        self.ordered = 0  # orders that wait for ``flush``
        self.loop = library.relevo_open(epoll, reports, clients, self.orders)
        if not self.loop:
            raise MemoryError

    def accept(self, listener: socket.socket, limit: int) -> list[CompiledRelay]:
        """Accept up to ``limit`` clients."""
        count = self.library.relevo_accept(self.loop, listener.fileno(), limit)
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
            self.take(self.library.relevo_connect(self.loop, ordered))

    def wait(self, limit_s: float) -> list[tuple[int, int]]:
        """Move bytes until there is something to do here; return events of other descriptors."""
        owner = self.owner
        count = self._wait(self.loop, owner.clock(), limit_s)
        owner.now = owner.clock()
        return self.take(count)

    def take(self, count: int) -> list[tuple[int, int]]:
        """Act on the first ``count`` reports; return the events among them."""
        events = []
        owner, now, relays = self.owner, self.owner.now, self.relays
        for client, what, up, down, seen in _REPORT.iter_unpack(self._reports[: count * _REPORT.size]):
            if what < _OPEN:  # no report of a relay, but an event of a descriptor that Python watches
                events.append((client, what))
                continue
            relay = relays[client]
            if up or down:
                server = relay.assignment.server
                server.bytes_in += up
                server.bytes_out += down
            if what & _ENDED:
                del relays[client]
                relay.closed = True
                owner.forget(relay)
            elif what & _FAILED:
                owner.connect_failed(relay, what >> _ERROR_SHIFT)
            else:
                relay.seen = seen if seen < now else now  # the library has a clock of its own; min() takes ten times as long
                relay.connected = relay.connected or bool(what & _CONNECTED)  # a report has what is new
                if what & _HALF_CLOSED:
                    owner.half_closed(relay)
        return events

    def count(self) -> None:
        """Bring ``seen`` of all relays, and the bytes that their servers have counted, up to date."""
        following = ctypes.c_int(0)  # a buffer of reports at a time: where to go on, and -1 after the last relay
        while following.value >= 0:
            self.take(self.library.relevo_review(self.loop, ctypes.byref(following)))

    def close(self) -> None:
        """Free the memory of the library, whose relays have ended."""
        self.library.relevo_close(self.loop)


@lru_cache(maxsize=4096)
def _packed(address: str, port: int) -> bytes:
    """Return an address as the kernel takes it (ip(7), ipv6(7))."""
    # The family is in the host's byte order, the rest in the network's. Flow label, scope and padding are zeros.
    if ":" in address:
        return struct.pack("=H", socket.AF_INET6) + struct.pack("!H4x16s4x", port, socket.inet_pton(socket.AF_INET6, address))
    return struct.pack("=H", socket.AF_INET) + struct.pack("!H4s8x", port, socket.inet_aton(address))
