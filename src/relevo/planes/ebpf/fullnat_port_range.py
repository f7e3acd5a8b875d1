"""Chooses FULLNAT's source ports so that they do not overlap the kernel's ephemeral ports.

Both use the same source address. If a health check and a FULLNAT connection used the same port towards one server, the programs
would forward the replies to the health check to the client.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from relevo.host.network.sysctl import Sysctl
from relevo.planes.interface import PlaneEvent

RANGE: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")
RESERVED: Final = Path("/proc/sys/net/ipv4/ip_local_reserved_ports")
FIRST, LAST = 1024, 65_535
DEFAULT_RANGE: Final = (32_768, 60_999)
MIN_PORTS: Final = 8192
"""Minimum number of ports, which is the number of clients that can be connected to one server at a time."""
DYNAMIC_PORTS: Final = range(49_152, LAST + 1)
"""The dynamic ports (RFC 6335 §6). They are reserved if the kernel's range leaves fewer than ``MIN_PORTS`` ports."""


def choose(low: int, high: int) -> range:
    """Return the larger range of unprivileged ports outside the kernel's ephemeral range."""
    return max(range(FIRST, low), range(high + 1, LAST + 1), key=len)


class LocalPorts:
    def __init__(self) -> None:
        self._reserved = Sysctl(RESERVED)

    def claim(self) -> tuple[range, PlaneEvent | None]:
        """Return the ports. If the kernel's range leaves too few, reserve a part of it and also return an event."""
        try:
            low, high = map(int, RANGE.read_text(encoding="ascii").split())
        except OSError:
            return choose(*DEFAULT_RANGE), None
        free = choose(low, high)
        if len(free) >= MIN_PORTS:
            return free, None
        shortage = f"net.ipv4.ip_local_port_range is {low} {high}, which leaves too few source ports for lb_kind FULLNAT"
        reservation = f"{DYNAMIC_PORTS.start}-{DYNAMIC_PORTS[-1]}"
        try:
            reserved = self._reserved.read()  # a list such as "8080,9148-9150", which may have other entries
            if reservation not in reserved.split(","):
                self._reserved.change(",".join(filter(None, (reserved, reservation))))
        except OSError as error:
            text = (
                f"{shortage}; cannot reserve any ({error.strerror}), so this node's own connections may fail: end the range "
                f"below {DYNAMIC_PORTS.start}"
            )
            return DYNAMIC_PORTS, PlaneEvent(text, subject="FULLNAT")
        return DYNAMIC_PORTS, PlaneEvent(f"ebpf: {shortage}; reserved {reservation} in net.ipv4.ip_local_reserved_ports")

    def restore(self) -> None:
        self._reserved.restore()
