"""Sends DNS queries by TCP, and falls back to UDP only for name servers that do not answer by TCP.

An answer by UDP may be incomplete without saying so: Consul names three servers to a client without EDNS, and to the others as
many as fit (``trimUDPResponse`` in its ``agent/dns.go``, ``enable_truncate``).
"""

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
"""The part of ``TCP_S`` that one name server may take: the first may be dead."""
KEPT_S: Final = 300.0
"""Seconds for which a transport that has worked is kept, even if it fails: the other one may name other servers."""
SIZE: Final = 1232
"""The largest answer by UDP, in bytes, that needs no fragments (DNS Flag Day 2020)."""


class Questions:
    """Has a resolver from ``make`` for each transport: TCP, UDP with EDNS, and plain UDP."""

    def __init__(self, make: Callable[[], dns.asyncresolver.Resolver]) -> None:
        self._make = make
        self.with_ipv6: set[str] = set()  # the names that have had an IPv6 address
        self._by_tcp_until = self._by_udp_until = 0.0
        self._looks_again = True

    def look_again(self) -> None:
        """Make new resolvers at the next query: the machine's name servers may have changed."""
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
            if time.monotonic() < self._by_tcp_until:  # TCP has worked lately, so this is no reason to try UDP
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
