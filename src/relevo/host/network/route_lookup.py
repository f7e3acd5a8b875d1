"""Queries the kernel for the route, next hop and source address towards a destination, as ``ip route get`` does."""

from __future__ import annotations

import contextlib
import errno
import socket
from collections.abc import Iterable
from ipaddress import IPv4Address
from typing import Final

from relevo.host.network.netlink import ROUTE, request_once
from relevo.wire.netlink import rtnetlink_neighbours, rtnetlink_routes
from relevo.wire.netlink.rtnetlink_routes import SelectedRoute

# -- the route and its next hop ----------------------------------------------------------------------------------------


def route_to(destination: str, source: str = "", ingress: int = 0) -> SelectedRoute:
    """Return the route of a local packet, or of one that arrives on the interface ``ingress``. ``OSError`` if there is none."""
    replies = request_once(ROUTE, rtnetlink_routes.get_route, destination, source, ingress)
    return rtnetlink_routes.selected_route(replies[0], destination)


def mac_of_next_hop(route: SelectedRoute) -> bytes:
    """Return the MAC address of the next hop; empty if it is unknown."""
    return _neighbour_entry(route) or b""


def is_unresolved(route: SelectedRoute) -> bool:
    """Whether the kernel has tried to resolve the next hop, without success so far."""
    return _neighbour_entry(route) == b""


def resolve(route: SelectedRoute) -> None:
    """Start ARP or neighbour discovery for the next hop. Without CAP_NET_ADMIN, this does nothing."""
    with contextlib.suppress(OSError):
        request_once(ROUTE, rtnetlink_neighbours.use_entry, route.link, route.next_hop)


def _neighbour_entry(route: SelectedRoute) -> bytes | None:
    try:
        return rtnetlink_neighbours.mac_address(request_once(ROUTE, rtnetlink_neighbours.get_entry, route.link, route.next_hop))
    except OSError:
        return None


# -- the source address, found without sending a packet ----------------------------------------------------------------

_REMOTE: Final = ("203.0.113.1", "2001:db8:ffff::1")
"""Documentation addresses, which normally match only a default route."""


def local_address_towards(address: str) -> str:
    """Return the source address of this node's packets to ``address``, or the unspecified address if there is no route.

    A local address is returned unchanged, even if the kernel would choose the primary address of its interface.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        if family == socket.AF_INET:
            with contextlib.suppress(OSError):  # this succeeds only for a local address, whereas bind(2) may accept any
                probe.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(address))
                return address
        try:
            probe.connect((address, 9))  # sends nothing: this only triggers a route lookup, so the port is arbitrary
        except OSError:
            return "::" if ":" in address else "0.0.0.0"  # noqa: S104 - not a listening address
        return str(probe.getsockname()[0])


def used_as_source(addresses: set[str], destinations: Iterable[str]) -> set[str]:
    """Return those ``addresses`` that are the source towards a destination, the default route, or their own IPv4 subnet."""
    # One of two nearby addresses may be the broadcast address.
    nearby = {
        str(IPv4Address(int(IPv4Address(address)) ^ bits)) for address in addresses if ":" not in address for bits in (1, 3)
    }
    sources = set()
    for destination in {*destinations, *_REMOTE, *(nearby - addresses)}:
        with contextlib.suppress(OSError):  # the kernel has no IPv6
            sources.add(local_address_towards(destination))
    return addresses & sources


_NO_ROUTE: Final = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EINVAL, errno.EACCES)
"""The results without a route, and with one of type unreachable, blackhole or prohibit."""


def find_route(address: str) -> SelectedRoute | None:
    try:
        return route_to(address)
    except OSError as error:
        if error.errno not in _NO_ROUTE:
            raise
    return None
