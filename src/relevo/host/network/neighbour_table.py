"""Uses the kernel's neighbour table (ARP/NDP) to check whether hosts on a link are reachable.

By itself, the kernel probes a silent neighbour only after a minute. ``probe`` triggers a probe immediately, and ``is_reachable``
reads the result later. No method raises: on errors the result is unknown.
"""

from __future__ import annotations

import contextlib
import errno
from typing import Final

from relevo.host.network.netlink import ROUTE, NetlinkSocket
from relevo.wire import rtnetlink_neighbours, rtnetlink_routes
from relevo.wire.netlink import Malformed

MAX_LISTED: Final = 16
"""Maximum number of neighbours that ``probe_candidates`` returns. Only a few are probed, but some may be peer nodes."""


class NeighbourTable:
    """The kernel's neighbour table; needs CAP_NET_ADMIN."""

    def __init__(self) -> None:
        self._socket: NetlinkSocket | None = None

    def probe(self, link: int, address: str, *, on_link: bool = False) -> None:
        """Probe an address that the kernel has learnt, or that is ``on_link``. A static entry is left alone."""
        with contextlib.suppress(OSError, Malformed):
            state = self._state(link, address)
            if state & rtnetlink_neighbours.LEARNT:
                self._netlink().request(rtnetlink_neighbours.probe, link, address)
            elif on_link and state in (rtnetlink_neighbours.NONE, rtnetlink_neighbours.FAILED):
                self._netlink().request(rtnetlink_neighbours.resolve, link, address)

    def is_reachable(self, link: int, address: str) -> bool | None:
        """Return whether a neighbour has answered a probe; ``None`` while that is not known."""
        with contextlib.suppress(OSError, Malformed):
            return {rtnetlink_neighbours.REACHABLE: True, rtnetlink_neighbours.FAILED: False}.get(self._state(link, address))
        return None

    def probe_candidates(self, link: int, *, ipv6: bool) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the default gateways on a link, and some of the link's entries in the neighbour table."""
        gateways, hosts = [], []
        with contextlib.suppress(OSError, Malformed):  # there may be no default route
            gateways = rtnetlink_routes.gateways(self._netlink().request(rtnetlink_routes.get_default_route, ipv6=ipv6), link)
        with contextlib.suppress(OSError, Malformed):
            entries = self._netlink().request(rtnetlink_neighbours.list_entries, link, ipv6=ipv6)
            hosts = rtnetlink_neighbours.learnt_addresses(entries, MAX_LISTED)
        return tuple(gateways), tuple(hosts)

    def _state(self, link: int, address: str) -> int:
        try:
            replies = self._netlink().request(rtnetlink_neighbours.get_entry, link, address)
        except OSError as error:
            if error.errno != errno.ENOENT:
                raise
            return rtnetlink_neighbours.NONE
        return rtnetlink_neighbours.state_of(replies[0]) if replies else rtnetlink_neighbours.NONE

    def _netlink(self) -> NetlinkSocket:
        if self._socket is None:
            self._socket = NetlinkSocket(ROUTE)
        return self._socket
