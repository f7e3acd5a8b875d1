"""Entries of the kernel's table of neighbours over rtnetlink (linux/neighbour.h): who has which hardware address on a link.

The kernel asks a silent neighbour only after a minute. Whoever wants to know sooner sets the state of the entry to PROBE.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from ipaddress import ip_address
from typing import Final

from relevo.wire.netlink import ASK, CREATE, REPLACE, Fault, Malformed, Message, attribute, message
from relevo.wire.rtnetlink import INET, INET6

NEW: Final = 28
GET: Final = 30
_NDA_DST: Final = 1
_USE: Final = 0x01
"""``NTF_USE``: the kernel does what it does when it has a packet for the neighbour."""
REACHABLE: Final = 0x02
_PROBE: Final = 0x10
FAILED: Final = 0x20
LEARNT: Final = REACHABLE | 0x04 | 0x08
"""``NUD_REACHABLE``, ``NUD_STALE``, ``NUD_DELAY``: the kernel has learnt the entry, and believes in it for now."""

_HEADER: Final = struct.Struct("=B3xiHBB")
"""``ndmsg``: family, link, state, flags, type."""


def ask(number: int, link: int, address: str) -> bytes:
    """Return the request for one entry (Linux 5.0)."""
    return message(GET, ASK, number, _entry(link, address, 0))


def probe(number: int, link: int, address: str) -> bytes:
    """Return the request to ask the neighbour whether he is still there."""
    return message(NEW, ASK | REPLACE, number, _entry(link, address, _PROBE))


def resolve(number: int, link: int, address: str) -> bytes:
    """Return the request to ask the link for a neighbour who is not known."""
    return message(NEW, ASK | CREATE, number, _entry(link, address, 0, _USE))


def state_of(answers: Iterable[Message]) -> int:
    """Return the state of an entry, 0 if it has none."""
    for answer in answers:
        if len(answer.payload) < _HEADER.size:
            raise Malformed(Fault.TRUNCATED, "neighbour")
        if answer.type == NEW:
            return int(_HEADER.unpack_from(answer.payload)[2])
    return 0


def _entry(link: int, address: str, state: int, flags: int = 0) -> bytes:
    family = INET6 if ":" in address else INET
    return _HEADER.pack(family, link, state, flags, 0) + attribute(_NDA_DST, ip_address(address).packed)
