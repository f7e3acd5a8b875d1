"""Encodes and decodes the rtnetlink messages for routes and policy rules (linux/rtnetlink.h, linux/fib_rules.h).

Every route and rule that Relevo adds has the protocol "keepalived", and the decoders skip all others. The kernel knows the
interfaces of a route by index, so the caller passes a mapping to or from their names.

    RTM_NEWROUTE   ip route add 10.1.0.0/16 via 10.0.0.1 dev eth0 mtu 1400
                   struct rtmsg  RTA_DST=10.1.0.0  RTA_GATEWAY=10.0.0.1  RTA_OIF=2  RTA_METRICS{RTAX_MTU=1400}  …
    RTM_NEWRULE    ip rule add from 10.0.0.0/8 iif eth0 lookup 5 pref 100
                   struct fib_rule_hdr  FRA_SRC=10.0.0.0  FRA_IIFNAME="eth0"  FRA_TABLE=5  FRA_PRIORITY=100  …
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Mapping
from ipaddress import ip_address, ip_network
from typing import Any, Final, NamedTuple

from relevo.model.routes import MAIN_TABLE, PROTOCOL, NextHop, Route, Rule
from relevo.wire.netlink import (
    ADD,
    ASK,
    CREATE,
    LIST,
    Fault,
    Malformed,
    Message,
    attribute,
    attributes,
    message,
    nested,
    read_text,
    read_u32,
    text,
    u32,
    unpack,
)
from relevo.wire.rtnetlink import INET, INET6

NEW_ROUTE, DELETE_ROUTE, GET_ROUTE = 24, 25, 26
NEW_RULE, DELETE_RULE, GET_RULE = 32, 33, 34
IPV4_CHANGES: Final = 0x40 | 0x80
"""The multicast groups that tell of IPv4 routes and rules (RTNLGRP_IPV4_ROUTE and _RULE), as bits of a socket's address."""
REFUSING: Final = ("blackhole", "unreachable", "prohibit")

_ROUTE = struct.Struct("=BBBBBBBBI")
"""``rtmsg``: family, lengths of destination and source, tos, table, protocol, scope, type, flags."""
_HOP = struct.Struct("=HBBi")
"""``rtnexthop``: length, flags, weight minus one, interface index."""
_RTA_DST, _RTA_OIF, _RTA_GATEWAY, _RTA_PRIORITY, _RTA_PREFSRC, _RTA_METRICS = 1, 4, 5, 6, 7, 8
_RTA_MULTIPATH, _RTA_TABLE, _RTA_PREF = 9, 15, 20
_RTNH_F_ONLINK: Final = 4
_SCOPE_UNIVERSE, _SCOPE_LINK, _SCOPE_HOST, _SCOPE_NOWHERE = 0, 253, 254, 255

# Names are those of ip-route(8).
_TYPES: Final = {
    "unicast": 1, "local": 2, "broadcast": 3, "multicast": 5, "blackhole": 6, "unreachable": 7, "prohibit": 8, "throw": 9,
}  # fmt: skip
_TYPE_NAMES: Final = {number: name for name, number in _TYPES.items()}
_METRICS: Final = {
    "mtu": 2, "window": 3, "rtt": 4, "rttvar": 5, "ssthresh": 6, "cwnd": 7, "advmss": 8, "reordering": 9, "hoplimit": 10,
    "initcwnd": 11, "features": 12, "rto_min": 13, "initrwnd": 14, "quickack": 15, "fastopen_no_cookie": 17,
}  # fmt: skip
_METRIC_NAMES: Final = {number: name for name, number in _METRICS.items()}
_RTAX_LOCK, _RTAX_CC_ALGO = 1, 16
_SCALES: Final = {"rtt": 8, "rttvar": 4}
"""The kernel's units in a millisecond, for the metrics that are not in milliseconds. ip-route(8) scales them alike."""
_PREFERENCES: Final = {"medium": 0, "high": 1, "low": 3}

Indices = Mapping[str, int]
"""The index of each interface by name."""


class UnknownInterface(Exception):
    """A route or rule names an interface that does not exist."""


# -- routes --------------------------------------------------------------------------------------------------------------


def list_routes(sequence: int, *, ipv6: bool) -> bytes:
    """Return the request that lists our routes. Older kernels ignore the filter, and send all routes."""
    return message(GET_ROUTE, LIST, sequence, _ROUTE.pack(INET6 if ipv6 else INET, 0, 0, 0, 0, PROTOCOL, 0, 0, 0))


