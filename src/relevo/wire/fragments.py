"""Puts an IP packet that the kernel has received back into the shape that it had on the wire."""

from __future__ import annotations

import struct
from typing import Final

from relevo.wire.checksum import internet_checksum

_IPV6_HEADER, _FRAGMENT_HEADER = 40, 8
_IPPROTO_FRAGMENT: Final = 44
_MORE_FRAGMENTS: Final = 0x2000
_CHECKSUM_AT: Final = {6: 16, 17: 6}
"""The offset of the checksum in the headers of TCP and UDP."""


def with_whole_checksum(packet: bytes) -> bytes:
    """Return a packet with its transport checksum completed, if a sender on this machine has left that to a device.

    The field then has the sum of the pseudo-header. If that happens to be the right checksum, it comes out the same.
    """
    if packet[0] >> 4 == 4:
        begin, protocol, addresses = (packet[0] & 0xF) * 4, packet[9], packet[12:20]
    else:
        begin, protocol, addresses = _IPV6_HEADER, packet[6], packet[8:_IPV6_HEADER]
    if protocol not in _CHECKSUM_AT:
        return packet
    at = begin + _CHECKSUM_AT[protocol]
    pseudo_header_sum = internet_checksum(addresses + struct.pack("!HH", protocol, len(packet) - begin)) ^ 0xFFFF
    if int.from_bytes(packet[at : at + 2], "big") != pseudo_header_sum:
        return packet
    return packet[:at] + (internet_checksum(packet[begin:]) or 0xFFFF).to_bytes(2, "big") + packet[at + 2 :]


def cut(packet: bytes, size: int, identification: int) -> list[bytes]:
    """Return a whole packet in fragments of at most ``size`` bytes. ``identification`` is for IPv6, whose header has none."""
    if len(packet) <= size:
        return [packet]
    ipv4 = packet[0] >> 4 == 4
    begin = (packet[0] & 0xF) * 4 if ipv4 else _IPV6_HEADER
    header, payload = packet[:begin], packet[begin:]
    step = (size - begin - (0 if ipv4 else _FRAGMENT_HEADER)) & ~7
    fragments = []
    for offset in range(0, len(payload), step):
        part, more = payload[offset : offset + step], offset + step < len(payload)
        before = _ipv4(header, offset, len(part), more) if ipv4 else _ipv6(header, offset, len(part), more, identification)
        fragments.append(before + part)
    return fragments


def _ipv4(whole: bytes, offset: int, length: int, more: bool) -> bytes:
    header = bytearray(whole)
    struct.pack_into("!H", header, 2, len(header) + length)
    struct.pack_into("!H", header, 6, offset // 8 | (_MORE_FRAGMENTS if more else 0))
    header[10:12] = bytes(2)
    struct.pack_into("!H", header, 10, internet_checksum(bytes(header)))
    return bytes(header)


def _ipv6(whole: bytes, offset: int, length: int, more: bool, identification: int) -> bytes:
    header = whole[:4] + struct.pack("!HB", _FRAGMENT_HEADER + length, _IPPROTO_FRAGMENT) + whole[7:]
    return header + struct.pack("!BxHI", whole[6], offset | more, identification)
