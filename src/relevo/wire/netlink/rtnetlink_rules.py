"""Encodes and decodes the rtnetlink messages for the rules of policy routing (linux/fib_rules.h).

    RTM_NEWRULE    ip rule add from 10.0.0.0/8 iif eth0 lookup 5 pref 100
                   struct fib_rule_hdr  FRA_SRC=10.0.0.0  FRA_IIFNAME="eth0"  FRA_TABLE=5  FRA_PRIORITY=100  …

A rule has the protocol ``origin``, by default "keepalived", and ``decode_rules`` skips all others. A field of ``Rule`` that is
exactly one attribute needs only a row in ``_FIELDS``, which serves both directions.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from ipaddress import ip_network
from typing import Any, Final, NamedTuple

from relevo.model.routes import MAIN_TABLE, PROTOCOL, Rule
from relevo.wire.netlink import (
    ACKED_REQUEST,
    ADD,
    LIST,
    Fault,
    Malformed,
    Message,
    attribute,
    attributes,
    message,
    read_text,
    read_u32,
    text,
    u32,
    unpack,
)
from relevo.wire.netlink.rtnetlink import INET, INET6
from relevo.wire.netlink.rtnetlink_routes import read_network

NEW_RULE, DELETE_RULE, GET_RULE = 32, 33, 34

_RULE = struct.Struct("=BBBBBxxBI")
"""``fib_rule_hdr``: family, lengths of destination and source, tos, table, action, flags."""
_ACTIONS: Final = {"table": 1, "goto": 2, "nop": 3, "blackhole": 6, "unreachable": 7, "prohibit": 8}
_ACTION_NAMES: Final = {number: name for name, number in _ACTIONS.items()}
_FIB_RULE_INVERT: Final = 2
_FRA_DST, _FRA_SRC, _FRA_PRIORITY, _FRA_FWMARK, _FRA_TABLE, _FRA_FWMASK, _FRA_PROTOCOL = 1, 2, 6, 10, 15, 16, 21
_PER_FLOW: Final = frozenset((22, 23, 24, 25))  # FRA_IP_PROTO, FRA_SPORT_RANGE, FRA_DPORT_RANGE, FRA_DSCP
_ALL_BITS: Final = 2**32 - 1

_BOOLEAN: Final = struct.Struct("?")
_U8: Final = struct.Struct("B")
_U32: Final = struct.Struct("=I")
_U64_BIG_ENDIAN: Final = struct.Struct(">Q")
_PORT_RANGE: Final = struct.Struct("=HH")
_USER_RANGE: Final = struct.Struct("=II")


class _Field(NamedTuple):
    """A field of ``Rule`` that maps to one netlink attribute of type ``kind``. ``layout`` packs its numbers; a text has none.

    ``read`` repeats the name as code, so that mypy checks it and the test for unused model fields finds it.
    """

    name: str
    kind: int
    read: Callable[[Rule], Any]
    layout: struct.Struct | None = None

    def encode(self, value: Any) -> bytes:
        if self.layout is None:
            return text(self.kind, value)
        return attribute(self.kind, self.layout.pack(*value) if isinstance(value, tuple) else self.layout.pack(value))

    def decode(self, data: memoryview) -> Any:
        if self.layout is None:
            return read_text(data)
        if len(data) != self.layout.size:
            raise Malformed(Fault.ATTRIBUTE_SIZE, "rule")
        values = self.layout.unpack(data)
        return values if len(values) > 1 else values[0]


_FIELDS: Final = (
    _Field("incoming", 3, lambda rule: rule.incoming),  # FRA_IIFNAME
    _Field("target", 4, lambda rule: rule.target, _U32),  # FRA_GOTO
    _Field("realms", 11, lambda rule: rule.realms, _U32),  # FRA_FLOW
    _Field("tunnel", 12, lambda rule: rule.tunnel, _U64_BIG_ENDIAN),  # FRA_TUN_ID
    _Field("suppress_group", 13, lambda rule: rule.suppress_group, _U32),  # FRA_SUPPRESS_IFGROUP
    _Field("suppress_prefix_length", 14, lambda rule: rule.suppress_prefix_length, _U32),  # FRA_SUPPRESS_PREFIXLEN
    _Field("outgoing", 17, lambda rule: rule.outgoing),  # FRA_OIFNAME
    _Field("l3mdev", 19, lambda rule: rule.l3mdev, _BOOLEAN),  # FRA_L3MDEV
    _Field("users", 20, lambda rule: rule.users, _USER_RANGE),  # FRA_UID_RANGE
    _Field("ip_protocol", 22, lambda rule: rule.ip_protocol, _U8),  # FRA_IP_PROTO
    _Field("source_ports", 23, lambda rule: rule.source_ports, _PORT_RANGE),  # FRA_SPORT_RANGE
    _Field("destination_ports", 24, lambda rule: rule.destination_ports, _PORT_RANGE),  # FRA_DPORT_RANGE
)
_MATCHES_ALL: Final = Rule(priority=0)
"""A rule with every field at its default. A field with that value is not sent."""


def list_rules(sequence: int, *, ipv6: bool) -> bytes:
    return message(GET_RULE, LIST, sequence, _RULE.pack(INET6 if ipv6 else INET, 0, 0, 0, 0, 0, 0))


def matches_on_mark(reply: Message) -> bool:
    """Whether a rule in the reply to ``list_rules`` matches on firewall marks."""
    return _FRA_FWMARK in attributes(reply.payload[_RULE.size :])


def per_flow_priorities(replies: list[Message]) -> Iterator[int]:
    """Yield the priority of each rule that may route two connections between the same addresses differently, except by a mark."""
    for reply in replies:
        _, _, _, tos, *_ = unpack(_RULE, reply.payload, "rule")
        attrs = attributes(reply.payload[_RULE.size :])
        if tos or not _PER_FLOW.isdisjoint(attrs):
            yield read_u32(attrs.get(_FRA_PRIORITY))


def add_rule(sequence: int, rule: Rule, origin: int = PROTOCOL) -> bytes:
    """Return the request to add a rule; EEXIST if it exists."""
    return message(NEW_RULE, ADD, sequence, _rule(rule, origin))


def delete_rule(sequence: int, rule: Rule, origin: int = PROTOCOL) -> bytes:
    """Return the request to remove a rule; ENOENT if there is none."""
    return message(DELETE_RULE, ACKED_REQUEST, sequence, _rule(rule, origin))


def _rule(rule: Rule, origin: int) -> bytes:
    destination_length, destination = _prefix(_FRA_DST, rule.destination)
    source_length, source = _prefix(_FRA_SRC, rule.source)
    table = rule.table if rule.action == "table" and not rule.l3mdev else 0  # the kernel rejects a table combined with l3mdev
    head = _RULE.pack(
        INET6 if rule.ipv6 else INET,
        destination_length,
        source_length,
        rule.tos,
        table if table < 256 else 0,  # this field is one byte; FRA_TABLE has the full number
        _ACTIONS[rule.action],
        _FIB_RULE_INVERT if rule.inverted else 0,
    )
    body = destination + source + u32(_FRA_PRIORITY, rule.priority) + attribute(_FRA_PROTOCOL, bytes([origin]))
    if table:
        body += u32(_FRA_TABLE, table)
    if rule.mark is not None:
        body += u32(_FRA_FWMARK, rule.mark) + u32(_FRA_FWMASK, rule.mask)
    for field in _FIELDS:
        value = field.read(rule)
        if value != field.read(_MATCHES_ALL):
            body += field.encode(value)
    return head + body


def _prefix(kind: int, prefix: str) -> tuple[int, bytes]:
    """Return the length of a prefix, for the header, and the attribute with its address. An empty prefix needs neither."""
    if not prefix:
        return 0, b""
    network = ip_network(prefix)
    return network.prefixlen, attribute(kind, network.network_address.packed)


def decode_rules(replies: list[Message], origin: int = PROTOCOL) -> Iterator[Rule]:
    """Decode Relevo's rules. Raise ``Malformed`` for an invalid one."""
    for reply in replies:
        if reply.type != NEW_RULE:
            continue
        family, to_length, from_length, tos, table, action, flags = unpack(_RULE, reply.payload, "rule")
        attrs = attributes(reply.payload[_RULE.size :])
        is_ours = bytes(attrs.get(_FRA_PROTOCOL, b"")) == bytes([origin])
        if not is_ours or action not in _ACTION_NAMES or family not in (INET, INET6):
            continue
        values = {field.name: field.decode(attrs[field.kind]) for field in _FIELDS if field.kind in attrs}
        if values.get("suppress_prefix_length") == _ALL_BITS:  # the kernel's value for "not set"
            del values["suppress_prefix_length"]
        if _FRA_FWMARK in attrs or _FRA_FWMASK in attrs:  # the kernel omits a mark of 0
            values["mark"] = read_u32(attrs.get(_FRA_FWMARK))
            values["mask"] = read_u32(attrs.get(_FRA_FWMASK), default=_ALL_BITS)
        yield Rule(
            priority=read_u32(attrs.get(_FRA_PRIORITY)),  # a priority of 0 is omitted too
            ipv6=family == INET6,
            action=_ACTION_NAMES[action],
            table=read_u32(attrs.get(_FRA_TABLE), default=table) or MAIN_TABLE,  # 0 where the action needs none
            inverted=bool(flags & _FIB_RULE_INVERT),
            destination=read_network(bytes(attrs[_FRA_DST]), to_length) if _FRA_DST in attrs else "",
            source=read_network(bytes(attrs[_FRA_SRC]), from_length) if _FRA_SRC in attrs else "",
            tos=tos,
            **values,
        )
