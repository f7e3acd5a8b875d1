"""Sets the sysctls of the interface ``lo`` that the eBPF programs depend on (``bpf/loopback.h``).

``forwarding``
    A program's route lookup works only for an interface with forwarding enabled. IPVS needs no forwarding for DR and TUN, so
    the programs look up routes for ``lo``, and only ``lo`` needs forwarding.
``accept_local``, ``rp_filter``
    The programs inject packets into the kernel's stack through ``lo``. Their source is one of this node's VIPs or a client
    address, and ``lo`` must accept both.
``route_localnet``
    A real server in 127.0.0.0/8 receives its packets in the same way.

External packets never arrive on ``lo``, so the node routes no additional traffic. Other interfaces are not changed.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from relevo.firewall.inbound_filters import LOOSE, STRICT
from relevo.host.network.sysctl import Sysctl, read_value
from relevo.non_utf8 import decode_lossless
from relevo.planes.interface import PlaneEvent

_SYSCTL_ROOT: Final = Path("/proc/sys/net")
_ROUTES: Final = Path("/proc/thread-self/net/ipv6_route")
RTF_DEFAULT: Final = 0x10000
RTF_ADDRCONF: Final = 0x40000
"""Flags of routes learned from router advertisements (linux/ipv6_route.h)."""
ACCEPT_ALWAYS: Final = "2"
"""The value of ``accept_ra`` that accepts router advertisements even while forwarding is enabled."""


def _sysctl_path(family: int, interface: str, name: str) -> Path:
    return _SYSCTL_ROOT / f"ipv{family}" / "conf" / interface / name


class SourceValidation:
    """Makes ``lo`` accept IPv4 packets from any source that this node has a route to. IPv6 has no such sysctls."""

    def __init__(self) -> None:
        self._accept_local = Sysctl(_sysctl_path(4, "lo", "accept_local"))
        self._rp_filter = Sysctl(_sysctl_path(4, "lo", "rp_filter"))
        self._route_localnet = Sysctl(_sysctl_path(4, "lo", "route_localnet"))

    def relax(self) -> None:
        """Turn ``accept_local`` on, and loosen a strict ``rp_filter``."""
        with contextlib.suppress(OSError):  # if the sysctls are read-only, only packets sent through the stack are lost
            self._accept_local.change("1")
            all_interfaces = read_value(_sysctl_path(4, "all", "rp_filter"))
            if max(all_interfaces, self._rp_filter.read()) == STRICT:  # the kernel uses the larger value
                self._rp_filter.change(LOOSE)

    def accept_loopback_destinations(self) -> list[PlaneEvent]:
        """Turn ``route_localnet`` on; return an event on failure."""
        try:
            self._route_localnet.change("1")
        except OSError as error:
            text = f"cannot set net.ipv4.conf.lo.route_localnet to 1, which real servers in 127.0.0.0/8 need: {error.strerror}"
            return [PlaneEvent(text, subject="route_localnet")]
        return []

    def restore(self) -> None:
        self._route_localnet.restore()
        self._accept_local.restore()
        self._rp_filter.restore()


class RouteLookups:
    """Enables forwarding on ``lo``."""

    def __init__(self) -> None:
        self._forwarding = {family: Sysctl(_sysctl_path(family, "lo", "forwarding")) for family in (4, 6)}

    def enable(self, families: Iterable[int]) -> list[PlaneEvent]:
        """Enable it for each family (4, 6) for which it is off; return an event for each failure."""
        problems = {f"IPv{family}": _enable_forwarding(self._forwarding[family], family) for family in sorted(families)}
        return [PlaneEvent(text, subject=version) for version, text in problems.items() if text]

    def restore(self) -> None:
        for sysctl in self._forwarding.values():
            sysctl.restore()


def _enable_forwarding(sysctl: Sysctl, family: int) -> str:
    """Enable forwarding on ``lo``; return why it stays off, or an empty string."""
    try:
        if sysctl.read() != "0":
            return ""
        if family == 6 and (interface := interface_with_ra_route()):
            return (
                "IPv6 forwarding is off, and enabling it on lo would delete the routes learned from router advertisements "
                f"on {interface}: set net.ipv6.conf.{interface}.accept_ra to 2, or net.ipv6.conf.all.forwarding to 1"
            )
        sysctl.change("1")
    except OSError as error:
        return f"IPv{family} forwarding is off, and net.ipv{family}.conf.lo.forwarding cannot be set to 1: {error.strerror}"
    return ""


def interface_with_ra_route() -> str:
    """Return an interface whose RA routes the kernel would delete if any interface forwarded IPv6, or an empty string."""
    for route in _ROUTES.read_bytes().splitlines():  # the name of an interface may be in any encoding
        *_, flags, interface = route.split()
        is_advertised = int(flags, 16) & (RTF_DEFAULT | RTF_ADDRCONF)
        if is_advertised and read_value(_sysctl_path(6, os.fsdecode(interface), "accept_ra")) != ACCEPT_ALWAYS:
            return decode_lossless(interface)
    return ""
