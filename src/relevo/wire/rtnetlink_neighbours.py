"""Encodes and decodes the rtnetlink messages for the kernel's neighbour table, its ARP and NDP cache (linux/neighbour.h).

An entry is identified by the index of its interface, ``link``, and an IP address. Its state shows whether the neighbour is
reachable. ``probe`` and ``resolve`` trigger a check, and ``get_entry`` then returns the result: REACHABLE or FAILED.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from ipaddress import ip_address
from typing import Final

from relevo.wire.netlink import ACKED_REQUEST, CREATE, LIST, REPLACE, Message, attribute, attributes, message, u32, unpack
from relevo.wire.rtnetlink import INET, INET6

# States of an entry (NUD_…).
NONE: Final = 0x00
REACHABLE: Final = 0x02
STALE: Final = 0x04
DELAY: Final = 0x08
PROBE: Final = 0x10
FAILED: Final = 0x20
LEARNT: Final = REACHABLE | STALE | DELAY
"""The kernel has learnt the MAC address from the neighbour, and still uses it."""

_RTM_NEWNEIGH, _RTM_GETNEIGH = 28, 30
_NDA_DST, _NDA_IFINDEX = 1, 8
_NTF_USE: Final = 0x01
"""Makes the kernel act as if it had a packet for the neighbour."""
_NDMSG: Final = struct.Struct("=B3xiHBx")  # family, link, state, flags


def get_entry(sequence: int, link: int, address: str) -> bytes:
    """Return the request for one entry; it needs Linux 5.0."""
    return message(_RTM_GETNEIGH, ACKED_REQUEST, sequence, _entry(link, address))


def probe(sequence: int, link: int, address: str) -> bytes:
    """Return the request that makes the kernel probe whether a known neighbour is still reachable."""
    return message(_RTM_NEWNEIGH, ACKED_REQUEST | REPLACE, sequence, _entry(link, address, state=PROBE))


def resolve(sequence: int, link: int, address: str) -> bytes:
    """Return the request that makes the kernel resolve an unknown neighbour by querying the whole link."""
    return message(_RTM_NEWNEIGH, ACKED_REQUEST | CREATE, sequence, _entry(link, address, flags=_NTF_USE))


def list_entries(sequence: int, link: int, *, ipv6: bool) -> bytes:
    header = _NDMSG.pack(INET6 if ipv6 else INET, 0, NONE, 0)
    return message(_RTM_GETNEIGH, LIST, sequence, header + u32(_NDA_IFINDEX, link))


def _entry(link: int, address: str, *, state: int = NONE, flags: int = 0) -> bytes:
    family = INET6 if ":" in address else INET
    return _NDMSG.pack(family, link, state, flags) + attribute(_NDA_DST, ip_address(address).packed)


def state_of(reply: Message) -> int:
    """Return the state of an entry; ``NONE`` if the message is not an entry."""
    _family, _link, state, _flags = unpack(_NDMSG, reply.payload, "neighbour")
    return int(state) if reply.type == _RTM_NEWNEIGH else NONE


def learnt_addresses(replies: Iterable[Message], limit: int) -> list[str]:
    """Return the addresses of up to ``limit`` entries that are ``LEARNT``, the reachable neighbours first."""
    entries = [reply for reply in replies if state_of(reply) & LEARNT]
    entries.sort(key=lambda entry: state_of(entry) != REACHABLE)
    return [_address_of(entry) for entry in entries[:limit]]


def _address_of(entry: Message) -> str:
    packed = attributes(entry.payload[_NDMSG.size :])[_NDA_DST]
    return str(ip_address(bytes(packed)))
