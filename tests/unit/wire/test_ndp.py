"""Neighbour solicitations and unsolicited advertisements, compared with scapy."""

import pytest
from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6ND_NS, ICMPv6NDOptDstLLAddr, ICMPv6NDOptSrcLLAddr, IPv6
from scapy.layers.l2 import Ether

from relevo.wire.arp import Claim
from relevo.wire.ndp import neighbour_advertisement, probe, read_claim

MAC = bytes.fromhex("020000000001")


def test_probe_matches_scapy_solicitation():
    headers = Ether(src="02:00:00:00:00:01", dst="33:33:ff:12:00:09") / IPv6(src="fe80::ff:fe00:1", dst="ff02::1:ff12:9")
    assert probe(MAC, "fd00::12:9") == bytes(headers / ICMPv6ND_NS(tgt="fd00::12:9") / ICMPv6NDOptSrcLLAddr(lladdr=headers.src))


def test_router_flag_is_set():
    advertisement = Ether(neighbour_advertisement(MAC, "fd00::9", router=True))[ICMPv6ND_NA]
    assert (advertisement.R, advertisement.S, advertisement.O) == (1, 0, 1)


def test_advertisement_matches_scapy():
    frame = neighbour_advertisement(MAC, "fd00::9")
    read = Ether(frame)
    assert (read.dst, read.src) == ("33:33:00:00:00:01", "02:00:00:00:00:01")
    assert (read[IPv6].src, read[IPv6].dst, read[IPv6].hlim) == ("fd00::9", "ff02::1", 255)
    advertisement = read[ICMPv6ND_NA]
    assert (advertisement.tgt, advertisement.R, advertisement.S, advertisement.O) == ("fd00::9", 0, 0, 1)
    assert read[ICMPv6NDOptDstLLAddr].lladdr == "02:00:00:00:00:01"
    del read[ICMPv6ND_NA].cksum
    del read[IPv6].plen
    assert bytes(Ether(bytes(read))) == frame


@pytest.mark.parametrize("solicited", [False, True])
def test_advertisement_is_decoded_as_a_claim(solicited):
    advertisement = IPv6(src="fe80::1") / ICMPv6ND_NA(tgt="fd00::9", S=solicited) / ICMPv6NDOptDstLLAddr(lladdr=MAC.hex(":"))
    assert read_claim(bytes(advertisement)) == Claim(MAC, "fd00::9", gratuitous=not solicited)


def test_packet_other_than_an_advertisement_with_a_mac_address_is_ignored():
    packet = neighbour_advertisement(MAC, "fd00::9")[14:]
    assert read_claim(packet) == Claim(MAC, "fd00::9", gratuitous=True)
    assert [read_claim(packet[:length]) for length in range(len(packet))] == [None] * len(packet)
    assert read_claim(bytes(IPv6() / ICMPv6ND_NS(tgt="fd00::9") / ICMPv6NDOptSrcLLAddr(lladdr=MAC.hex(":")))) is None
    assert read_claim(bytes(IPv6() / ICMPv6ND_NA(tgt="fd00::9") / ICMPv6NDOptSrcLLAddr(lladdr=MAC.hex(":")))) is None


def test_routed_advertisement_is_ignored():
    advertisement = ICMPv6ND_NA(tgt="fd00::9") / ICMPv6NDOptDstLLAddr(lladdr=MAC.hex(":"))
    assert read_claim(bytes(IPv6(src="2001:db8::7", dst="fd00::9", hlim=254) / advertisement)) is None


def test_advertisement_without_the_override_flag_is_from_a_proxy():
    packet = bytearray(neighbour_advertisement(MAC, "fd00::9")[14:])
    packet[44] = 0x40  # only the solicited flag
    assert read_claim(bytes(packet)) == Claim(MAC, "fd00::9", gratuitous=False, is_proxied=True)
