"""Fragmentation and checksum completion, compared with scapy."""

import pytest
from scapy.layers.inet import IP, TCP, UDP, fragment, in4_pseudoheader
from scapy.layers.inet6 import IPv6, IPv6ExtHdrFragment, fragment6
from scapy.utils import checksum

from relevo.wire.refragment import complete_checksum, fragment_packet

FOUR, SIX = IP(src="192.0.2.1", dst="192.0.2.2", id=77), IPv6(src="2001:db8::1", dst="2001:db8::2")
DATAGRAM = UDP(sport=7, dport=9) / (bytes(range(251)) * 12)


def test_fragments_match_scapy():
    assert fragment_packet(bytes(FOUR / DATAGRAM), 1500, 5) == [bytes(piece) for piece in fragment(FOUR / DATAGRAM, 1480)]
    six = fragment6(SIX / IPv6ExtHdrFragment(id=5) / DATAGRAM, 1280)
    assert fragment_packet(bytes(SIX / DATAGRAM), 1280, 5) == [bytes(piece) for piece in six]


def test_packet_that_fits_is_not_fragmented():
    packet = bytes(SIX / DATAGRAM)
    assert fragment_packet(packet, len(packet), 5) == [packet]


@pytest.mark.parametrize("transport", [TCP(), UDP()], ids=["TCP", "UDP"])
def test_only_an_offloaded_checksum_is_completed(transport):
    right = bytes(FOUR / transport / b"odd")
    partial, wrong = IP(right), IP(right)
    partial.payload.chksum = checksum(in4_pseudoheader(partial.proto, partial, len(right) - 20)) ^ 0xFFFF
    wrong.payload.chksum = 1
    assert [complete_checksum(bytes(packet)) for packet in (partial, right, wrong)] == [right, right, bytes(wrong)]
