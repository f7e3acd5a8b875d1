"""Counts the packets that this host has discarded, from the kernel's SNMP counters (RFC 4293).

The firewall has no counter of its own. Its drops are the packets that were received, but neither delivered nor forwarded. A
SYN that reaches a listener is included if it gets no reply, or if the reply has to be repeated. A reply that the firewall drops
is not counted as retransmitted, but its timer still expires.
"""

from __future__ import annotations

import contextlib
import os
import re
from typing import Final

_UNDELIVERED: Final = {b"InReceives": 1, b"InDelivers": -1, b"ForwDatagrams": -1, b"OutForwDatagrams": -1}
_SIGNS: Final = {**_UNDELIVERED, b"OutNoRoutes": 1, b"ListenDrops": 1, b"TCPSynRetrans": 1, b"TCPTimeouts": 1}
_IPV6_COUNTER: Final = re.compile(rb"Ip6(InReceives|InDelivers|OutForwDatagrams|OutNoRoutes)\s+(\d+)")
_READ_BYTES: Final = 8192


class DiscardedPackets:
    """The files stay open, because the sandbox of the balancer process may not allow them."""

    def __init__(self) -> None:
        self._files: dict[str, int] = {}
        for name in ("snmp", "netstat", "snmp6"):
            with contextlib.suppress(OSError):  # the kernel has no IPv6, or /proc/net is hidden
                self._files[name] = os.open(f"/proc/thread-self/net/{name}", os.O_RDONLY | os.O_CLOEXEC)
        # These files begin with a line of names and a line of values. The names are parsed once, which saves CPU time at idle.
        self._columns = {
            file: [(column, _SIGNS[key]) for column, key in enumerate(_line(file, 0).split()) if key in _SIGNS]
            for name, file in self._files.items()
            if name != "snmp6"
        }

    def count(self, *, ipv6: bool) -> int:
        """Return a number that changes when a packet is discarded. The counters of IPv6 are included only with ``ipv6``."""
        total = 0
        for file, columns in self._columns.items():
            values = _line(file, 1).split()
            total += sum(sign * int(values[column]) for column, sign in columns)
        if ipv6 and "snmp6" in self._files:
            counters = _IPV6_COUNTER.findall(os.pread(self._files["snmp6"], _READ_BYTES, 0))
            total += sum(_SIGNS[name] * int(value) for name, value in counters)
        return total

    def close(self) -> None:
        while self._files:
            os.close(self._files.popitem()[1])


def _line(file: int, number: int) -> bytes:
    return os.pread(file, _READ_BYTES, 0).split(b"\n", 2)[number]
