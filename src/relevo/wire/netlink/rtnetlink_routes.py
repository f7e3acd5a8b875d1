"""Encodes and decodes the rtnetlink messages for routes (linux/rtnetlink.h).

    RTM_NEWROUTE   ip route add 10.1.0.0/16 via 10.0.0.1 dev eth0 mtu 1400
                   struct rtmsg  RTA_DST=10.1.0.0  RTA_GATEWAY=10.0.0.1  RTA_OIF=2  RTA_METRICS{RTAX_MTU=1400}  …

Every route that Relevo adds has the protocol "keepalived", and ``decode_routes`` skips all others by default. The kernel
identifies the interfaces of a route by index, so the caller passes a mapping to or from their names.
"""

from __future__ import annotations

import struct
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from relevo.model.routes import DEFAULT_METRIC_IPV6, PROTOCOL, TUNNEL_OPTIONS, NextHop, Route
from relevo.wire.netlink import (
    ACKED_REQUEST,
    ADD,
    CREATE,
    LIST,
    Fault,
    Malformed,
    Message,
    attribute,
    attributes,
    message,
    nested,
    read_u32,
    text,
    u32,
    unpack,
)
from relevo.wire.netlink.rtnetlink import INET, INET6

NEW_ROUTE, DELETE_ROUTE, GET_ROUTE = 24, 25, 26
IPV4_CHANGES: Final = 0x40 | 0x80
"""The multicast groups for IPv4 route and rule changes (RTNLGRP_IPV4_ROUTE and _RULE), as bits in the socket address."""
REJECT_TYPES: Final = ("blackhole", "unreachable", "prohibit")
ANY_ORIGIN: Final = 0
"""``RTPROT_UNSPEC``: selects the routes of all protocols."""

_ROUTE = struct.Struct("=BBBBBBBBI")
"""``rtmsg``: family, lengths of destination and source, tos, table, protocol, scope, type, flags."""
_HOP = struct.Struct("=HBBi")
"""``rtnexthop``: length, flags, weight minus one, interface index."""
_RTA_DST, _RTA_OIF, _RTA_GATEWAY, _RTA_PRIORITY, _RTA_PREFSRC, _RTA_METRICS = 1, 4, 5, 6, 7, 8
_RTA_SRC, _RTA_IIF, _RTA_MULTIPATH, _RTA_FLOW, _RTA_TABLE, _RTA_PREF = 2, 3, 9, 11, 15, 20
_RTA_VIA: Final = 18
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
"""Kernel units per millisecond, for the metrics that are not in milliseconds. ip-route(8) uses the same scaling."""
_PREFERENCES: Final = {"medium": 0, "high": 1, "low": 3}

Indices = Mapping[str, int]
"""The index of each interface by name."""


class SelectedRoute(NamedTuple):
    """The route that the kernel selects for a packet. ``next_hop`` is the gateway, or else the destination."""

    link: int
    next_hop: str
    source: str
    is_local: bool
    is_encapsulated: bool = False
    """Whether the route adds a header: MPLS, a tunnel or segment routing."""


class UnknownInterface(Exception):
    """A route names an interface that does not exist."""


# -- requests -----------------------------------------------------------------------------------------------------------


def list_routes(sequence: int, *, ipv6: bool, origin: int = PROTOCOL) -> bytes:
    """Return the request that lists our routes. Older kernels ignore the filter, and send all routes."""
    return message(GET_ROUTE, LIST, sequence, _selector(ipv6=ipv6, protocol=origin))


def list_reject_routes(sequence: int, *, kind: str) -> bytes:
    """Return the request that lists all IPv4 routes of one of the types in ``REJECT_TYPES``, regardless of their owner."""
    return message(GET_ROUTE, LIST, sequence, _selector(ipv6=False, kind=_TYPES[kind]))


def get_default_route(sequence: int, *, ipv6: bool) -> bytes:
    """Return the request for the default route. It looks up a remote address, because a dump may have a million routes."""
    return get_route(sequence, "2001:db8:ffff::1" if ipv6 else "203.0.113.255")  # reserved for documentation (RFC 3849, RFC 5737)


def get_route(sequence: int, destination: str, source: str = "", ingress: int = 0) -> bytes:
    """Return the request for the route of one packet. With ``ingress``, the packet arrives on the interface with that index."""
    address = ip_address(destination)
    body = _selector(ipv6=address.version == 6, length=address.max_prefixlen) + attribute(_RTA_DST, address.packed)
    if source:
        body += attribute(_RTA_SRC, ip_address(source).packed)
    if ingress:
        body += u32(_RTA_IIF, ingress)
    return message(GET_ROUTE, ACKED_REQUEST, sequence, body)


