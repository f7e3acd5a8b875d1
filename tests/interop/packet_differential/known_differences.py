"""The intended differences from IPVS. ``reference`` derives Relevo's expected result for each of them."""

from __future__ import annotations

import enum
from typing import Final


class Known(enum.StrEnum):
    """A row of docs/reference/keepalived-differences.md."""

    GENERATED_ERROR = "ICMP errors that the node generates"
    ERROR_ABOUT_OPTIONS = "ICMP error about a packet with IP options"
    ERROR_OF_IPV6_SERVER = "ICMPv6 error from a real server, with NAT"
    TRANSLATED_MTU = "MTU in an ICMP error between IP versions"
    ROUTE_MTU = "Route with an `mtu`"
    BRIDGE = "IPv6 fragments on a bridge with `br_netfilter`"
    NULL_ROUTE = "Null-routed client, if the VIP has a routing table without that null route"
    REMOVED_SERVER = "Connection whose real server was removed"
    PORT_REUSE = "Closed connection whose source port is reused"
    SYN_TO_DRAINED_SERVER = "SYN on a half-closed connection whose server has weight 0"
    HALF_CLOSED = "Half-closed connections"
    EXTENSION_HEADER = "TCP after IPv6 extension headers"


LIMITS: Final = {
    Known.GENERATED_ERROR: 0.13,
    Known.ERROR_ABOUT_OPTIONS: 0.006,
    Known.ERROR_OF_IPV6_SERVER: 0.07,
    Known.TRANSLATED_MTU: 0.008,
    Known.ROUTE_MTU: 0.012,
    Known.BRIDGE: 0.01,
    Known.NULL_ROUTE: 0.015,
    Known.REMOVED_SERVER: 0.25,
    Known.PORT_REUSE: 0.19,
    Known.SYN_TO_DRAINED_SERVER: 0.012,
    Known.HALF_CLOSED: 0.002,
    Known.EXTENSION_HEADER: 0.2,
}
"""The highest share of the scenarios to which each known difference may apply."""
