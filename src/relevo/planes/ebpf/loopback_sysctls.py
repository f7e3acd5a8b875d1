"""Sets the sysctls of the interface ``lo`` that the eBPF programs depend on (``bpf/loopback.h``).

``forwarding``
    A program's route look-up works only for an interface that forwards. IPVS needs no forwarding for DR and TUN, so the programs
    look routes up for ``lo``, and only ``lo`` must forward.
``accept_local``, ``rp_filter``
    The programs hand packets to the kernel's stack by ``lo``. Their source is a virtual address of this node or a client's
    address, and ``lo`` must accept both.

No packet from outside comes in by ``lo``, so the node routes no more than before. Other interfaces are not changed.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from relevo.host.network.inbound_filters import LOOSE, STRICT
from relevo.host.network.sysctl import KernelSetting
from relevo.non_utf8 import text_of
from relevo.planes.interface import PlaneEvent

_SWITCHES: Final = Path("/proc/sys/net")
_ROUTES: Final = Path("/proc/thread-self/net/ipv6_route")
RTF_DEFAULT: Final = 0x10000
RTF_ADDRCONF: Final = 0x40000
"""Flags of routes that a router has advertised (linux/ipv6_route.h)."""
ACCEPT_ALWAYS: Final = "2"
"""Of ``accept_ra``: also while the interface forwards."""


def _switch(family: int, interface: str, name: str) -> Path:
    return _SWITCHES / f"ipv{family}" / "conf" / interface / name


def _read(file: Path) -> str:
    return file.read_text(encoding="ascii").strip()


class AnySource:
    """Has ``lo`` accept IPv4 packets from any source that this node has a route to. For IPv6 there are no such switches."""

    def __init__(self) -> None:
        self._accept_local = KernelSetting(_switch(4, "lo", "accept_local"))
        self._rp_filter = KernelSetting(_switch(4, "lo", "rp_filter"))

    def accept(self) -> None:
        """Turn ``accept_local`` on, and loosen a strict ``rp_filter``."""
        with contextlib.suppress(OSError):  # read-only: packets that the kernel shall send are lost, and all others are not
            self._accept_local.change("1")
            if max(_read(_switch(4, "all", "rp_filter")), self._rp_filter.read()) == STRICT:  # the kernel takes the larger one
                self._rp_filter.change(LOOSE)

    def restore(self) -> None:
        """Put the former values back."""
        self._accept_local.restore()
        self._rp_filter.restore()


def allow_look_ups(families: Iterable[int]) -> list[PlaneEvent]:
    """Enable forwarding on ``lo`` for each family (4, 6) where the system does not forward; return an event for each failure."""
    problems = {f"IPv{family}": _allow(family) for family in sorted(families)}
    return [PlaneEvent(text, about=version) for version, text in problems.items() if text]


def _allow(family: int) -> str:
    """Enable forwarding on ``lo``; return why it stays off, or an empty string."""
    switch = _switch(family, "lo", "forwarding")
    try:
        if _read(switch) != "0":
            return ""
        if family == 6 and (interface := advertised_route()):
            return (
                f"IPv6 forwarding is off and is not enabled on lo: the kernel would delete the routes that routers "
                f"advertise on {interface}; set net.ipv6.conf.{interface}.accept_ra to 2, or net.ipv6.conf.all.forwarding to 1"
            )
        switch.write_text("1", encoding="ascii")
    except OSError as error:
        return f"IPv{family} forwarding is off, and net.ipv{family}.conf.lo.forwarding cannot be set to 1: {error.strerror}"
    return ""


def advertised_route() -> str:
    """Return an interface with a route from a router advertisement and ``accept_ra`` below 2, or an empty string. The kernel
    deletes such routes when any interface begins to forward IPv6.
    """
    for route in _ROUTES.read_bytes().splitlines():  # the name of an interface may be in any encoding
        *_, flags, interface = route.split()
        is_advertised = int(flags, 16) & (RTF_DEFAULT | RTF_ADDRCONF)
        if is_advertised and _read(_switch(6, os.fsdecode(interface), "accept_ra")) != ACCEPT_ALWAYS:
            return text_of(interface)
    return ""


def restore() -> None:
    """Set forwarding on ``lo`` off again if it is off for all interfaces.

    That takes no former value, so that it also tidies up after a daemon that was killed.
    """
    for family in (4, 6):
        lo = _switch(family, "lo", "forwarding")
        with contextlib.suppress(OSError):  # no such address family, or the switches are read-only
            if _read(_switch(family, "all", "forwarding")) == "0" and _read(lo) != "0":
                lo.write_text("0", encoding="ascii")
