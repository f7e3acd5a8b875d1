"""Netlink messages for an nftables table with source NAT rules (linux/netfilter/nf_tables.h).

The messages create the equivalent of this, for one IP version::

    table ip NAME {
        chain postrouting {
            type nat hook postrouting priority srcnat - 1
            ct state invalid comment "…"
            oif != "lo" ip daddr != 192.0.2.80 meta l4proto tcp ct original ip daddr 192.0.2.80 ct original proto-dst 80
                masquerade to :1024-65535 fully-random comment "…"
        }
    }

A UDP flow keeps its source port only as long as its tracking entry, by default 30 s without replies. An earlier rule therefore
gives the entry the timeout of IPVS:

    ct timeout udp_300 { protocol udp; policy = { unreplied: 300, replied: 300 } }
    oif != "lo" … meta l4proto udp … limit rate 1638/minute burst 8192 packets ct timeout set "udp_300" comment "…"
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from ipaddress import ip_address
from typing import Final

from relevo.wire.firewall import nftables
from relevo.wire.firewall.nftables_changes import SUBSYSTEM, Change, comment, expression, load_payload, number, table_header
from relevo.wire.firewall.snat_rule import (
    MAP_ADDRESSES,
    PORTS_SPECIFIED,
    RANDOM_PORTS,
    SOURCE_PORTS,
    TRACKING_COMMENT,
    UDP,
    SnatRule,
    parse_rule,
)
from relevo.wire.netlink import CREATE, LIST, Message, attribute, message, nested, text

_CHAIN: Final = "postrouting"
_PRIORITY: Final = 99
"""Before the host's own source NAT, because only the first matching rule takes effect."""
LONG_UDP_FLOWS: Final = 8192
"""The flows of a service that get the timeout of IPVS at once, and again within each such timeout.

Without a limit, the finished queries of a DNS service would occupy all source ports at about 200 queries per second.
"""
_TIMEOUT_COMMENT: Final = "keeps the source port for the UDP timeout of IPVS"

_NEWTABLE, _DELTABLE, _NEWCHAIN, _NEWRULE, _GETRULE, _DELRULE, _NEWOBJ = 0, 2, 3, 6, 7, 8, 18
_OBJ_NAME, _OBJ_TYPE, _OBJ_DATA, _OBJREF_TYPE, _OBJREF_NAME, _OBJECT_CT_TIMEOUT = 2, 3, 4, 1, 2, 7
_TIMEOUT_L3PROTO, _TIMEOUT_L4PROTO, _TIMEOUT_DATA, _UDP_UNREPLIED, _UDP_REPLIED = 1, 2, 3, 1, 2
_LIMIT_RATE, _LIMIT_UNIT, _LIMIT_BURST = 1, 2, 3
_NLM_F_APPEND: Final = 0x800
_CHAIN_NAME, _CHAIN_HOOK, _CHAIN_TYPE, _HOOK_HOOKNUM, _HOOK_PRIORITY = 3, 4, 7, 1, 2
_RULE_CHAIN, _RULE_EXPRESSIONS, _RULE_USERDATA = 2, 4, 7
_DREG, _KEY, _DATA_VALUE, _IMMEDIATE_DATA, _NUMGEN_MODULUS, _NUMGEN_TYPE, _MASQ_FLAGS = 1, 2, 1, 2, 2, 3, 1
_CMP_SREG, _CMP_OP, _CMP_DATA = 1, 2, 3
_NAT_TYPE, _NAT_FAMILY, _NAT_REG_ADDR_MIN, _NAT_REG_PROTO_MIN, _NAT_REG_PROTO_MAX, _NAT_FLAGS = 1, 2, 3, 5, 6, 7
_MASQ_REG_PROTO_MIN, _MASQ_REG_PROTO_MAX = 2, 3
_FIRST_PORT_REGISTER, _LAST_PORT_REGISTER = 2, 3
_CT_DIRECTION, _ORIGINAL, _REPLY = 3, 0, 1

