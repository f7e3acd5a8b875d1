"""Encodes and decodes IP packets with the TCP segments of a handshake (RFC 9293), and encodes the headers of tunnels."""

from __future__ import annotations

import struct
from ipaddress import ip_address
from typing import Final, NamedTuple

from relevo.model import Endpoint, TunnelKind
from relevo.wire.ip import IPV4_CHECKSUM_AT, IPV4_HEADER, IPV4_VERSION_AND_LENGTH, IPV6_HEADER, internet_checksum, with_checksum

PROTOCOL: Final = 6
FIN, SYN, RST, ACK = 0x01, 0x02, 0x04, 0x10
ETHERTYPES: Final = {4: 0x0800, 6: 0x86DD}
"""By IP version."""

_IPIP, _UDP, _IPV6, _GRE = 4, 17, 41, 47  # IP protocols
_HEADER: Final = struct.Struct("!HHIIBBHHH")
"""Ports, sequence and acknowledgement number, data offset, flags, window, checksum, urgent pointer."""
_UDP_HEADER: Final = struct.Struct("!HHHH")
"""Ports, length, checksum."""
_CHECKSUM_AT: Final = 16
_WINDOW: Final = 0xFFFF
_DONT_FRAGMENT: Final = 0x4000
_MSS_OPTION: Final = struct.pack("!BBH", 2, 4, 1220)  # firewalls may drop a SYN without it


class Segment(NamedTuple):
    """A TCP segment without data."""

    source: Endpoint
    destination: Endpoint
    flags: int
    sequence: int
    acknowledged: int = 0
    option_bytes: int = 0
    """The length of the options of a decoded segment."""


def encode(segment: Segment, ttl: int) -> bytes:
    """Return the IP packet of a segment."""
    source, destination = ip_address(segment.source.address).packed, ip_address(segment.destination.address).packed
    options = _MSS_OPTION if segment.flags & SYN else b""
    size = _HEADER.size + len(options)
    numbers = (segment.source.port, segment.destination.port, segment.sequence, segment.acknowledged)
    tcp = _HEADER.pack(*numbers, size // 4 << 4, segment.flags, _WINDOW, 0, 0) + options
    # The pseudo-headers of IPv4 and IPv6 have different layouts but the same sum.
    checksum = internet_checksum(source + destination + struct.pack("!HH", PROTOCOL, size) + tcp)
    tcp = tcp[:_CHECKSUM_AT] + checksum.to_bytes(2) + tcp[_CHECKSUM_AT + 2 :]
    return _with_ip_header(tcp, PROTOCOL, source, destination, ttl)


def _with_ip_header(payload: bytes, protocol: int, source: bytes, destination: bytes, ttl: int) -> bytes:
    if len(source) == 16:
        return IPV6_HEADER.pack(6 << 4, len(payload), protocol, ttl, source, destination) + payload
    fields = (IPV4_HEADER.size + len(payload), 0, _DONT_FRAGMENT, ttl, protocol, 0, source, destination)
    return with_checksum(IPV4_HEADER.pack(IPV4_VERSION_AND_LENGTH, 0, *fields), IPV4_CHECKSUM_AT) + payload


def decode(packet: bytes) -> Segment | None:
    """Decode the start of an IP packet; ``None`` unless a TCP header follows an IP header without options."""
    is_ipv4 = packet[:1] == bytes([IPV4_VERSION_AND_LENGTH])
    header = IPV4_HEADER if is_ipv4 else IPV6_HEADER
    if len(packet) < header.size + _HEADER.size or not (is_ipv4 or packet[0] >> 4 == 6):
        return None
    *fields, source, destination = header.unpack_from(packet)
    if fields[-2] != PROTOCOL:  # the last field but one before the addresses, in both versions
        return None
    source_port, port, sequence, acknowledged, offset, flags, *_ = _HEADER.unpack_from(packet, header.size)
    ends = Endpoint(str(ip_address(source)), source_port), Endpoint(str(ip_address(destination)), port)
    return Segment(*ends, flags, sequence, acknowledged, (offset >> 4) * 4 - _HEADER.size)


def encapsulate(packet: bytes, kind: TunnelKind) -> tuple[int, bytes]:
    """Return the IP protocol and the payload that carry a packet through a tunnel. For GUE, it is the payload of a datagram."""
    version = packet[0] >> 4
    inner = _IPIP if version == 4 else _IPV6
    match kind:
        case TunnelKind.IPIP:
            return inner, packet
        case TunnelKind.GUE:
            return _UDP, struct.pack("!xBxx", inner) + packet
        case TunnelKind.GRE:
            return _GRE, struct.pack("!xxH", ETHERTYPES[version]) + packet


def encode_outer(protocol: int, payload: bytes, source: str, server: Endpoint, ttl: int) -> bytes:
    """Return the outer IP packet for a result of ``encapsulate``. Only GUE uses the port of ``server``."""
    addresses = ip_address(source).packed, ip_address(server.address).packed
    if protocol == _UDP:
        size = _UDP_HEADER.size + len(payload)
        pseudo_header = b"".join(addresses) + struct.pack("!HH", _UDP, size)
        checksum = internet_checksum(pseudo_header + _UDP_HEADER.pack(server.port, server.port, size, 0) + payload)
        payload = _UDP_HEADER.pack(server.port, server.port, size, checksum or 0xFFFF) + payload  # 0 means no checksum
    return _with_ip_header(payload, protocol, *addresses, ttl)
