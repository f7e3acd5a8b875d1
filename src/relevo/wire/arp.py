"""ARP (RFC 826): builds gratuitous ARP frames and probes, and decodes the ARP messages of other hosts."""

from __future__ import annotations

import struct
from typing import Final

import msgspec

from relevo.wire.ip import dotted, packed_ipv4

BROADCAST: Final = b"\xff" * 6
ETHERTYPE: Final = 0x0806
_ARP = struct.Struct("!HHBBH6s4s6s4s")
"""Address types and lengths, operation, then the MAC and IP addresses of the sender and of the target."""
_ETHERNET_IPV4: Final = (1, 0x0800, 6, 4)
"""Ethernet, IPv4, and the lengths of their addresses."""
_REQUEST: Final = 1
_MIN_FRAME_SIZE: Final = 60
"""Minimum size of an Ethernet frame, without the checksum that the NIC appends."""


class Claim(msgspec.Struct, frozen=True):
    """A claim that ``address`` belongs to the host with the MAC address ``hardware_address``."""

    hardware_address: bytes
    address: str
    gratuitous: bool  # an announcement, not an ordinary request or reply
    is_request: bool = False  # from a request for another address, which does not prove that the host receives packets
    is_proxied: bool = False  # IPv6 only: a proxy and an anycast address omit the override flag (RFC 4861 §7.2.4)


def gratuitous_arp(hardware_address: bytes, address: str) -> bytes:
    """Build the Ethernet frame that announces ``address``: a request for it by its owner (RFC 5227 §3, RFC 9568 §8.2.2)."""
    own = packed_ipv4(address)
    return _request(hardware_address, own, BROADCAST, own)  # hosts may ignore an unsolicited reply


def probe(hardware_address: bytes, address: str, source: str = "", destination: bytes = BROADCAST) -> bytes:
    """Build an ARP request for ``address``. Without a ``source`` it does not change any ARP cache (RFC 5227 §2.1.1).

    Omit the source only for VIPs: a host that is about to take the address treats such a probe as an address conflict.
    """
    return _request(hardware_address, packed_ipv4(source) if source else bytes(4), bytes(6), packed_ipv4(address), destination)


def _request(sender_mac: bytes, sender: bytes, target_mac: bytes, target: bytes, destination: bytes = BROADCAST) -> bytes:
    ethernet = destination + sender_mac + ETHERTYPE.to_bytes(2, "big")
    body = _ARP.pack(*_ETHERNET_IPV4, _REQUEST, sender_mac, sender, target_mac, target)
    return (ethernet + body).ljust(_MIN_FRAME_SIZE, b"\0")


def read_claim(body: bytes) -> Claim | None:
    """Return the sender's addresses in an ARP message; ``None`` if it is not for Ethernet and IPv4, or the sender has none."""
    if len(body) < _ARP.size:
        return None
    *kinds, operation, hardware_address, address, _, target = _ARP.unpack_from(body)
    if tuple(kinds) != _ETHERNET_IPV4 or not any(address):  # 0.0.0.0 probes whether an address is free (RFC 5227 §2.1)
        return None
    gratuitous = address == target
    return Claim(hardware_address, dotted(address), gratuitous, is_request=operation == _REQUEST and not gratuitous)