def list_refusing_routes(sequence: int, *, kind: str) -> bytes:
    """Return the request that lists the IPv4 routes of one of the kinds in ``REFUSING``, whoever has made them."""
    return message(GET_ROUTE, LIST, sequence, _ROUTE.pack(INET, 0, 0, 0, 0, 0, 0, _TYPES[kind], 0))


def add_route(sequence: int, route: Route, indices: Indices) -> bytes:
    """Return the request that adds a route; the kernel answers EEXIST if it has the route.

    An IPv4 route is put before other routes to its destination. An IPv6 route is exclusive (NLM_F_EXCL): the kernel would
    otherwise merge it with a route of the same metric, and send half of the packets to each gateway.
    """
    return message(NEW_ROUTE, ADD if route.is_ipv6 else ASK | CREATE, sequence, _route(route, indices, adding=True))


def delete_route(sequence: int, route: Route, indices: Indices) -> bytes:
    """Return the request to remove a route; ESRCH if there is none."""
    return message(DELETE_ROUTE, ASK, sequence, _route(route, indices, adding=False))


def _route(route: Route, indices: Indices, *, adding: bool) -> bytes:
    """Return the header and attributes of a route. A deletion needs only the attributes that identify the route."""
    network, hops = ip_network(route.destination), route.next_hops
    head = _ROUTE.pack(
        INET6 if route.is_ipv6 else INET,
        network.prefixlen,
        0,  # no source prefix
        route.tos,
        route.table if route.table < 256 else 0,  # this field is one byte; RTA_TABLE has the full number
        PROTOCOL,
        _scope(route) if adding else _SCOPE_NOWHERE,  # in a deletion, "nowhere" matches any scope
        _TYPES[route.kind],
        _RTNH_F_ONLINK if len(hops) == 1 and hops[0].onlink else 0,
    )
    body = u32(_RTA_TABLE, route.table)
    if network.prefixlen:
        body += attribute(_RTA_DST, network.network_address.packed)
    if route.metric:
        body += u32(_RTA_PRIORITY, route.metric)
    if route.source:
        body += attribute(_RTA_PREFSRC, ip_address(route.source).packed)
    if len(hops) == 1:
        body += _gateway(hops[0])
        if hops[0].device:
            body += u32(_RTA_OIF, _index(hops[0], indices))
    elif hops:
        body += attribute(_RTA_MULTIPATH, b"".join(_hop(hop, indices) for hop in hops))
    if adding and (route.metrics or route.congestion_control):
        body += nested(_RTA_METRICS, _metrics(route))
    if adding and route.preference:
        body += attribute(_RTA_PREF, bytes([_PREFERENCES[route.preference]]))
    return head + body


def _scope(route: Route) -> int:
    """Return the configured scope, else the one that ip-route(8) would choose: the kernel has no default."""
    if route.scope is not None:
        return route.scope
    if route.is_ipv6:
        return _SCOPE_UNIVERSE
    if route.kind == "local":
        return _SCOPE_HOST
    direct = route.kind in ("unicast", "multicast", "broadcast") and not any(hop.gateway for hop in route.next_hops)
    return _SCOPE_LINK if direct else _SCOPE_UNIVERSE


def _gateway(hop: NextHop) -> bytes:
    return attribute(_RTA_GATEWAY, ip_address(hop.gateway).packed) if hop.gateway else b""


def _hop(hop: NextHop, indices: Indices) -> bytes:
    """Return one next hop of a multipath route: an ``rtnexthop``, followed by its attributes."""
    gateway = _gateway(hop)
    flags = _RTNH_F_ONLINK if hop.onlink else 0
    return _HOP.pack(_HOP.size + len(gateway), flags, hop.weight - 1, _index(hop, indices)) + gateway


def _index(hop: NextHop, indices: Indices) -> int:
    if not hop.device:
        return 0  # the kernel finds the interface by the gateway
    if hop.device not in indices:
        raise UnknownInterface(hop.device)
    return indices[hop.device]


def _metrics(route: Route) -> bytes:
    body = b"".join(u32(_METRICS[name], value * _SCALES.get(name, 1)) for name, value in route.metrics)
    if route.locked:
        body += u32(_RTAX_LOCK, sum(1 << _METRICS[name] for name in route.locked))
    if route.congestion_control:
        body += text(_RTAX_CC_ALGO, route.congestion_control)
    return body


