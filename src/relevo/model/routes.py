"""Routes and policy rules that a node installs, either statically or with a VRRP instance (ip-route(8), ip-rule(8)).

Example: route packets from one network through a separate table.

    static_routes {
        10.1.0.0/16 via 192.0.2.1 dev eth0 table 7
    }
    static_rules {
        from 10.2.0.0/16 lookup 7 priority 100
    }
"""

from typing import Final

import msgspec

DEFAULT_METRIC_IPV6: Final = 1024
"""The metric that the kernel substitutes for 0 in IPv6."""
MAIN_TABLE: Final = 254
"""``RT_TABLE_MAIN``: the default routing table."""
PROTOCOL: Final = 18
"""``RTPROT_KEEPALIVED`` (linux/rtnetlink.h) marks Relevo's routes and rules; iproute2 prints it as "keepalived"."""
TUNNEL_OPTIONS: Final = {
    "ip": {"id": 8, "dst": 0, "src": 0, "ttl": 1, "tos": 1, "flags": 2},
    "ip6": {"id": 8, "dst": 0, "src": 0, "hoplimit": 1, "tc": 1, "flags": 2},
}
"""The options of ``encap ip`` and ``encap ip6`` in the kernel's order, each with its size in bytes, or 0 for an address."""


class NextHop(msgspec.Struct, frozen=True, kw_only=True):
    """A next hop: a ``gateway``, a ``device``, or both. A route's next hops share its traffic by ``weight``."""

    gateway: str = ""
    device: str = ""
    weight: int = 1
    onlink: bool = False  # treat the gateway as on-link even if no subnet of the link contains it
    encapsulation: str = ""  # the words after `encap`; tunnel options are in the order of `TUNNEL_OPTIONS`, without zero values
    realms: int = 0  # as in ``Rule``; not read back, because a kernel without realms ignores them


class Route(msgspec.Struct, frozen=True, kw_only=True):
    """A route to ``destination``, a network such as ``10.0.0.0/8``.

    ``kind`` is ``unicast``, or one without ``next_hops`` such as ``blackhole``. ``metrics`` are names of ip-route(8) with their
    numbers, such as ``mtu``; ``locked`` ones are not changed by path MTU discovery. A ``metric`` of 0 is the kernel's default.
    """

    destination: str
    kind: str = "unicast"
    table: int = MAIN_TABLE
    metric: int = 0
    tos: int = 0
    protocol: int = PROTOCOL  # routing protocol ID (the route's origin), not an IP protocol
    scope: int | None = None
    source: str = ""  # `src`: preferred source address for local packets; not a selector
    source_prefix: str = ""  # `from` of IPv6: the route applies only to packets from this network
    next_hops: tuple[NextHop, ...] = ()
    metrics: tuple[tuple[str, int], ...] = ()
    locked: tuple[str, ...] = ()
    congestion_control: str = ""  # `congctl`
    preference: str = ""  # `pref` of IPv6 (RFC 4191): low, medium or high
    tracked: bool = True  # off with `no_track`: it is not restored after another program has removed it

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.destination

    def __str__(self) -> str:
        """Format a route as ip-route(8) does: ``blackhole 10.0.0.0/8 table 7``. Only the first next hop is shown."""
        hop = self.next_hops[0] if self.next_hops else NextHop()
        words = [
            self.kind if self.kind != "unicast" else "",
            self.destination,
            f"from {self.source_prefix}" if self.source_prefix else "",
            f"encap {hop.encapsulation}" if hop.encapsulation else "",
            f"via {hop.gateway}" if hop.gateway else "",
            f"dev {hop.device}" if hop.device else "",
            f"table {self.table}" if self.table != MAIN_TABLE else "",
        ]
        return " ".join(filter(None, words))


class Rule(msgspec.Struct, frozen=True, kw_only=True):
    """A policy routing rule: ``action`` is applied to matching packets, by default a lookup in ``table``.

    The order of rules with the same ``priority`` (ip-rule(8), "preference") is undefined. ``inverted`` negates the match.
    ``mark`` and ``mask`` match the firewall mark; ranges are inclusive. Empty values and ``None`` match everything.
    """

    priority: int
    ipv6: bool = False
    action: str = "table"
    table: int = MAIN_TABLE
    target: int = 0  # the priority that `goto` jumps to
    inverted: bool = False
    source: str = ""
    destination: str = ""
    tos: int = 0
    mark: int | None = None
    mask: int = 0xFFFFFFFF
    incoming: str = ""  # `iif`
    outgoing: str = ""  # `oif`
    protocol: int = PROTOCOL  # routing protocol ID (the rule's origin)
    ip_protocol: int = 0  # `ipproto`: IP protocol number, such as 6 for TCP
    source_ports: tuple[int, int] | None = None
    destination_ports: tuple[int, int] | None = None
    users: tuple[int, int] | None = None  # `uidrange`
    tunnel: int = 0  # ID of the tunnel that a packet arrived through
    realms: int = 0  # not a selector: assigned to matching packets, for tc and rtacct(8)
    l3mdev: bool = False  # use the table of the packet's VRF
    suppress_prefix_length: int | None = None  # ignore routes whose prefix length is at most this
    suppress_group: int | None = None  # ignore routes whose interface is in this group
    tracked: bool = True  # off with `no_track`: it is not restored after another program has removed it

    def __str__(self) -> str:
        """Format a rule as ip-rule(8) does: ``100: from 10.0.0.0/8 iif eth0 lookup 7``."""
        words = [
            f"{self.priority}:",
            "not" if self.inverted else "",
            f"from {self.source or 'all'}",
            f"to {self.destination}" if self.destination else "",
            f"iif {self.incoming}" if self.incoming else "",
            {"table": f"lookup {self.table}", "goto": f"goto {self.target}"}.get(self.action, self.action),
        ]
        return " ".join(filter(None, words))
