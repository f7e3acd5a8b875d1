"""ICMP's "port unreachable" for a datagram (RFC 792, RFC 4443 §3.1). Its sender finds the socket by the quoted headers."""

from __future__ import annotations

import struct
from typing import Final

from relevo.wire.checksum import internet_checksum

_UDP: Final = 17
_HOPS: Final = 64


def port_unreachable(source: bytes, source_port: int, destination: bytes, destination_port: int) -> bytes:
    """Return the message about an empty datagram between addresses of 4 or 16 bytes. That of IPv6 lacks its checksum."""
    datagram = struct.pack("!HHHH", source_port, destination_port, 8, 0)
    if len(source) == 16:
        return struct.pack("!BB6xIHBB", 1, 4, 6 << 28, len(datagram), _UDP, _HOPS) + source + destination + datagram
    header = struct.pack("!BxH4xBB2x", 0x45, 20 + len(datagram), _HOPS, _UDP) + source + destination
    return _summed(struct.pack("!BB6x", 3, 3) + _summed(header, 10) + datagram, 2)


def _summed(data: bytes, place: int) -> bytes:
    return data[:place] + internet_checksum(data).to_bytes(2, "big") + data[place + 2 :]
