"""Parser of the kernel's list of IPVS connections, ``/proc/net/ip_vs_conn``. Netlink has no command for it.

    Pro FromIP   FPrt ToIP     TPrt DestIP   DPrt State       Expires PEName PEData
    TCP 0A010002 CEE8 0A010064 0050 0A02020C 1F90 ESTABLISHED     899

``ip_vs_conn_sync`` has the origin of each connection, LOCAL or SYNC, before the expiry time.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from ipaddress import IPv6Address
from typing import Final, NamedTuple

_MIN_FIELDS: Final = 9


class ConnectionLine(NamedTuple):
    """``protocol`` is TCP, UDP, SCTP or IP. In a firewall-mark template, ``virtual`` is the mark as an address."""

    protocol: str
    client: str
    client_port: int
    virtual: str
    virtual_port: int
    server: str
    server_port: int
    state: str
    expires_s: int
    engine: str = ""
    engine_data: str = ""


def read_connections(lines: Iterable[str]) -> Iterator[ConnectionLine]:
    """Yield the connections of the list; other lines are skipped.

    The kernel generates the list while connections change. A malformed line does not affect the other lines.
    """
    for line in lines:
        fields = line.split()
        if len(fields) < _MIN_FIELDS or fields[0] == "Pro":  # the header line
            continue
        try:
            yield ConnectionLine(
                fields[0],
                _address(fields[1]),
                int(fields[2], 16),
                _address(fields[3]),
                int(fields[4], 16),
                _address(fields[5]),
                int(fields[6], 16),
                fields[7],
                int(fields[8]),
                *fields[9:11],
            )
        except (ValueError, OverflowError):
            continue


def read_origins(lines: Iterable[str]) -> Iterator[str]:
    """Yield the origin of each connection of ``/proc/net/ip_vs_conn_sync``: LOCAL or SYNC."""
    for line in lines:
        fields = line.split()
        if len(fields) > _MIN_FIELDS and fields[0] != "Pro":
            yield fields[8]


@lru_cache(maxsize=4096)  # the VIPs and servers occur in many lines
def _address(text: str) -> str:
    """Parse an address: eight hexadecimal digits for IPv4; IPv6 in full, with or without brackets."""
    bare = text.strip("[]")
    return str(IPv6Address(bare)) if ":" in bare else "{}.{}.{}.{}".format(*int(bare, 16).to_bytes(4))