_EQUAL, _NOT_EQUAL, _AT_MOST, _AT_LEAST = 0, 1, 3, 5
_META_MARK, _META_OIF, _META_L4PROTO = 3, 5, 16
_CT_STATE, _CT_PROTO_SRC, _CT_PROTO_DST = 0, 11, 12
_CT_DST_IP: Final = {4: 20, 6: 22}
_FAMILY: Final = {4: 2, 6: 10}
_DESTINATION_OFFSET: Final = {4: 16, 6: 24}
_REGISTER, _NETWORK_HEADER, _LOOPBACK_INDEX, _STATE_INVALID, _INCREMENTAL, _SNAT = 1, 1, 1, 1, 0, 0


def replace(
    version: int, name: str, rules: Sequence[SnatRule] | None, udp_timeout_s: int = 0, source_ports: range = SOURCE_PORTS
) -> list[Change]:
    """Return the changes that replace the table, or delete it if ``rules`` is ``None``. Timeout 0 is the firewall's own."""
    table = table_header(name, ipv6=version == 6)
    changes = [Change(_NEWTABLE, CREATE, table)]  # deleting a missing table would fail
    if rules is None:
        return [*changes, Change(_DELTABLE, 0, table)]
    hook = nested(_CHAIN_HOOK, number(_HOOK_HOOKNUM, nftables.POSTROUTING) + number(_HOOK_PRIORITY, _PRIORITY))
    changes.append(Change(_NEWCHAIN, CREATE, table + text(_CHAIN_NAME, _CHAIN) + hook + text(_CHAIN_TYPE, "nat")))
    chain = table + text(_RULE_CHAIN, _CHAIN)
    changes.append(Change(_DELRULE, 0, chain))
    changes.append(_append(chain, _load("ct", _CT_STATE) + _compare(_host_order(_STATE_INVALID)), TRACKING_COMMENT))
    if udp_timeout_s:
        changes.append(_timeout_object(table, version, udp_timeout_s))
        for selector in dict.fromkeys(rule._replace(every=1, source="") for rule in rules if rule.is_udp):
            expressions = b"".join(_conditions(version, selector)) + _set_timeout(udp_timeout_s)
            changes.append(_append(chain, expressions, _TIMEOUT_COMMENT))
    for rule in rules:
        expressions = b"".join(_conditions(version, rule)) + _translation(version, rule.source, source_ports)
        changes.append(_append(chain, expressions, rule.comment))
    return changes


def list_rules(sequence: int, version: int, name: str) -> bytes:
    return message(SUBSYSTEM << 8 | _GETRULE, LIST, sequence, table_header(name, ipv6=version == 6) + text(_RULE_CHAIN, _CHAIN))


def read_rules(replies: Sequence[Message]) -> list[SnatRule] | None:
    """Decode the replies to ``list_rules``; ``None`` if the table is missing or was flushed."""
    if not replies:
        return None
    translating = (reply for reply in replies[1:] if nftables.comment_of(reply) != _TIMEOUT_COMMENT)
    return [parse_rule(nftables.comment_of(reply), _source_of(reply)) for reply in translating]


def _source_of(rule: Message) -> str:
    immediates = (fields for name, fields in nftables.expressions_of(rule) if name == "immediate")
    constants = (nftables.read_constant(fields.get(_IMMEDIATE_DATA)) for fields in immediates)
    return next((str(ip_address(constant)) for constant in constants if len(constant) in (4, 16)), "")  # the others are ports


def _append(chain: bytes, expressions: bytes, description: str) -> Change:
    body = chain + nested(_RULE_EXPRESSIONS, expressions) + comment(_RULE_USERDATA, description)
    return Change(_NEWRULE, CREATE | _NLM_F_APPEND, body)


def _conditions(version: int, rule: SnatRule) -> Iterator[bytes]:
    yield _load("meta", _META_OIF) + _compare(_host_order(_LOOPBACK_INDEX), _NOT_EQUAL)
    destination = ip_address(rule.server.address or rule.virtual).packed
    yield load_payload(_REGISTER, _NETWORK_HEADER, _DESTINATION_OFFSET[version], len(destination))
    yield _compare(destination, _EQUAL if rule.server.address else _NOT_EQUAL)
    yield _load("meta", _META_L4PROTO) + _compare(bytes([rule.protocol]))
    if rule.mark:
        yield _load("meta", _META_MARK) + _compare(_host_order(rule.mark))
    else:
        yield _load("ct", _CT_DST_IP[version], _ORIGINAL) + _compare(ip_address(rule.virtual).packed)
        yield _load("ct", _CT_PROTO_DST, _ORIGINAL) + _compare_ports(rule.ports)
    if rule.server.port:
        yield _load("ct", _CT_PROTO_SRC, _REPLY) + _compare(rule.server.port.to_bytes(2))
    if rule.every > 1:
        yield expression(
            "numgen", number(_DREG, _REGISTER) + number(_NUMGEN_MODULUS, rule.every) + number(_NUMGEN_TYPE, _INCREMENTAL)
        )
        yield _compare(_host_order(0))