def decode_routes(answers: list[Message], names: Mapping[int, str]) -> Iterator[Route]:
    """Decode our routes from a dump; ``Malformed`` for a broken one. ``names`` are the interfaces by index.

    A route includes the fields that the kernel has filled in, such as the interface of a gateway.
    """
    for answer in answers:
        if answer.type != NEW_ROUTE:
            continue
        family, length, _, tos, table, protocol, scope, kind, flags = unpack(_ROUTE, answer.payload, "route")
        if protocol != PROTOCOL or family not in (INET, INET6) or kind not in _TYPE_NAMES:
            continue  # before parsing the attributes: a kernel that ignores the filter may list a million routes
        attrs = attributes(answer.payload[_ROUTE.size :])
        default = bytes(4 if family == INET else 16)  # the kernel leaves out the address of a default route
        yield Route(
            destination=_network(bytes(attrs.get(_RTA_DST, default)), length),
            kind=_TYPE_NAMES[kind],
            table=read_u32(attrs.get(_RTA_TABLE), default=table),
            metric=read_u32(attrs.get(_RTA_PRIORITY)),
            tos=tos,
            scope=scope,
            source=_address(attrs.get(_RTA_PREFSRC)),
            next_hops=tuple(_decode_hops(attrs, names, onlink=bool(flags & _RTNH_F_ONLINK))),
            metrics=tuple(_decode_metrics(attributes(attrs.get(_RTA_METRICS, memoryview(b""))))),
        )


def _decode_hops(attrs: Mapping[int, memoryview], names: Mapping[int, str], *, onlink: bool) -> Iterator[NextHop]:
    if _RTA_MULTIPATH not in attrs:
        if _RTA_GATEWAY in attrs or _RTA_OIF in attrs:
            device = _name(read_u32(attrs.get(_RTA_OIF)), names)
            yield NextHop(gateway=_address(attrs.get(_RTA_GATEWAY)), device=device, onlink=onlink)
        return
    rest = attrs[_RTA_MULTIPATH]
    while rest:
        length, flags, weight, index = unpack(_HOP, rest, "next hop")
        if not _HOP.size <= length <= len(rest):
            raise Malformed(Fault.LENGTH, "next hop")
        gateway = _address(attributes(rest[_HOP.size : length]).get(_RTA_GATEWAY))
        yield NextHop(gateway=gateway, device=_name(index, names), weight=weight + 1, onlink=bool(flags & _RTNH_F_ONLINK))
        rest = rest[(length + 3) & ~3 :]  # hops are aligned to four bytes


def _name(index: int, names: Mapping[int, str]) -> str:
    return names.get(index, f"#{index}") if index else ""


def _decode_metrics(attrs: Mapping[int, memoryview]) -> Iterator[tuple[str, int]]:
    for number, value in sorted(attrs.items()):
        if number in _METRIC_NAMES:
            name = _METRIC_NAMES[number]
            yield name, read_u32(value) // _SCALES.get(name, 1)


# -- rules ---------------------------------------------------------------------------------------------------------------

_RULE = struct.Struct("=BBBBBxxBI")
"""``fib_rule_hdr``: family, lengths of destination and source, tos, table, action, flags."""
_ACTIONS: Final = {"table": 1, "goto": 2, "nop": 3, "blackhole": 6, "unreachable": 7, "prohibit": 8}
_ACTION_NAMES: Final = {number: name for name, number in _ACTIONS.items()}
_FIB_RULE_INVERT: Final = 2
_FRA_DST, _FRA_SRC, _FRA_PRIORITY, _FRA_FWMARK, _FRA_TABLE, _FRA_FWMASK, _FRA_PROTOCOL = 1, 2, 6, 10, 15, 16, 21
_ALL_BITS: Final = 2**32 - 1

_BOOLEAN, _U8, _U32, _U64_BIG_ENDIAN = (struct.Struct(form) for form in ("?", "B", "=I", ">Q"))
_PORT_RANGE, _USER_RANGE = struct.Struct("=HH"), struct.Struct("=II")


class _Field(NamedTuple):
    """A field of ``Rule`` that maps to one netlink attribute of type ``kind``. ``form`` packs its numbers; a text has none.

    ``read`` repeats the name as code, so that mypy checks it, and the test for unused fields of the model sees it.
    """

    name: str
    kind: int
    read: Callable[[Rule], Any]
    form: struct.Struct | None = None

    def encode(self, value: Any) -> bytes:
        if self.form is None:
            return text(self.kind, value)
        return attribute(self.kind, self.form.pack(*value) if isinstance(value, tuple) else self.form.pack(value))

    def decode(self, data: memoryview) -> Any:
        if self.form is None:
            return read_text(data)
        if len(data) != self.form.size:
            raise Malformed(Fault.SIZE, "rule")
        values = self.form.unpack(data)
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
    """Return the request for all rules of an IP version."""
    return message(GET_RULE, LIST, sequence, _RULE.pack(INET6 if ipv6 else INET, 0, 0, 0, 0, 0, 0))


