"""Looks up the hosts on a link in the kernel's routes and neighbour table. On errors the results are empty."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Collection
from functools import cached_property
from typing import Final

from relevo.host.network.netlink import ROUTE, NetlinkSocket, request_once
from relevo.wire.netlink import Malformed, rtnetlink_neighbours, rtnetlink_routes

MAX_LISTED: Final = 16
"""Maximum number of neighbours that ``probe_candidates`` returns. Only a few are probed, but some may be peer nodes."""


def mac_addresses(addresses: Collection[str]) -> dict[str, bytes]:
    """Return the MAC addresses that the kernel has for these neighbours, on any link."""
    found: dict[str, bytes] = {}
    for ipv6 in {":" in address for address in addresses}:
        family = socket.AF_INET6 if ipv6 else socket.AF_INET
        with contextlib.suppress(OSError, Malformed):
            entries = rtnetlink_neighbours.mac_addresses(request_once(ROUTE, rtnetlink_neighbours.list_entries, 0, ipv6=ipv6))
            found |= {socket.inet_ntop(family, packed): mac for packed, mac in entries.items()}
    return {address: found[address] for address in addresses if address in found}


class NeighbourTable:
    """The kernel's neighbour table."""

    def probe_candidates(self, link: int, *, ipv6: bool) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the default gateways on a link, and some of the link's entries in the neighbour table."""
        gateways, hosts = [], []
        with contextlib.suppress(OSError, Malformed):  # there may be no default route
            gateways = rtnetlink_routes.gateways(self._netlink.request(rtnetlink_routes.get_default_route, ipv6=ipv6), link)
        with contextlib.suppress(OSError, Malformed):
            entries = self._netlink.request(rtnetlink_neighbours.list_entries, link, ipv6=ipv6)
            hosts = rtnetlink_neighbours.learnt_addresses(entries, MAX_LISTED)
        return tuple(gateways), tuple(hosts)

    def mac_address(self, link: int, address: str) -> bytes:
        """Return the MAC address to which the kernel sends a neighbour's packets; empty if it has none."""
        with contextlib.suppress(OSError, Malformed):  # there may be no entry
            return rtnetlink_neighbours.mac_address(self._netlink.request(rtnetlink_neighbours.get_entry, link, address))
        return b""

    @cached_property
    def _netlink(self) -> NetlinkSocket:
        return NetlinkSocket(ROUTE)