def _selector(*, ipv6: bool, length: int = 0, protocol: int = 0, kind: int = 0) -> bytes:
    """Return the header of a query; a field that is 0 matches every route."""
    return _ROUTE.pack(INET6 if ipv6 else INET, length, 0, 0, 0, protocol, 0, kind, 0)


def add_route(sequence: int, route: Route, indices: Indices, origin: int = PROTOCOL, *, exclusive: bool = False) -> bytes:
    """Return the request that adds a route; it fails with EEXIST if the route exists.

    An IPv4 route is put before other routes to its destination, and an IPv6 route after them. With ``exclusive``, any route with
    the same destination and metric causes EEXIST.
    """
    flags = ADD if exclusive else ACKED_REQUEST | CREATE
    return message(NEW_ROUTE, flags, sequence, _route(route, indices, origin, adding=True))


def delete_route(sequence: int, route: Route, indices: Indices, origin: int = PROTOCOL) -> bytes:
    """Return the request to remove a route; ESRCH if there is none."""
    return message(DELETE_ROUTE, ACKED_REQUEST, sequence, _route(route, indices, origin, adding=False))


def _route(route: Route, indices: Indices, origin: int, *, adding: bool) -> bytes:
    """Return the header and attributes of a route. A deletion needs only the attributes that identify the route."""
    network, hops = ip_network(route.destination), route.next_hops
    sources = ip_network(route.source_prefix or "::/0")
    head = _ROUTE.pack(
        INET6 if route.is_ipv6 else INET,
        network.prefixlen,
        sources.prefixlen,
        route.tos,
        route.table if route.table < 256 else 0,  # this field is one byte; RTA_TABLE has the full number
        origin,
        _scope(route) if adding else _SCOPE_NOWHERE,  # in a deletion, "nowhere" matches any scope
        _TYPES[route.kind],
        _RTNH_F_ONLINK if len(hops) == 1 and hops[0].onlink else 0,
    )
    body = u32(_RTA_TABLE, route.table)
    if network.prefixlen:
        body += attribute(_RTA_DST, network.network_address.packed)
    if sources.prefixlen:
        body += attribute(_RTA_SRC, sources.network_address.packed)
    if route.metric or route.is_ipv6:  # in a deletion, 0 would match any metric
        body += u32(_RTA_PRIORITY, route.metric or DEFAULT_METRIC_IPV6)
    if route.source:
        body += attribute(_RTA_PREFSRC, ip_address(route.source).packed)
    if route.is_ipv6 and not adding:
        # Without RTA_MULTIPATH, a deletion that names no gateway also removes the next hops that were merged with its match.
        body += attribute(_RTA_MULTIPATH, b"".join(_hop(hop, indices) for hop in hops or (NextHop(),)))
    elif len(hops) == 1 and not _needs_weight(route):
        body += _hop_attributes(hops[0])
        if hops[0].device:
            body += u32(_RTA_OIF, _index(hops[0], indices))
    elif hops:
        body += attribute(_RTA_MULTIPATH, b"".join(_hop(hop, indices) for hop in hops))
    if adding and (route.metrics or route.congestion_control):
        body += nested(_RTA_METRICS, _metrics(route))
    if adding and route.preference:
        body += attribute(_RTA_PREF, bytes([_PREFERENCES[route.preference]]))
    return head + body


def _needs_weight(route: Route) -> bool:
    """Whether the only next hop of a route has a weight that applies when the kernel merges the route with another one."""
    (hop,) = route.next_hops
    return route.is_ipv6 and bool(hop.gateway) and hop.weight != 1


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


def _hop_attributes(hop: NextHop) -> bytes:
    gateway = attribute(_RTA_GATEWAY, ip_address(hop.gateway).packed) if hop.gateway else b""
    return gateway + (u32(_RTA_FLOW, hop.realms) if hop.realms else b"") + encode_encapsulation(hop.encapsulation)


def _hop(hop: NextHop, indices: Indices) -> bytes:
    """Return one next hop of a multipath route: an ``rtnexthop``, followed by its attributes."""
    body = _hop_attributes(hop)
    flags = _RTNH_F_ONLINK if hop.onlink else 0
    return _HOP.pack(_HOP.size + len(body), flags, hop.weight - 1, _index(hop, indices)) + body


def _index(hop: NextHop, indices: Indices) -> int:
    if not hop.device:
        return 0  # the kernel finds the interface by the gateway
    if hop.device not in indices:
        raise UnknownInterface(hop.device)
    return indices[hop.device]


def _metrics(route: Route) -> bytes:
    body = b"".join(u32(_METRICS[name], value * _SCALES.get(name, 1)) for name, value in route.metrics)
    if route.locked:
        body += u32(_RTAX_LOCK, sum(1 << (_RTAX_CC_ALGO if name == "congctl" else _METRICS[name]) for name in route.locked))
    if route.congestion_control:
        body += text(_RTAX_CC_ALGO, route.congestion_control)
    return body


