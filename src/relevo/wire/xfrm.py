"""IPsec policies of the kernel (linux/xfrm.h): where packets to a network may not leave as they are."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final

from relevo.wire.netlink import LIST, Fault, Malformed, Message, attributes, message, unpack

NEW_POLICY: Final = 19
GET_POLICY: Final = 21
POLICY_CHANGES: Final = 1 << 3
"""The multicast group that tells of changes (XFRMNLGRP_POLICY), as a bit of a socket's address."""
_IPV4, _IPV6 = 2, 10
_OUT, _ALLOW = 1, 0
_XFRMA_TMPL, _XFRMA_MARK, _XFRMA_IF_ID = 5, 21, 31
_PROTOCOLS: Final = frozenset((0, 1, 4, 6, 17, 41, 58))
"""Any, and those that a plane sends: ICMP, TCP, UDP, and the tunnels of ``lb_kind TUN``."""

_POLICY = struct.Struct("=16s16s8xHBBB3xiI64x32xIIBBBB4x")
"""``xfrm_userpolicy_info``: selector (destination, source, ports, family, lengths of the prefixes, protocol, interface, user),
life times, priority, index, direction, action, flags, share."""
_POLICY_ID: Final = 64
"""Bytes of ``xfrm_userpolicy_id``, the header of a request; zeros select every policy."""


def list_policies(sequence: int) -> bytes:
    """Return the request for all policies."""
    return message(GET_POLICY, LIST, sequence, bytes(_POLICY_ID))


def guarded_networks(answers: Iterable[Message], *, by_mark: bool = False) -> Iterator[IPv4Network | IPv6Network]:
    """Return the destinations of policies that may encrypt or block what a plane sends, from the answers to ``list_policies``.

    A VPN by routes has a policy for every address, which holds only for what its interface sends: by ``if_id``, or by a mark
    (VTI). ``by_mark`` asks for the latter alone, since a firewall can set the mark too.
    """
    for answer in answers:
        if answer.type != NEW_POLICY:
            continue
        destination, _, family, length, _, protocol, *_, direction, action, _, _ = unpack(_POLICY, answer.payload, "policy")
        if direction != _OUT or family not in (_IPV4, _IPV6) or protocol not in _PROTOCOLS:
            continue
        if length > (32 if family == _IPV4 else 128):
            raise Malformed(Fault.VALUE, "the prefix of a policy")
        details = attributes(answer.payload[_POLICY.size :])
        if any(details.get(_XFRMA_IF_ID, b"")) or (action == _ALLOW and _XFRMA_TMPL not in details):  # the latter is a bypass
            continue
        is_by_mark = length == 0 and any(details.get(_XFRMA_MARK, b"")[:4])  # the mark's value; its mask follows
        if is_by_mark == by_mark:
            # The field has room for an IPv6 address; one of IPv4 is in its first four bytes.
            yield ip_network((destination[:4] if family == _IPV4 else destination, length), strict=False)
