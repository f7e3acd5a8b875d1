"""Chains of nftables (linux/netfilter/nf_tables.h): which hooks have rules, and whose packets a rule is for."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from typing import Final

from relevo.wire.netlink import LIST, Message, attribute, attributes, message

_SUBSYSTEM: Final = 10 << 8
"""All of netfilter shares one netlink protocol: the upper byte of a type says which part is meant."""
_NEW_CHAIN, _GET_CHAIN, _GET_RULE = _SUBSYSTEM | 3, _SUBSYSTEM | 4, _SUBSYSTEM | 7
_HEADER: Final = 4
"""Bytes of ``struct nfgenmsg``; zeros ask for every family."""
_NFTA_CHAIN_HOOK, _NFTA_CHAIN_POLICY, _NFTA_CHAIN_USE, _NFTA_CHAIN_TYPE = 4, 5, 6, 7
_NFTA_CHAIN_TABLE, _NFTA_CHAIN_NAME = 1, 3
_NFTA_HOOK_HOOKNUM: Final = 1
_NFTA_RULE_TABLE, _NFTA_RULE_CHAIN, _NFTA_RULE_EXPRESSIONS = 1, 2, 4
_NFTA_EXPR_NAME, _NFTA_EXPR_DATA, _NFTA_DATA_VALUE = 1, 2, 1
_NFTA_PAYLOAD_BASE, _NFTA_PAYLOAD_OFFSET, _NFTA_BITWISE_MASK, _NFTA_CMP_OP, _NFTA_CMP_DATA = 2, 3, 4, 2, 3
_NETWORK_HEADER, _EQUAL = 1, 0
_SOURCES: Final = {12: 4, 8: 16}
"""Where the headers of IPv4 and IPv6 have their source, and its bytes."""
_DROP: Final = 0
_NOTHING: Final = memoryview(b"")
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
        hook = attributes(chain.get(_NFTA_CHAIN_HOOK, _NOTHING)).get(_NFTA_HOOK_HOOKNUM)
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


def list_rules(chain: Message, sequence: int) -> bytes:
    """Return the request for the rules of a chain, which is an answer to ``list_chains``."""
    names = attributes(chain.payload[_HEADER:])
    table, name = attribute(_NFTA_RULE_TABLE, bytes(names[_NFTA_CHAIN_TABLE])), bytes(names[_NFTA_CHAIN_NAME])
    return message(_GET_RULE, LIST, sequence, bytes((chain.payload[0], 0, 0, 0)) + table + attribute(_NFTA_RULE_CHAIN, name))


def source_of(rule: Message) -> tuple[bytes, bytes] | None:
    """Return address and mask of the sources that a rule is limited to; ``None`` if it is not, or in another way.

    ``nft`` and ``iptables`` write it alike: load the address, or as many bytes as the prefix has; mask it if need be; compare.
    """
    size, mask = 0, b""
    for name, fields in _expressions(rule):
        if name == b"payload\0" and _number(fields.get(_NFTA_PAYLOAD_BASE)) == _NETWORK_HEADER:
            size, mask = _SOURCES.get(_number(fields.get(_NFTA_PAYLOAD_OFFSET)), 0), b""
        elif name == b"bitwise\0":
            mask = _value(fields.get(_NFTA_BITWISE_MASK))
        elif name == b"cmp\0" and size and _number(fields.get(_NFTA_CMP_OP)) == _EQUAL:
            address = _value(fields.get(_NFTA_CMP_DATA))
            return address.ljust(size, b"\0")[:size], (mask or b"\xff" * len(address)).ljust(size, b"\0")[:size]
        else:
            size = 0
    return None


def _expressions(rule: Message) -> Iterator[tuple[bytes, dict[int, memoryview]]]:
    rest = attributes(rule.payload[_HEADER:]).get(_NFTA_RULE_EXPRESSIONS, _NOTHING)
    while rest:  # not by ``attributes``, which keeps only the last of a type: all items of a list have the same
        length = max(4, int.from_bytes(rest[:2], sys.byteorder))
        expression, rest = attributes(rest[4:length]), rest[length:]
        yield bytes(expression.get(_NFTA_EXPR_NAME, b"")), attributes(expression.get(_NFTA_EXPR_DATA, _NOTHING))


def _value(data: memoryview | None) -> bytes:
    return bytes(attributes(data or _NOTHING).get(_NFTA_DATA_VALUE, b""))


def _number(value: memoryview | None) -> int:
    """Return a number, which nftables sends in network order."""
    return int.from_bytes(value or b"", "big")