def asks_for_mark(answer: Message) -> bool:
    """Whether a rule in the answer to ``list_rules`` looks at firewall marks."""
    return _FRA_FWMARK in attributes(answer.payload[_RULE.size :])


def refuses(answer: Message) -> bool:
    """Whether a listed route or rule is one that leads nowhere. Both have their kind in the same byte, by the same numbers."""
    return len(answer.payload) >= _ROUTE.size and _TYPE_NAMES.get(_ROUTE.unpack_from(answer.payload)[7]) in REFUSING


def add_rule(sequence: int, rule: Rule) -> bytes:
    """Return the request to add a rule; EEXIST if it is there."""
    return message(NEW_RULE, ADD, sequence, _rule(rule))


def delete_rule(sequence: int, rule: Rule) -> bytes:
    """Return the request to remove a rule; ENOENT if there is none."""
    return message(DELETE_RULE, ASK, sequence, _rule(rule))


def _rule(rule: Rule) -> bytes:
    networks = {kind: ip_network(prefix) for kind, prefix in ((_FRA_DST, rule.destination), (_FRA_SRC, rule.source)) if prefix}
    lengths = {kind: network.prefixlen for kind, network in networks.items()}
    table = rule.table if rule.action == "table" and not rule.l3mdev else 0  # the kernel refuses a table beside l3mdev
    head = _RULE.pack(
        INET6 if rule.ipv6 else INET,
        lengths.get(_FRA_DST, 0),
        lengths.get(_FRA_SRC, 0),
        rule.tos,
        table if table < 256 else 0,
        _ACTIONS[rule.action],
        _FIB_RULE_INVERT if rule.inverted else 0,
    )
    body = b"".join(attribute(kind, network.network_address.packed) for kind, network in networks.items())
    body += u32(_FRA_PRIORITY, rule.priority) + attribute(_FRA_PROTOCOL, bytes([PROTOCOL]))
    if table:
        body += u32(_FRA_TABLE, table)
    if rule.mark is not None:
        body += u32(_FRA_FWMARK, rule.mark) + u32(_FRA_FWMASK, rule.mask)
    for field in _FIELDS:
        value = field.read(rule)
        if value != field.read(_MATCHES_ALL):
            body += field.encode(value)
    return head + body


def decode_rules(answers: list[Message]) -> Iterator[Rule]:
    """Decode this program's rules; ``Malformed`` for a broken one."""
    for answer in answers:
        if answer.type != NEW_RULE:
            continue
        family, to_length, from_length, tos, table, action, flags = unpack(_RULE, answer.payload, "rule")
        attrs = attributes(answer.payload[_RULE.size :])
        is_ours = bytes(attrs.get(_FRA_PROTOCOL, b"")) == bytes([PROTOCOL])
        if not is_ours or action not in _ACTION_NAMES or family not in (INET, INET6):
            continue
        values = {field.name: field.decode(attrs[field.kind]) for field in _FIELDS if field.kind in attrs}
        if values.get("suppress_prefix_length") == _ALL_BITS:  # the kernel's value for "not set"
            del values["suppress_prefix_length"]
        if _FRA_FWMARK in attrs or _FRA_FWMASK in attrs:  # the kernel leaves out a mark of 0
            values["mark"] = read_u32(attrs.get(_FRA_FWMARK))
            values["mask"] = read_u32(attrs.get(_FRA_FWMASK), default=_ALL_BITS)
        yield Rule(
            priority=read_u32(attrs.get(_FRA_PRIORITY)),  # a priority of 0 is left out too
            ipv6=family == INET6,
            action=_ACTION_NAMES[action],
            table=read_u32(attrs.get(_FRA_TABLE), default=table) or MAIN_TABLE,  # 0 where the action needs none
            inverted=bool(flags & _FIB_RULE_INVERT),
            destination=_network(bytes(attrs[_FRA_DST]), to_length) if _FRA_DST in attrs else "",
            source=_network(bytes(attrs[_FRA_SRC]), from_length) if _FRA_SRC in attrs else "",
            tos=tos,
            **values,
        )


# -- values --------------------------------------------------------------------------------------------------------------


def _address(packed: memoryview | None) -> str:
    if packed is None:
        return ""
    if len(packed) not in (4, 16):
        raise Malformed(Fault.SIZE, "address")
    return str(ip_address(bytes(packed)))


def _network(packed: bytes, length: int) -> str:
    if len(packed) not in (4, 16) or length > len(packed) * 8:
        raise Malformed(Fault.SIZE, "network")
    return str(ip_network((packed, length), strict=False))
