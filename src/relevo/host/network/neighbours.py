"""Has the kernel ask neighbours whether they are still there, which it does by itself only every minute."""

from __future__ import annotations

import contextlib
import errno
from typing import Final

from relevo.host.network.netlink import ROUTE, NetlinkSocket
from relevo.wire import neighbours
from relevo.wire.netlink import Malformed

MAX_LISTED: Final = 16
"""A few are asked, and some of those that are listed may be directors."""


class Neighbours:
    """The kernel's table of neighbours; needs CAP_NET_ADMIN."""

    def __init__(self) -> None:
        self._socket: NetlinkSocket | None = None

    def probe(self, link: int, address: str, *, on_link: bool = False) -> None:
        """Probe an address that the kernel has learnt, or that is ``on_link``. An entry of the administrator's stays as it is.

        Errors are ignored: without a probe, the kernel only takes longer to notice that the neighbour has gone.
        """
        with contextlib.suppress(OSError, Malformed):
            state = self._state(link, address)
            if state & neighbours.LEARNT:
                self._netlink().ask(neighbours.probe, link, address)
            elif on_link and state in (0, neighbours.FAILED):
                self._netlink().ask(neighbours.resolve, link, address)

    def has_answered(self, link: int, address: str) -> bool | None:
        """Return whether a neighbour has answered a probe; ``None`` while that is not known."""
        with contextlib.suppress(OSError, Malformed):
            return {neighbours.REACHABLE: True, neighbours.FAILED: False}.get(self._state(link, address))
        return None

    def listed(self, link: int, *, ipv6: bool) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the default gateway if it is on a link, and some neighbours that the kernel knows there."""
        gateways, hosts = [], []
        with contextlib.suppress(OSError, Malformed):  # there may be no default route
            gateways = neighbours.gateways(self._netlink().ask(neighbours.ask_default_route, ipv6=ipv6), link)
        with contextlib.suppress(OSError, Malformed):
            hosts = neighbours.learnt(self._netlink().ask(neighbours.list_link, link, ipv6=ipv6), MAX_LISTED)
        return tuple(gateways), tuple(hosts)

    def _state(self, link: int, address: str) -> int:
        try:
            return neighbours.state_of(self._netlink().ask(neighbours.ask, link, address))
        except OSError as error:
            if error.errno != errno.ENOENT:
                raise
            return 0

    def _netlink(self) -> NetlinkSocket:
        if self._socket is None:
            self._socket = NetlinkSocket(ROUTE)
        return self._socket
