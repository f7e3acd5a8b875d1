"""Looks up the hosts on a link in the kernel's routes and neighbour table. On errors the results are empty."""

from __future__ import annotations

import contextlib
from typing import Final

from relevo.host.network.netlink import ROUTE, NetlinkSocket
from relevo.wire import rtnetlink_neighbours, rtnetlink_routes
from relevo.wire.netlink import Malformed

MAX_LISTED: Final = 16
"""Maximum number of neighbours that ``probe_candidates`` returns. Only a few are probed, but some may be peer nodes."""


class NeighbourTable:
    """The kernel's neighbour table."""

    def __init__(self) -> None:
        self._socket: NetlinkSocket | None = None

    def probe_candidates(self, link: int, *, ipv6: bool) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the default gateways on a link, and some of the link's entries in the neighbour table."""
        gateways, hosts = [], []
        with contextlib.suppress(OSError, Malformed):  # there may be no default route
            gateways = rtnetlink_routes.gateways(self._netlink().request(rtnetlink_routes.get_default_route, ipv6=ipv6), link)
        with contextlib.suppress(OSError, Malformed):
            entries = self._netlink().request(rtnetlink_neighbours.list_entries, link, ipv6=ipv6)
            hosts = rtnetlink_neighbours.learnt_addresses(entries, MAX_LISTED)
        return tuple(gateways), tuple(hosts)

    def mac_address(self, link: int, address: str) -> bytes:
        """Return the MAC address to which the kernel sends a neighbour's packets; empty if it has none."""
        with contextlib.suppress(OSError, Malformed):  # there may be no entry
            return rtnetlink_neighbours.mac_address(self._netlink().request(rtnetlink_neighbours.get_entry, link, address))
        return b""

    def _netlink(self) -> NetlinkSocket:
        if self._socket is None:
            self._socket = NetlinkSocket(ROUTE)
        return self._socket
