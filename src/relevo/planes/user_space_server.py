"""The state of a real server in the user-space data planes: scheduler inputs, counters and connections."""

from __future__ import annotations

import math
import socket

from relevo.model import ServiceKey
from relevo.model.plane_state import Handshakes
from relevo.model.service_table import ServerEntry
from relevo.schedulers.base import fold


class Server:
    """A server of a service. It is a ``Candidate`` for the schedulers."""

    __slots__ = (
        "active",
        "answered",
        "attempts",
        "bytes_in",
        "bytes_out",
        "connections",
        "ended_at",
        "ended_without_data",
        "entry",
        "failed",
        "half_open",
        "inactive",
        "needs_ack",
        "overloaded",
        "refused",
        "templates",
        "total",
        "weight",
    )

    def __init__(self, entry: ServerEntry) -> None:
        self.entry = entry
        self.weight = entry.weight  # cached, because schedulers read it for every server at every pick
        self.active = 0
        self.inactive = 0
        self.answered = 0  # inactive UDP sessions that have been answered; thresholds do not count them
        self.templates = 0
        self.overloaded = False
        self.total = 0
        self.attempts = 0  # TCP handshakes, including the following three
        self.failed = 0
        self.refused = 0
        self.half_open = 0  # updated only before the table is read
        self.ended_without_data = 0
        self.bytes_in = 0
        self.bytes_out = 0
        self.needs_ack = False  # it has sent data before its client, or otherwise waits for the last ACK of a handshake
        self.ended_at = -math.inf  # when its most recent connection ended
        self.connections: set[object] = set()  # the data plane's connections, reset when the server is removed

    @property
    def hash_key(self) -> tuple[int, int]:
        """Its address folded to 32 bits, and its port."""
        return folded(self.entry.endpoint.address), self.entry.endpoint.port

    def handshakes(self) -> Handshakes:
        """Return the results of its handshakes. All failures are confirmed, because each client has completed its own."""
        unsuccessful = self.failed + self.refused
        return Handshakes(max(0, self.attempts - unsuccessful - self.half_open), self.failed, self.refused, unsuccessful)

    def update_overload(self) -> None:
        """Set or clear the overload flag: on at the upper threshold, off below the lower one, or below ¾ (IPVS)."""
        upper, lower = self.entry.upper_threshold, self.entry.lower_threshold
        connections = self.active + self.inactive - self.answered
        if not upper:
            self.overloaded = False
        elif connections >= upper:
            self.overloaded = True
        # ip_vs_unbind_dest() tests 4 * connections < 3 * upper, which is equivalent for integers.
        elif self.overloaded and connections < (lower or upper - upper // 4):
            self.overloaded = False


def folded(address: str) -> int:
    """Return an address as schedulers hash it: in 32 bits."""
    return fold(address_number(address))


def address_number(address: str) -> int:
    """Return an address as an integer. This runs for each new UDP client, and ``ipaddress`` is much slower."""
    if ":" in address:
        return int.from_bytes(socket.inet_pton(socket.AF_INET6, address.partition("%")[0]))
    return int.from_bytes(socket.inet_pton(socket.AF_INET, address))


def client_address(number: int, key: ServiceKey) -> str:
    """Convert a client's address from an integer; the service's key gives the IP version."""
    family, size = (socket.AF_INET6, 16) if key.is_ipv6 else (socket.AF_INET, 4)
    return socket.inet_ntop(family, number.to_bytes(size))
