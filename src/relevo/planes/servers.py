"""A real server as user space schedules it: what schedulers read, what is counted, and its connections."""

from __future__ import annotations

import math
import socket
from functools import lru_cache

from relevo.model.table import ServerEntry
from relevo.schedulers.base import fold


class Server:
    """A server of a service. It is a ``Candidate`` for the schedulers."""

    __slots__ = (
        "active",
        "bytes_in",
        "bytes_out",
        "connections",
        "ended_at",
        "entry",
        "inactive",
        "overloaded",
        "settled",
        "templates",
        "total",
        "weight",
    )

    def __init__(self, entry: ServerEntry) -> None:
        self.entry = entry
        self.weight = entry.weight  # schedulers read it for every server at every pick: one attribute less to follow
        self.active = 0
        self.inactive = 0
        self.settled = 0  # inactive UDP sessions that have been answered; thresholds do not count them
        self.templates = 0
        self.overloaded = False
        self.total = 0
        self.bytes_in = 0
        self.bytes_out = 0
        self.ended_at = -math.inf  # when the last of its connections has ended
        self.connections: set[object] = set()  # of the plane, to reset when the server is removed

    @property
    def place(self) -> tuple[int, int]:
        """Its address folded to 32 bits, and its port."""
        return folded(self.entry.endpoint.address), self.entry.endpoint.port

    def update_overload(self) -> None:
        """Set or clear the overload flag: on at the upper threshold, off below the lower one, or below ¾ (IPVS)."""
        upper, lower = self.entry.upper_threshold, self.entry.lower_threshold
        connections = self.active + self.inactive - self.settled
        if not upper:
            self.overloaded = False
        elif connections >= upper:
            self.overloaded = True
        # ip_vs_unbind_dest() asks for 4 * connections < 3 * upper, which is the same in whole numbers.
        elif self.overloaded and connections < (lower or upper - upper // 4):
            self.overloaded = False


@lru_cache(maxsize=16_384)
def folded(address: str) -> int:
    """Return an address as schedulers hash it: in 32 bits."""
    return fold(address_number(address)[0])


def address_number(address: str) -> tuple[int, int]:
    """Return an address as an integer, and its width in bits: 32 or 128."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    packed = socket.inet_pton(family, address.partition("%")[0])  # for each new client, and ``ipaddress`` takes far longer
    return int.from_bytes(packed, "big"), 8 * len(packed)
