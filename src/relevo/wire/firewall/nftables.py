"""Netlink requests that list the chains and rules of nftables, and decoders of the replies (linux/netfilter/nf_tables.h).

``hooks_in_use`` returns the netfilter hooks that have firewall rules. ``source_of`` returns the sources that a rule matches.
A message is a ``struct nfgenmsg`` followed by attributes, whose numbers are in network order.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from typing import Final

from relevo.wire.firewall.evaluate import Source
from relevo.wire.netlink import LIST, Message, attributes, message, read_text, repeated_attributes

CHANGES: Final = 1 << 6
"""The multicast group for change notifications (NFNLGRP_NFTABLES), as a bit in the socket address."""

_NFNL_SUBSYS_NFTABLES: Final = 10 << 8  # the upper byte of a message type selects the netfilter subsystem
_NFT_MSG_NEWCHAIN: Final = _NFNL_SUBSYS_NFTABLES | 3
_NFT_MSG_GETCHAIN: Final = _NFNL_SUBSYS_NFTABLES | 4
_NFT_MSG_GETRULE: Final = _NFNL_SUBSYS_NFTABLES | 7
_NFGENMSG: Final = struct.Struct("B3x")  # the family; version and resource id are 0
_NFPROTO_UNSPEC, _NFPROTO_INET, _NFPROTO_IPV4, _NFPROTO_NETDEV, _NFPROTO_IPV6 = 0, 1, 2, 5, 10
_EMPTY: Final = memoryview(b"")

# -- chains -----------------------------------------------------------------------------------------------------------

PREROUTING, INPUT, FORWARD, POSTROUTING = 0, 1, 2, 4
"""The hooks of IP packets (NF_INET_…)."""
_NF_INET_INGRESS, _NF_NETDEV_INGRESS = 5, 0  # each family has its own hook numbers
_NF_DROP: Final = 0
_NFTA_CHAIN_TABLE, _NFTA_CHAIN_NAME, _NFTA_CHAIN_HOOK = 1, 3, 4
_NFTA_CHAIN_POLICY, _NFTA_CHAIN_USE, _NFTA_CHAIN_TYPE = 5, 6, 7
_NFTA_HOOK_HOOKNUM: Final = 1


def list_chains(sequence: int) -> bytes:
    return message(_NFT_MSG_GETCHAIN, LIST, sequence, _NFGENMSG.pack(_NFPROTO_UNSPEC))


def hooks_in_use(replies: Iterable[Message]) -> Iterator[int]:
    """Yield the hooks that have rules for IP packets, from the replies to ``list_chains``.

    Ingress is reported as ``PREROUTING``. At ``POSTROUTING`` only source NAT is reported. Bridge and ARP chains are ignored.
    """
    for reply in replies:
        if reply.type != _NFT_MSG_NEWCHAIN:
            continue
        chain = attributes_of(reply)
        hook_number = attributes(chain.get(_NFTA_CHAIN_HOOK, _EMPTY)).get(_NFTA_HOOK_HOOKNUM)
        if hook_number is None or not _has_effect(chain):  # a chain without a hook is only the target of jumps
            continue
        family, hook = family_of(reply), read_number(hook_number)
        is_nat = read_text(chain.get(_NFTA_CHAIN_TYPE)) == "nat"
        if (family, hook) in ((_NFPROTO_INET, _NF_INET_INGRESS), (_NFPROTO_NETDEV, _NF_NETDEV_INGRESS)):
            yield PREROUTING
        elif family in (_NFPROTO_INET, _NFPROTO_IPV4, _NFPROTO_IPV6) and (hook != POSTROUTING or is_nat):
            yield hook


def describe_chain(chain: Message) -> tuple[str, str, str]:
    """Return the table, the name and the type of a chain."""
    fields = attributes_of(chain)
    table, name, kind = (read_text(fields.get(number)) for number in (_NFTA_CHAIN_TABLE, _NFTA_CHAIN_NAME, _NFTA_CHAIN_TYPE))
    return table, name, kind


def _has_effect(chain: dict[int, memoryview]) -> bool:
    """Whether a base chain has rules, according to its use count, or has a drop policy."""
    drops = _NFTA_CHAIN_POLICY in chain and read_number(chain[_NFTA_CHAIN_POLICY]) == _NF_DROP
    return drops or read_number(chain.get(_NFTA_CHAIN_USE)) > 0


# -- rules ------------------------------------------------------------------------------------------------------------

_NFTA_RULE_EXPRESSIONS, _NFTA_RULE_USERDATA = 4, 7
_NFTA_EXPR_NAME, _NFTA_EXPR_DATA = 1, 2
_NFTA_PAYLOAD_BASE, _NFTA_PAYLOAD_OFFSET = 2, 3
_NFTA_BITWISE_MASK: Final = 4
_NFTA_CMP_OP, _NFTA_CMP_DATA = 2, 3
_NFTA_DATA_VALUE: Final = 1
_NFTA_MATCH_NAME: Final = 1
_NFT_PAYLOAD_LL_HEADER, _NFT_PAYLOAD_NETWORK_HEADER = 0, 1
_NFT_CMP_EQ: Final = 0
_SOURCE_SIZE_AT_OFFSET: Final = {12: 4, 8: 16}  # in the headers of IPv4 and of IPv6


def list_all_rules(sequence: int) -> bytes:
    return message(_NFT_MSG_GETRULE, LIST, sequence, _NFGENMSG.pack(_NFPROTO_UNSPEC))


def reads_ethernet_header(rule: Message) -> bool:
    """Depending on its version, iptables-nft writes ``-m mac`` as a match or as a payload expression."""
    for name, fields in expressions_of(rule):
        if name == "payload" and read_number(fields.get(_NFTA_PAYLOAD_BASE)) == _NFT_PAYLOAD_LL_HEADER:
            return True
        if name == "match" and read_text(fields.get(_NFTA_MATCH_NAME)) == "mac":
            return True
    return False


def source_of(rule: Message) -> Source | None:
    """Return the source prefix that a rule matches; ``None`` unless it has these expressions, as nft and iptables write them:

    * ``payload`` loads the source address, or only as many bytes as the prefix has;
    * ``bitwise`` masks it, if necessary;
    * ``cmp`` tests it for equality.
    """
    address_size = 0  # stays 0 unless the source address is loaded
    mask = b""
    for name, fields in expressions_of(rule):
        if name == "payload" and read_number(fields.get(_NFTA_PAYLOAD_BASE)) == _NFT_PAYLOAD_NETWORK_HEADER:
            address_size = _SOURCE_SIZE_AT_OFFSET.get(read_number(fields.get(_NFTA_PAYLOAD_OFFSET)), 0)
            mask = b""
        elif name == "bitwise":
            mask = read_constant(fields.get(_NFTA_BITWISE_MASK))
        elif name == "cmp" and address_size and read_number(fields.get(_NFTA_CMP_OP)) == _NFT_CMP_EQ:
            address = read_constant(fields.get(_NFTA_CMP_DATA))
            mask = mask or b"\xff" * len(address)
            return Source(_pad_or_truncate(address, address_size), _pad_or_truncate(mask, address_size))
        else:
            address_size = 0
    return None


def comment_of(rule: Message) -> str:
    return read_text(attributes_of(rule).get(_NFTA_RULE_USERDATA, _EMPTY)[2:])  # after its type and length


def expressions_of(rule: Message) -> Iterator[tuple[str, dict[int, memoryview]]]:
    for item in repeated_attributes(attributes_of(rule).get(_NFTA_RULE_EXPRESSIONS, _EMPTY)):
        expression = attributes(item)
        yield read_text(expression.get(_NFTA_EXPR_NAME)), attributes(expression.get(_NFTA_EXPR_DATA, _EMPTY))


# -- values -----------------------------------------------------------------------------------------------------------


def family_of(reply: Message) -> int:
    return reply.payload[0]


def attributes_of(reply: Message) -> dict[int, memoryview]:
    return attributes(reply.payload[_NFGENMSG.size :])


def read_constant(operand: memoryview | None) -> bytes:
    return bytes(attributes(operand or _EMPTY).get(_NFTA_DATA_VALUE, b""))


def read_number(value: memoryview | None) -> int:
    return int.from_bytes(value or b"", "big")


def _pad_or_truncate(value: bytes, size: int) -> bytes:
    return value.ljust(size, b"\0")[:size]
