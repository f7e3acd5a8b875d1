"""Routes and policy rules that a node sets: those that follow a virtual router, and static ones (ip-route(8), ip-rule(8)).

Packets from one network take a way of their own:

    static_routes {
        10.1.0.0/16 via 192.0.2.1 dev eth0 table 7
    }
    static_rules {
        from 10.2.0.0/16 lookup 7 priority 100
    }
"""

from __future__ import annotations

from typing import Final

import msgspec

DEFAULT_METRIC_IPV6: Final = 1024
"""What the kernel makes of a metric of 0 for IPv6."""
MAIN_TABLE: Final = 254
"""``RT_TABLE_MAIN``: where a route goes that names no table."""
PROTOCOL: Final = 18
"""``RTPROT_KEEPALIVED`` of linux/rtnetlink.h marks what the program sets; iproute2 prints it as "keepalived"."""


class NextHop(msgspec.Struct, frozen=True, kw_only=True):
    """Where packets of a route go: to a ``gateway``, by a ``device``, or both. Those of a route share them by ``weight``."""

    gateway: str = ""
    device: str = ""
    weight: int = 1
    onlink: bool = False  # the gateway is taken to be on the link, though it is in none of its subnets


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
    protocol: int = PROTOCOL  # who has set it; no protocol of packets
    scope: int | None = None
    source: str = ""  # `src`: the address that this host prefers for its own packets; it selects no packets
    next_hops: tuple[NextHop, ...] = ()
    metrics: tuple[tuple[str, int], ...] = ()
    locked: tuple[str, ...] = ()
    congestion_control: str = ""  # `congctl`
    preference: str = ""  # `pref` of IPv6 (RFC 4191): low, medium or high

    @property
    def is_ipv6(self) -> bool:
        """Whether it is a route of IPv6."""
        return ":" in self.destination

    def __str__(self) -> str:
        """Format a route as ip-route(8) does: ``blackhole 10.0.0.0/8 table 7``. The first next hop stands for all."""
        hop = self.next_hops[0] if self.next_hops else NextHop()
        words = [
            self.kind if self.kind != "unicast" else "",
            self.destination,
            f"via {hop.gateway}" if hop.gateway else "",
            f"dev {hop.device}" if hop.device else "",
            f"table {self.table}" if self.table != MAIN_TABLE else "",
        ]
        return " ".join(filter(None, words))


class Rule(msgspec.Struct, frozen=True, kw_only=True):
    """A policy rule: packets that match get ``action``, by default a look into ``table``.

    Rules of one ``priority`` (ip-rule(8), "preference") are in no particular order. ``inverted``: those that do not match.
    ``mark`` and ``mask`` are of the firewall mark; ranges have both ends. Empty and ``None`` match everything.
    """

    priority: int
    ipv6: bool = False
    action: str = "table"
    table: int = MAIN_TABLE
    target: int = 0  # the priority at which the action `goto` goes on
    inverted: bool = False
    source: str = ""
    destination: str = ""
    tos: int = 0
    mark: int | None = None
    mask: int = 0xFFFFFFFF
    incoming: str = ""  # `iif`
    outgoing: str = ""  # `oif`
    protocol: int = PROTOCOL  # who has set it
    ip_protocol: int = 0  # `ipproto`: that of the packets, such as 6 for TCP
    source_ports: tuple[int, int] | None = None
    destination_ports: tuple[int, int] | None = None
    users: tuple[int, int] | None = None  # `uidrange`
    tunnel: int = 0  # the id of the tunnel that a packet has come through
    realms: int = 0  # no selector: packets that match get them, for tc and rtacct(8)
    l3mdev: bool = False  # the table is that of the packet's VRF
    suppress_prefix_length: int | None = None  # a route that is found is passed over if its prefix is no longer than this
    suppress_group: int | None = None  # and so if its interface is in this group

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
