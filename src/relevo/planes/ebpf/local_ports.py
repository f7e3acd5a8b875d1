"""The ports by which FULLNAT speaks to servers: apart from those that the kernel gives to this node's own connections.

Both have the same address. If a health check had the same port as a client towards a server, the programs would take the server's
answers for those to the client.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from relevo.host.network.sysctl import KernelSetting
from relevo.planes.interface import PlaneEvent

RANGE: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")
RESERVED: Final = Path("/proc/sys/net/ipv4/ip_local_reserved_ports")
FIRST, LAST = 1024, 65_535
USUAL: Final = (32_768, 60_999)
"""The kernel's range unless somebody changes it."""
ENOUGH: Final = 8192
"""So many clients can be connected to one server at a time."""
SHARE: Final = range(49_152, LAST + 1)
"""What is reserved where the kernel's range leaves less than ``ENOUGH``: the ports that belong to no service (RFC 6335 §6)."""


def choose(low: int, high: int) -> range:
    """Return the larger part of the unprivileged ports beside the kernel's own range."""
    return max(range(FIRST, low), range(high + 1, LAST + 1), key=len)


class LocalPorts:
    """The ports that FULLNAT has here."""

    def __init__(self) -> None:
        self._reserved = KernelSetting(RESERVED)

    def claim(self) -> tuple[range, PlaneEvent | None]:
        """Return the ports. If the kernel's range leaves too few, a part of it is reserved, and an event says so."""
        try:
            low, high = map(int, RANGE.read_text(encoding="ascii").split())
        except OSError:
            return choose(*USUAL), None
        free = choose(low, high)
        if len(free) >= ENOUGH:
            return free, None
        what = f"net.ipv4.ip_local_port_range is {low} {high} and leaves no ports for lb_kind FULLNAT"
        ours = f"{SHARE.start}-{SHARE[-1]}"
        try:
            reserved = self._reserved.read()  # a list such as "8080,9148-9150", in which others may have some
            if ours not in reserved.split(","):
                self._reserved.change(",".join(filter(None, (reserved, ours))))
        except OSError as error:
            text = f"{what}: connections of this node may fail. Leave it {SHARE.start} and above ({error.strerror})"
            return SHARE, PlaneEvent(text, about="FULLNAT")
        return SHARE, PlaneEvent(f"ebpf: {what}: it gets {ours}, by net.ipv4.ip_local_reserved_ports")

    def restore(self) -> None:
        """Give the reserved ports back to the kernel."""
        self._reserved.restore()
