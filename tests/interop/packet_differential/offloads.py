"""The offloads of a network card, for a packet socket with ``PACKET_VNET_HDR``: merged segments and partial checksums."""

from __future__ import annotations

import os
import struct
from typing import Final

from scapy.layers.inet import IP, TCP, UDP
from scapy.layers.inet6 import IPv6, IPv6ExtHdrFragment
from scapy.packet import Packet, Raw

from relevo.wire.ip import internet_checksum

HEADER: Final = struct.Struct("<BBHHHH")
"""``struct virtio_net_hdr``: flags, GSO type, length of the headers, segment size, and start and offset of the checksum."""
NO_OFFLOADS: Final = bytes(HEADER.size)
_ETHERNET, _NEEDS_CHECKSUM = 14, 1
_CHECKSUM_IN_UDP: Final = 6
_GSO_TCP_V4, _GSO_TCP_V6, _GSO_UDP = 1, 4, 5
_MERGES_UDP: Final = tuple(map(int, os.uname().release.split(".")[:2])) >= (6, 2)


def merge(sent: list[Packet]) -> list[tuple[bytes, bytes]]:
    """Return the packets of one flow as a single packet with a partial checksum, and its header. Fragments stay as they are."""
    first = sent[0]
    if IPv6ExtHdrFragment in first or (UDP in first and not _MERGES_UDP):
        return [(NO_OFFLOADS, bytes(packet)) for packet in sent]
    merged = first.copy()
    merged.payload.payload = Raw(b"".join(packet[Raw].load for packet in sent))
    data, start = bytearray(bytes(merged)), 40 if first.version == 6 else 20
    protocol, length, field = (6, 20, 16) if TCP in first else (17, 8, 6)
    pseudo_header = (data[8:40] if first.version == 6 else data[12:20]) + struct.pack("!HH", protocol, len(data) - start)
    struct.pack_into("!H", data, start + field, internet_checksum(bytes(pseudo_header)) ^ 0xFFFF)
    kind = 0 if len(sent) == 1 else _GSO_UDP if UDP in first else _GSO_TCP_V6 if first.version == 6 else _GSO_TCP_V4
    size = len(first[Raw].load) if kind else 0
    return [(HEADER.pack(_NEEDS_CHECKSUM, kind, _ETHERNET + start + length, size, _ETHERNET + start, field), bytes(data))]


def on_the_wire(received: bytes) -> list[bytes]:
    """Return the frames that a network card sends for a header and its frame."""
    flags, kind, _, size, start, field = HEADER.unpack_from(received)
    frame = bytearray(received[HEADER.size :])
    if flags & _NEEDS_CHECKSUM:
        checksum = internet_checksum(bytes(frame[start:]))
        if checksum == 0 and field == _CHECKSUM_IN_UDP:  # in UDP, zero means that there is no checksum
            checksum = 0xFFFF
        struct.pack_into("!H", frame, start + field, checksum)
    if not kind:
        return [bytes(frame)]
    # A card adjusts the checksum for each segment, so a wrong checksum of the merged packet is wrong in all of them.
    headers = start + (8 if kind == _GSO_UDP else (frame[start + 12] >> 4) * 4)
    assert _segment(frame, headers, 0, len(frame), 0)[start:] == frame[start:], (
        f"merged packet with a wrong checksum: {frame[:headers].hex()}"
    )
    return [_segment(frame, headers, at, size, index) for index, at in enumerate(range(0, len(frame) - headers, size))]


def _segment(frame: bytearray, headers: int, at: int, size: int, index: int) -> bytes:
    """Return the segment number ``index`` of a merged frame, which has ``size`` bytes of the payload from ``at`` on."""
    packet = (IPv6 if frame[_ETHERNET] >> 4 == 6 else IP)(bytes(frame[_ETHERNET:headers]))
    layer = packet
    while isinstance(layer, IP | IPv6):  # a tunnel has two IP headers
        if isinstance(layer, IP):
            layer.id, layer.len, layer.chksum = (layer.id + index) & 0xFFFF, None, None
        else:
            layer.plen = None
        layer = layer.payload
    layer.chksum = None
    if isinstance(layer, TCP):
        layer.seq += at
    else:
        layer.len = None
    return bytes(frame[:_ETHERNET]) + bytes(packet / Raw(bytes(frame[headers + at :][:size])))
