"""A source NAT rule for connections that IPVS forwards, independent of the firewall that contains it."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from relevo.model import Endpoint

TRACKING_COMMENT: Final = "keeps connection tracking on"
"""Marks a first rule that never matches. Without any rule, the kernel would stop translating the established connections."""
MAP_ADDRESSES, RANDOM_PORTS = 0x1, 0x10
"""NF_NAT_RANGE_MAP_IPS and NF_NAT_RANGE_PROTO_RANDOM_FULLY.

If the source port were preserved, a client on the master would keep its address and port. On a backup that is also its server,
the synchronised IPVS entry would then match the replies, and translate them a second time.
"""
SOURCE_PORTS: Final = range(1024, 65536)
"""Without a range, the kernel maps a privileged port only to a few hundred others, which limits syslog and NTP clients."""
PORTS_SPECIFIED: Final = 0x2
"""NF_NAT_RANGE_PROTO_SPECIFIED."""
UDP: Final = 17
_COMMENT: Final = re.compile(r"(\d+) \[(\S*)\]:(\d+)-(\d+) mark (\d+) to \[(\S*)\]:(\d+) 1/(\d+)")


class SnatRule(NamedTuple):
    """It matches a protocol, and either a VIP and its ports or a firewall mark. It never matches a packet to a local server.

    Neither nft nor iptables could load a saved rule that has source ports but no protocol.
    """

    protocol: int = 0
    virtual: str = ""
    ports: range = range(1)
    mark: int = 0
    server: Endpoint = Endpoint("")
    """An empty address matches any destination but the VIP, and port 0 matches any port."""
    every: int = 1
    """The rule takes one of this many connections, and leaves the others to the next rule."""
    source: str = ""
    """If it is empty, the kernel selects an address of the outgoing interface (masquerading)."""

    @property
    def is_udp(self) -> bool:
        return self.protocol == UDP

    @property
    def comment(self) -> str:
        """All fields but the source, for which the 128 characters that nft allows have no room."""
        service = f"{self.protocol} [{self.virtual}]:{self.ports[0]}-{self.ports[-1]} mark {self.mark}"
        return f"{service} to [{self.server.address}]:{self.server.port} 1/{self.every}"


def parse_rule(comment: str, source: str) -> SnatRule:
    """Return the rule with this comment. Any other text yields a rule that belongs to no service."""
    found = _COMMENT.fullmatch(comment)
    if found is None:
        return SnatRule()
    protocol, virtual, first, last, mark, server, port, every = found.groups()
    ports = range(int(first), int(last) + 1)
    return SnatRule(int(protocol), virtual, ports, int(mark), Endpoint(server, int(port)), int(every), source)
