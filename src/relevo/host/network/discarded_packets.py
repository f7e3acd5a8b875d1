"""Counts the IP packets that this host has discarded, from the kernel's SNMP counters (RFC 4293).

The firewall has no counter of its own. Its drops are the packets that were received, but neither delivered nor forwarded.
"""

from __future__ import annotations

import contextlib
import os
import re
from typing import Final

_SIGNS: Final = {b"InReceives": 1, b"InDelivers": -1, b"ForwDatagrams": -1, b"OutForwDatagrams": -1, b"OutNoRoutes": 1}
_IPV6_COUNTER: Final = re.compile(rb"Ip6(\w+)\s+(\d+)")
_READ_BYTES: Final = 1024  # the counters of IP come first in both files


class DiscardedPackets:
    """The files stay open, because the sandbox of the balancer process may not allow them."""

    def __init__(self) -> None:
        self._files: dict[str, int] = {}
        for name in ("snmp", "snmp6"):
            with contextlib.suppress(OSError):  # the kernel has no IPv6, or /proc/net is hidden
                self._files[name] = os.open(f"/proc/thread-self/net/{name}", os.O_RDONLY | os.O_CLOEXEC)

    def count(self, *, ipv6: bool) -> int:
        """Return a number that changes when a packet is discarded. IPv6 packets are included only with ``ipv6``."""
        counters: list[tuple[bytes, bytes]] = []
        if "snmp" in self._files:
            names, values, *_ = os.pread(self._files["snmp"], _READ_BYTES, 0).split(b"\n", 2)
            counters += zip(names.split(), values.split(), strict=True)
        if ipv6 and "snmp6" in self._files:
            counters += _IPV6_COUNTER.findall(os.pread(self._files["snmp6"], _READ_BYTES, 0))
        return sum(_SIGNS[name] * int(value) for name, value in counters if name in _SIGNS)

    def close(self) -> None:
        while self._files:
            os.close(self._files.popitem()[1])