def _translation(version: int, source: str, source_ports: range) -> bytes:
    first, last = source_ports[0], source_ports[-1]
    ports = _immediate(_FIRST_PORT_REGISTER, first.to_bytes(2)) + _immediate(_LAST_PORT_REGISTER, last.to_bytes(2))
    if not source:
        masq = number(_MASQ_REG_PROTO_MIN, _FIRST_PORT_REGISTER) + number(_MASQ_REG_PROTO_MAX, _LAST_PORT_REGISTER)
        return ports + expression("masq", masq + number(_MASQ_FLAGS, PORTS_SPECIFIED | RANDOM_PORTS))
    nat = number(_NAT_TYPE, _SNAT) + number(_NAT_FAMILY, _FAMILY[version]) + number(_NAT_REG_ADDR_MIN, _REGISTER)
    nat += number(_NAT_REG_PROTO_MIN, _FIRST_PORT_REGISTER) + number(_NAT_REG_PROTO_MAX, _LAST_PORT_REGISTER)
    nat += number(_NAT_FLAGS, MAP_ADDRESSES | PORTS_SPECIFIED | RANDOM_PORTS)
    return ports + _immediate(_REGISTER, ip_address(source).packed) + expression("nat", nat)


def _timeout_object(table: bytes, version: int, seconds: int) -> Change:
    """The kernel cannot change such an object, so each timeout has its own name."""
    protocols = attribute(_TIMEOUT_L3PROTO, _FAMILY[version].to_bytes(2))
    protocols += attribute(_TIMEOUT_L4PROTO, bytes([UDP]))
    policy = nested(_TIMEOUT_DATA, number(_UDP_UNREPLIED, seconds) + number(_UDP_REPLIED, seconds))
    identity = text(_OBJ_NAME, f"udp_{seconds}") + number(_OBJ_TYPE, _OBJECT_CT_TIMEOUT)
    return Change(_NEWOBJ, CREATE, table + identity + nested(_OBJ_DATA, protocols + policy))


def _set_timeout(seconds: int) -> bytes:
    per_minute = max(1, 60 * LONG_UDP_FLOWS // seconds)
    rate = attribute(_LIMIT_RATE, per_minute.to_bytes(8)) + attribute(_LIMIT_UNIT, (60).to_bytes(8))
    reference = number(_OBJREF_TYPE, _OBJECT_CT_TIMEOUT) + text(_OBJREF_NAME, f"udp_{seconds}")
    return expression("limit", rate + number(_LIMIT_BURST, LONG_UDP_FLOWS)) + expression("objref", reference)


def _immediate(register: int, value: bytes) -> bytes:
    return expression("immediate", number(_DREG, register) + nested(_IMMEDIATE_DATA, attribute(_DATA_VALUE, value)))


def _load(name: str, key: int, direction: int | None = None) -> bytes:
    fields = number(_DREG, _REGISTER) + number(_KEY, key)
    if direction is not None:
        fields += attribute(_CT_DIRECTION, bytes([direction]))
    return expression(name, fields)


def _compare(value: bytes, operator: int = _EQUAL) -> bytes:
    operand = nested(_CMP_DATA, attribute(_DATA_VALUE, value))
    return expression("cmp", number(_CMP_SREG, _REGISTER) + number(_CMP_OP, operator) + operand)


def _compare_ports(ports: range) -> bytes:
    if len(ports) == 1:  # nft could not load a saved copy of such a range
        return _compare(ports[0].to_bytes(2))
    return _compare(ports[0].to_bytes(2), _AT_LEAST) + _compare(ports[-1].to_bytes(2), _AT_MOST)


def _host_order(value: int) -> bytes:
    return value.to_bytes(4, sys.byteorder)
