"""ARP (RFC 826): announcements that update the neighbour caches of a LAN after an address moved, and those of others."""

from __future__ import annotations

import struct
from typing import Final

import msgspec

from relevo.wire.ip import dotted, packed_ipv4

BROADCAST: Final = b"\xff" * 6
ETHERTYPE: Final = 0x0806
_ARP = struct.Struct("!HHBBH6s4s6s4s")
"""Kinds and lengths of the addresses, operation, then hardware and IP address of the sender and of the target."""
_KINDS: Final = (1, 0x0800, 6, 4)
"""Ethernet, IPv4, and the lengths of their addresses."""
_REQUEST: Final = 1
_SHORTEST_FRAME: Final = 60
"""Of Ethernet, without the checksum that the card appends."""


class Claim(msgspec.Struct, frozen=True):
    """The host with ``hardware_address`` says that it has ``address``."""

    hardware_address: bytes
    address: str
    gratuitous: bool  # it is an announcement, not part of a question or an answer
    asks: bool = False  # it is part of a request for another address, so the host need not have heard anybody


def gratuitous_arp(hardware_address: bytes, address: str) -> bytes:
    """Build the Ethernet frame that announces ``address``: a request for it by its owner (RFC 5227 §3, RFC 9568 §8.2.2)."""
    own = packed_ipv4(address)
    return _request(hardware_address, own, BROADCAST, own)  # hosts may ignore a reply for which they have not asked


def probe(hardware_address: bytes, address: str, source: str = "") -> bytes:
    """Build the frame that asks who has ``address``. Without a ``source`` it changes no neighbour's cache (RFC 5227 §2.1.1).

    Omit the source for virtual addresses only: a host that is about to take the address sees a rival in such a probe.
    """
    return _request(hardware_address, packed_ipv4(source) if source else bytes(4), bytes(6), packed_ipv4(address))


def _request(sender_hardware: bytes, sender: bytes, target_hardware: bytes, target: bytes) -> bytes:
    ethernet = BROADCAST + sender_hardware + ETHERTYPE.to_bytes(2, "big")
    body = _ARP.pack(*_KINDS, _REQUEST, sender_hardware, sender, target_hardware, target)
    return (ethernet + body).ljust(_SHORTEST_FRAME, b"\0")


def read_claim(body: bytes) -> Claim | None:
    """Return the sender's addresses in an ARP message; ``None`` if it is not for Ethernet and IPv4, or the sender has none."""
    if len(body) < _ARP.size:
        return None
    *kinds, operation, hardware_address, address, _, target = _ARP.unpack_from(body)
    if tuple(kinds) != _KINDS or not any(address):  # 0.0.0.0 asks whether an address is free (RFC 5227 §2.1)
        return None
    gratuitous = address == target
    return Claim(hardware_address, dotted(address), gratuitous, asks=operation == _REQUEST and not gratuitous)
