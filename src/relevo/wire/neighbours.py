"""Entries of the kernel's table of neighbours over rtnetlink (linux/neighbour.h): who has which hardware address on a link.

The kernel asks a silent neighbour only after a minute. Whoever wants to know sooner sets the state of the entry to PROBE.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from ipaddress import ip_address
from typing import Final

from relevo.wire.netlink import ASK, CREATE, LIST, REPLACE, Message, attribute, attributes, message, read_u32, unpack
from relevo.wire.rtnetlink import INET, INET6

NEW: Final = 28
GET: Final = 30
_NDA_DST: Final = 1
_NDA_IFINDEX: Final = 8
_USE: Final = 0x01
"""``NTF_USE``: the kernel does what it does when it has a packet for the neighbour."""
REACHABLE: Final = 0x02
_PROBE: Final = 0x10
FAILED: Final = 0x20
LEARNT: Final = REACHABLE | 0x04 | 0x08
"""``NUD_REACHABLE``, ``NUD_STALE``, ``NUD_DELAY``: the kernel has learnt the entry, and believes in it for now."""

_HEADER: Final = struct.Struct("=B3xiHBB")
"""``ndmsg``: family, link, state, flags, type."""
_GET_ROUTE: Final = 26
_ROUTE: Final = struct.Struct("=BB10x")
"""``rtmsg``: family, and length of the destination."""
_RTA_DST, _RTA_OIF, _RTA_GATEWAY = 1, 4, 5
_FAR: Final = {False: ip_address("203.0.113.255"), True: ip_address("2001:db8:ffff::1")}
"""Addresses for documentation (RFC 5737, RFC 3849): only a default route leads there. Nothing is sent to them."""


def ask(number: int, link: int, address: str) -> bytes:
    """Return the request for one entry (Linux 5.0)."""
    return message(GET, ASK, number, _entry(link, address, 0))


def probe(number: int, link: int, address: str) -> bytes:
    """Return the request to ask the neighbour whether he is still there."""
    return message(NEW, ASK | REPLACE, number, _entry(link, address, _PROBE))


def resolve(number: int, link: int, address: str) -> bytes:
    """Return the request to ask the link for a neighbour who is not known."""
    return message(NEW, ASK | CREATE, number, _entry(link, address, 0, _USE))


def list_link(number: int, link: int, *, ipv6: bool) -> bytes:
    """Return the request for the entries of a link."""
    of_link = attribute(_NDA_IFINDEX, struct.pack("=I", link))
    return message(GET, LIST, number, _HEADER.pack(INET6 if ipv6 else INET, 0, 0, 0, 0) + of_link)


def learnt(answers: Iterable[Message], most: int) -> list[str]:
    """Return the addresses of some entries that the kernel believes in, those first that have answered lately."""
    entries = [(state, answer) for answer in answers if (state := state_of((answer,))) & LEARNT]
    entries.sort(key=lambda entry: entry[0] != REACHABLE)
    return [str(ip_address(bytes(attributes(answer.payload[_HEADER.size :])[_NDA_DST]))) for _, answer in entries[:most]]


def ask_default_route(number: int, *, ipv6: bool) -> bytes:
    """Return the request for the default route: a look-up, as a listing may have a million routes."""
    far = _FAR[ipv6]
    header = _ROUTE.pack(INET6 if ipv6 else INET, far.max_prefixlen)
    return message(_GET_ROUTE, ASK, number, header + attribute(_RTA_DST, far.packed))


def gateways(answers: Iterable[Message], link: int) -> list[str]:
    """Return the gateways of those routes that leave by a link."""
    routes = (attributes(answer.payload[_ROUTE.size :]) for answer in answers)
    return [str(ip_address(bytes(r[_RTA_GATEWAY]))) for r in routes if _RTA_GATEWAY in r and read_u32(r.get(_RTA_OIF)) == link]


def state_of(answers: Iterable[Message]) -> int:
    """Return the state of an entry, 0 if it has none."""
    for answer in answers:
        _family, _link, state, _flags, _type = unpack(_HEADER, answer.payload, "neighbour")
        if answer.type == NEW:
            return int(state)
    return 0


def _entry(link: int, address: str, state: int, flags: int = 0) -> bytes:
    family = INET6 if ":" in address else INET
    return _HEADER.pack(family, link, state, flags, 0) + attribute(_NDA_DST, ip_address(address).packed)
