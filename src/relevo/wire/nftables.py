"""Chains of nftables (linux/netfilter/nf_tables.h): which of netfilter's hooks have rules."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from relevo.wire.netlink import LIST, Message, attributes, message

_SUBSYSTEM: Final = 10 << 8
"""All of netfilter shares one netlink protocol: the upper byte of a type says which part is meant."""
_NEW_CHAIN, _GET_CHAIN = _SUBSYSTEM | 3, _SUBSYSTEM | 4
_HEADER: Final = 4
"""Bytes of ``struct nfgenmsg``; zeros ask for every family."""
_NFTA_CHAIN_HOOK, _NFTA_CHAIN_POLICY, _NFTA_CHAIN_USE, _NFTA_CHAIN_TYPE = 4, 5, 6, 7
_NFTA_HOOK_HOOKNUM: Final = 1
_DROP: Final = 0
PREROUTING, INPUT, FORWARD, POSTROUTING = 0, 1, 2, 4
"""The hooks for packets that come in, that are for this node, that it forwards, and that leave."""
_INET, _IPV4, _NETDEV, _IPV6 = 1, 2, 5, 10
_INGRESS: Final = {(_INET, 5), (_NETDEV, 0)}
"""Family and number of the hooks that come between TC and ``PREROUTING``. Each family numbers its hooks itself."""
CHANGES: Final = 1 << 6
"""The multicast group that tells of changes (NFNLGRP_NFTABLES), as a bit of a socket's address."""


def list_chains(sequence: int) -> bytes:
    """Return the request for the chains of all tables."""
    return message(_GET_CHAIN, LIST, sequence, bytes(_HEADER))


def hooks_in_use(answers: Iterable[Message]) -> Iterator[int]:
    """Return the hooks at which IP packets meet rules, from the answers to ``list_chains``.

    Ingress counts as ``PREROUTING``. At ``POSTROUTING`` only source NAT counts. Chains of bridges and of ARP do not.
    """
    for answer in answers:
        chain = attributes(answer.payload[_HEADER:]) if answer.type == _NEW_CHAIN else {}
        hook = attributes(chain.get(_NFTA_CHAIN_HOOK, memoryview(b""))).get(_NFTA_HOOK_HOOKNUM)
        if hook is None:  # only other chains jump to it
            continue
        policy = chain.get(_NFTA_CHAIN_POLICY)
        # The use of a chain with a hook counts its rules. One without rules drops everything if that is its policy.
        if not _number(chain.get(_NFTA_CHAIN_USE)) and (policy is None or _number(policy) != _DROP):
            continue
        family, number = answer.payload[0], _number(hook)
        if (family, number) in _INGRESS:
            yield PREROUTING
        elif family in (_INET, _IPV4, _IPV6) and (number != POSTROUTING or bytes(chain.get(_NFTA_CHAIN_TYPE, b"")) == b"nat\0"):
            yield number


def _number(value: memoryview | None) -> int:
    """Return a number, which nftables sends in network order."""
    return int.from_bytes(value or b"", "big")