# -- replies ------------------------------------------------------------------------------------------------------------


def is_reject_type(reply: Message) -> bool:
    """Whether a route or policy rule is of a kind in ``REJECT_TYPES``. A rule has its action where a route has its type."""
    if len(reply.payload) < _ROUTE.size:
        return False
    *_, kind, _flags = _ROUTE.unpack_from(reply.payload)
    return _TYPE_NAMES.get(kind) in REJECT_TYPES


def gateways(replies: Iterable[Message], link: int) -> list[str]:
    """Return the gateways of all routes through the interface with the index ``link``, regardless of their owner."""
    routes = [attributes(reply.payload[_ROUTE.size :]) for reply in replies]
    return [_address(attrs[_RTA_GATEWAY]) for attrs in routes if _RTA_GATEWAY in attrs and read_u32(attrs.get(_RTA_OIF)) == link]


def selected_route(reply: Message, destination: str) -> SelectedRoute:
    """Decode the reply to ``get_route``."""
    *_, kind, _flags = unpack(_ROUTE, reply.payload, "route")
    attrs = attributes(reply.payload[_ROUTE.size :])
    gateway = attrs.get(_RTA_GATEWAY)
    if _RTA_VIA in attrs:  # a gateway of the other IP version, after two bytes with its address family
        gateway = attrs[_RTA_VIA][2:]
    next_hop, source = _address(gateway) or destination, _address(attrs.get(_RTA_PREFSRC))
    return SelectedRoute(read_u32(attrs.get(_RTA_OIF)), next_hop, source, kind == _TYPES["local"], _RTA_ENCAP in attrs)


def with_destination(replies: Iterable[Message], destinations: Collection[str]) -> list[Message]:
    """Return the messages of an IPv6 dump that have one of these destinations. This is much faster than decoding all."""
    networks = {(network.prefixlen, network.network_address.packed) for network in map(ip_network, destinations)}
    lengths = {length for length, _ in networks}
    selected = []
    for reply in replies:
        if reply.type != NEW_ROUTE:
            continue
        _family, length, *_ = unpack(_ROUTE, reply.payload, "route")
        if length not in lengths:
            continue
        address = attributes(reply.payload[_ROUTE.size :]).get(_RTA_DST, bytes(16))
        if (length, bytes(address)) in networks:
            selected.append(reply)
    return selected


def decode_routes(replies: list[Message], names: Mapping[int, str], origin: int = PROTOCOL) -> Iterator[Route]:
    """Decode our routes from a dump; ``Malformed`` for an invalid one. ``names`` are the interfaces by index.

    A route includes the fields that the kernel has filled in, such as the interface of a gateway.
    """
    for reply in replies:
        if reply.type != NEW_ROUTE:
            continue
        family, length, source_length, tos, table, protocol, scope, kind, flags = unpack(_ROUTE, reply.payload, "route")
        if origin not in (protocol, ANY_ORIGIN) or family not in (INET, INET6) or kind not in _TYPE_NAMES:
            continue  # before parsing the attributes: a kernel that ignores the filter may list a million routes
        attrs = attributes(reply.payload[_ROUTE.size :])
        default = bytes(4 if family == INET else 16)  # the kernel omits the address of a default route
        yield Route(
            destination=read_network(bytes(attrs.get(_RTA_DST, default)), length),
            kind=_TYPE_NAMES[kind],
            table=read_u32(attrs.get(_RTA_TABLE), default=table),
            metric=read_u32(attrs.get(_RTA_PRIORITY)),
            tos=tos,
            protocol=protocol,
            scope=scope,
            source=_address(attrs.get(_RTA_PREFSRC)),
            source_prefix=read_network(bytes(attrs[_RTA_SRC]), source_length) if _RTA_SRC in attrs else "",
            next_hops=tuple(_decode_hops(attrs, names, onlink=bool(flags & _RTNH_F_ONLINK))),
            metrics=tuple(_decode_metrics(attributes(attrs.get(_RTA_METRICS, memoryview(b""))))),
        )


def _decode_hops(attrs: Mapping[int, memoryview], names: Mapping[int, str], *, onlink: bool) -> Iterator[NextHop]:
    if _RTA_MULTIPATH not in attrs:
        if _RTA_GATEWAY in attrs or _RTA_OIF in attrs:
            yield _decode_hop(attrs, _name(read_u32(attrs.get(_RTA_OIF)), names), 1, onlink=onlink)
        return
    rest = attrs[_RTA_MULTIPATH]
    while rest:
        length, flags, weight, index = unpack(_HOP, rest, "next hop")
        if not _HOP.size <= length <= len(rest):
            raise Malformed(Fault.LENGTH, "next hop")
        hop = attributes(rest[_HOP.size : length])
        yield _decode_hop(hop, _name(index, names), weight + 1, onlink=bool(flags & _RTNH_F_ONLINK))
        rest = rest[(length + 3) & ~3 :]  # hops are aligned to four bytes


