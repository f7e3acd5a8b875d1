"""Questions to name servers, by the way on which their answers are whole."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

import dns.asyncresolver
import dns.exception
import dns.rdatatype
import dns.resolver

TCP_S: Final = 3.0
"""Seconds for an answer by TCP, which a firewall may drop."""
EACH_S: Final = 1.4
"""Seconds of these for each name server: the first may be dead."""
KEPT_S: Final = 300.0
"""Seconds for which the way stays the same, whatever happens on it: answers by another one may name others."""
SIZE: Final = 1232
"""Bytes of an answer by UDP that no network splits (DNS Flag Day 2020)."""


class Questions:
    """Asks by TCP, and by UDP only servers that do not answer so. Each way has a resolver: TCP, UDP with EDNS, and without.

    An answer by UDP may be a part and not say so: Consul names three servers to whom does not speak EDNS, and as many as fit to
    the others (``trimUDPResponse`` in its ``agent/dns.go``, ``enable_truncate``).
    """

    def __init__(self, make: Callable[[], dns.asyncresolver.Resolver]) -> None:
        """``make`` returns a resolver for the name servers that the machine has now."""
        self._make = make
        self.with_ipv6: set[str] = set()
        """Names that have had an address of IPv6."""
        self._by_tcp_until = self._by_udp_until = 0.0
        self._looks_again = True

    def look_again(self) -> None:
        """Ask the name servers that the machine has at the next question."""
        self._looks_again = True

    def _make_resolvers(self) -> None:
        self._by_tcp, self._by_udp, self._plain = self._make(), self._make(), self._make()
        self._by_tcp.timeout = EACH_S
        self._by_udp.use_edns(0, 0, SIZE)
        self._looks_again = False

    async def resolve(self, name: str, kind: dns.rdatatype.RdataType | str) -> dns.resolver.Answer:
        """Return the records of a name; ``DNSException``."""
        if self._looks_again:
            self._make_resolvers()
        if time.monotonic() < self._by_udp_until:
            return await self._ask_by_udp(name, kind)
        try:
            answer = await self._by_tcp.resolve(name, kind, tcp=True, lifetime=TCP_S)
        except dns.exception.DNSException:
            if time.monotonic() < self._by_tcp_until:  # it has answered so, and is away: by UDP it may name fewer servers
                raise
        else:
            self._by_tcp_until = time.monotonic() + KEPT_S
            return answer
        answer = await self._ask_by_udp(name, kind)
        if time.monotonic() >= self._by_tcp_until:  # another question may have been answered meanwhile
            self._by_udp_until = time.monotonic() + KEPT_S
        return answer

    async def _ask_by_udp(self, name: str, kind: dns.rdatatype.RdataType | str) -> dns.resolver.Answer:
        try:
            return await self._by_udp.resolve(name, kind)
        except dns.resolver.NoNameservers:
            return await self._plain.resolve(name, kind)  # some do not know EDNS (RFC 6891 §7)