def _decode_hop(attrs: Mapping[int, memoryview], device: str, weight: int, *, onlink: bool) -> NextHop:
    gateway, encapsulation = _address(attrs.get(_RTA_GATEWAY)), decode_encapsulation(attrs)
    return NextHop(gateway=gateway, device=device, weight=weight, onlink=onlink, encapsulation=encapsulation)


def _name(index: int, names: Mapping[int, str]) -> str:
    return names.get(index, f"#{index}") if index else ""


def _decode_metrics(attrs: Mapping[int, memoryview]) -> Iterator[tuple[str, int]]:
    for number, value in sorted(attrs.items()):
        if number in _METRIC_NAMES:
            name = _METRIC_NAMES[number]
            yield name, read_u32(value) // _SCALES.get(name, 1)


def _address(packed: memoryview | None) -> str:
    if packed is None:
        return ""
    if len(packed) not in (4, 16):
        raise Malformed(Fault.ATTRIBUTE_SIZE, "address")
    return str(ip_address(bytes(packed)))


def read_network(packed: bytes, length: int) -> str:
    """Return a network as text; ``Malformed`` if the address or the prefix length has an impossible size."""
    if len(packed) not in (4, 16) or length > len(packed) * 8:
        raise Malformed(Fault.ATTRIBUTE_SIZE, "network")
    return str(ip_network((packed, length), strict=False))


# -- lightweight tunnels (linux/lwtunnel.h) ----------------------------------------------------------------------------

_RTA_ENCAP_TYPE, _RTA_ENCAP = 21, 22
_TUNNEL_TYPES: Final = {"mpls": 1, "ip": 2, "ip6": 4}
_TUNNEL_TYPE_NAMES: Final = {number: name for name, number in _TUNNEL_TYPES.items()}
_MPLS_IPTUNNEL_DST: Final = 1
_LABEL_SHIFT, _BOTTOM_OF_STACK = 12, 0x100
_ADDRESS: Final = 0
"""The size of an option in ``TUNNEL_OPTIONS`` that is an address."""


def encode_encapsulation(text: str) -> bytes:
    """Return the attributes for a route or a next hop; none for an empty text.

    For example, ``ip id 5 dst 192.0.2.9`` is RTA_ENCAP_TYPE 2, and RTA_ENCAP with LWTUNNEL_IP_ID and LWTUNNEL_IP_DST.
    """
    if not text:
        return b""
    kind, *words = text.split()
    if kind == "mpls":
        labels = [int(label) << _LABEL_SHIFT for label in words[0].split("/")]
        body = attribute(_MPLS_IPTUNNEL_DST, struct.pack(f"!{len(labels)}I", *labels[:-1], labels[-1] | _BOTTOM_OF_STACK))
    else:
        values, body = dict(zip(words[::2], words[1::2], strict=True)), b""
        for number, (option, size) in enumerate(TUNNEL_OPTIONS[kind].items(), 1):
            if value := values.get(option):
                body += attribute(number, ip_address(value).packed if size == _ADDRESS else int(value).to_bytes(size, "big"))
    return nested(_RTA_ENCAP, body) + attribute(_RTA_ENCAP_TYPE, _TUNNEL_TYPES[kind].to_bytes(2, sys.byteorder))


def decode_encapsulation(attrs: Mapping[int, memoryview]) -> str:
    """Return the text for the attributes of a route or a next hop; empty without a known encapsulation."""
    kind = _TUNNEL_TYPE_NAMES.get(int.from_bytes(attrs.get(_RTA_ENCAP_TYPE, b""), sys.byteorder), "")
    if not kind:
        return ""
    tunnel = {number: bytes(value) for number, value in attributes(attrs.get(_RTA_ENCAP, memoryview(b""))).items()}
    if kind == "mpls":
        stack = tunnel.get(_MPLS_IPTUNNEL_DST, b"")
        return "mpls " + "/".join(
            str(int.from_bytes(stack[at : at + 4], "big") >> _LABEL_SHIFT) for at in range(0, len(stack), 4)
        )
    words = [kind]
    for number, (option, size) in enumerate(TUNNEL_OPTIONS[kind].items(), 1):
        if any(value := tunnel.get(number, b"")):  # the kernel lists an option that was not set as 0
            if size == _ADDRESS and len(value) not in (4, 16):
                raise Malformed(Fault.ATTRIBUTE_SIZE, "tunnel address")
            words += option, str(ip_address(value) if size == _ADDRESS else int.from_bytes(value[:size], "big"))
    return " ".join(words)
