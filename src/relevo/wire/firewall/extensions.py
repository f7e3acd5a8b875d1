"""Evaluates the matches and targets of iptables (linux/netfilter/xt_*.h). iptables-nft embeds them in nftables rules."""

from __future__ import annotations

import struct
from collections.abc import Callable
from ipaddress import ip_address
from typing import Final

from relevo.model import Endpoint
from relevo.wire.firewall.evaluate import (
    CONTINUE,
    INVALID,
    REJECT,
    UNKNOWN_EFFECT,
    UNTRACKED,
    Action,
    Packet,
    Verdict,
    all_of,
    inverted_if,
)
from relevo.wire.firewall.xtables import ConntrackMatch, Extension

_PORTS: Final = struct.Struct("=4H")  # the ranges of the source and of the destination port
_MULTIPORT: Final = struct.Struct("=BB30s15sB")  # direction, count, ports, flags for the start of a range, inversion
_ADDRTYPE: Final = struct.Struct("=HHI")  # the types of the source and of the destination, flags
_IPRANGE: Final = struct.Struct("16s16s16s16sB")  # the ranges of the source and of the destination, tests and their inversions
_IPV4_TARGET: Final = struct.Struct("!8x4s4xH")  # struct nf_nat_ipv4_multi_range_compat
_TARGET: Final = struct.Struct("!4x16s16xH")  # struct nf_nat_range
_IPVS: Final = struct.Struct("!16s16sHBB2xBB")  # struct xt_ipvs_mtinfo: VIP, mask, port, protocol, method, inversions, tests
_IPVS_PROPERTY, _IPVS_PROTOCOL, _IPVS_ADDRESS, _IPVS_PORT, _IPVS_DIRECTION, _IPVS_METHOD = 0x1, 0x2, 0x4, 0x8, 0x10, 0x20
_IPVS_CONTROL_PORT, _METHOD_NAT = 0x40, 0
_INVERT_SOURCE, _INVERT_DESTINATION = 1, 2
_SOURCE_PORTS, _DESTINATION_PORTS = 0, 1
_TYPE_UNICAST, _TYPE_LOCAL, _TYPE_MULTICAST = 1 << 1, 1 << 2, 1 << 5
_MATCH_STATE, _STATE_ALIAS, _STATE_SNAT, _STATE_UNTRACKED = 0x1, 0x2000, 0x40, 0x100
_INVERT_TCP_FLAGS, _INVERT_RPFILTER, _CT_NOTRACK = 0x4, 0x8, 0x1
_CONTINUING_TARGETS: Final = frozenset(
    """
    AUDIT CHECKSUM CLASSIFY CONNMARK CONNSECMARK DSCP HL HMARK IDLETIMER LOG MARK NFLOG RATEEST SECMARK SET TCPMSS TCPOPTSTRIP TEE
    TOS TRACE TTL
    """.split()  # noqa: SIM905 - a list would have one line for each name
)
"""After these, the packet continues with the next rule, and none of the fields of ``Packet`` has changed."""
_MARKING_TARGETS: Final = frozenset(("CONNMARK", "HMARK", "MARK", "SET"))


def matches(match: Extension, packet: Packet) -> bool | None:
    evaluate = _MATCHES.get((match.name, match.revision))
    return None if evaluate is None else evaluate(match.data, packet)


def verdict_of(target: Extension, packet: Packet) -> Verdict:
    match target.name:
        case "DNAT" | "REDIRECT":
            layout = _IPV4_TARGET if (packet.version, target.revision) == (4, 0) else _TARGET
            address, port = layout.unpack_from(target.data)
            text = str(ip_address(address[: packet.address_size])) if any(address) else ""
            return Verdict(Action.DNAT, target=Endpoint(text, port), is_redirect=target.name == "REDIRECT")
        case "NETMAP":
            return Verdict(Action.DNAT)
        case "SNAT" | "MASQUERADE":
            return Verdict(Action.SNAT)
        case "REJECT":
            return REJECT
        case "NOTRACK" | "CT":
            is_exempt = target.name == "NOTRACK" or struct.unpack_from("=H", target.data)[0] & _CT_NOTRACK
            return Verdict(Action.NOTRACK) if is_exempt else CONTINUE
        case _:
            return CONTINUE if target.name in _CONTINUING_TARGETS else UNKNOWN_EFFECT


def may_set_mark(target: Extension, mark: int) -> bool:
    if (target.name, target.revision) != ("MARK", 2):
        return target.name in _MARKING_TARGETS
    (value,) = struct.unpack_from("=I", target.data)
    return is_part_of_mark(value, mark)


def is_part_of_mark(value: int, mark: int) -> bool:
    """Several rules may each set some bits of a mark, and a later one may clear others."""
    return value & mark == mark or (value != 0 and value & mark == value)


def _tcp(data: bytes, packet: Packet) -> bool | None:
    option, flag_mask, flags, inverted = data[_PORTS.size : _PORTS.size + 4]
    conditions = [_ports(data, inverted, packet)]
    if option:
        conditions.append(None)
    if flag_mask:
        has_flags = None if packet.tcp_flags is None else packet.tcp_flags & flag_mask == flags
        conditions.append(inverted_if(inverted & _INVERT_TCP_FLAGS, has_flags))
    return all_of(conditions)


def _udp(data: bytes, packet: Packet) -> bool | None:
    return _ports(data, data[_PORTS.size], packet)


def _ports(data: bytes, inverted: int, packet: Packet) -> bool | None:
    limits = _PORTS.unpack_from(data)
    source = inverted_if(inverted & _INVERT_SOURCE, _is_within(packet.source_port, *limits[:2]))
    destination = inverted_if(inverted & _INVERT_DESTINATION, _is_within(packet.destination_port, *limits[2:]))
    return all_of((source, destination))


def _is_within(port: int | None, first: int, last: int) -> bool | None:
    if (first, last) == (0, 0xFFFF):
        return True
    return None if port is None else first <= port <= last


def _multiport(data: bytes, packet: Packet) -> bool | None:
    direction, count, packed, starts_range, inverted = _MULTIPORT.unpack_from(data)
    port = {_SOURCE_PORTS: packet.source_port, _DESTINATION_PORTS: packet.destination_port}.get(direction)
    if port is None:
        return None
    ports = memoryview(packed).cast("H")
    return inverted_if(inverted, any(ports[index] <= port <= ports[index + starts_range[index]] for index in range(count)))


def _addrtype(data: bytes, packet: Packet) -> bool | None:
    source, destination, flags = _ADDRTYPE.unpack_from(data)
    if flags & ~(_INVERT_SOURCE | _INVERT_DESTINATION):  # only the addresses of one interface count
        return None
    conditions = []
    if source:
        conditions.append(inverted_if(flags & _INVERT_SOURCE, _has_type(source, packet.is_from_host)))
    if destination:
        matches = bool(destination & _TYPE_MULTICAST) if packet.is_multicast else _has_type(destination, packet.is_to_host)
        conditions.append(inverted_if(flags & _INVERT_DESTINATION, matches))
    return all_of(conditions)


def _has_type(types: int, is_local: bool | None) -> bool | None:
    if not types & (_TYPE_LOCAL | _TYPE_UNICAST):
        return False
    return None if is_local is None else bool(types & (_TYPE_LOCAL if is_local else _TYPE_UNICAST))


def _iprange(data: bytes, packet: Packet) -> bool | None:
    *limits, flags = _IPRANGE.unpack_from(data)
    conditions = []
    for address, (first, last), flag in ((packet.source, limits[:2], 0x1), (packet.destination, limits[2:], 0x2)):
        if flags & flag:
            is_within = None if address is None else first[: len(address)] <= address <= last[: len(address)]
            conditions.append(inverted_if(flags & flag << 4, is_within))
    return all_of(conditions)


def _pkttype(data: bytes, packet: Packet) -> bool | None:
    expected, inverted = struct.unpack_from("=ii", data)
    return None if packet.frame_type is None else inverted_if(inverted, packet.frame_type == expected)


def _conntrack(data: bytes, packet: Packet) -> bool | None:
    match = ConntrackMatch.from_buffer_copy(data)
    conditions: list[bool | None] = []
    if match.match_flags & _MATCH_STATE:
        conditions.append(inverted_if(match.invert_flags & _MATCH_STATE, _has_state(match.state_mask, packet)))
    if match.match_flags & ~(_MATCH_STATE | _STATE_ALIAS):
        conditions.append(None)
    return all_of(conditions)


def _has_state(states: int, packet: Packet) -> bool | None:
    if packet.state is None:
        return None
    if states & (_STATE_UNTRACKED if packet.state == UNTRACKED else packet.state):
        return True
    if packet.state in (INVALID, UNTRACKED) or not states & _STATE_SNAT:
        return False
    return packet.has_source_nat


def _ipvs(data: bytes, packet: Packet) -> bool | None:
    if packet.nat_service is None:
        return None
    address, mask, port, protocol, method, inverted, tests = _IPVS.unpack_from(data)
    vip = ip_address(packet.nat_service.address).packed.ljust(len(address), b"\0")
    conditions = {
        _IPVS_PROPERTY: True,
        _IPVS_PROTOCOL: protocol == packet.protocol,
        _IPVS_ADDRESS: not (int.from_bytes(vip) ^ int.from_bytes(address)) & int.from_bytes(mask),
        _IPVS_PORT: port == packet.nat_service.port if packet.nat_service.port else None,
        _IPVS_DIRECTION: True,  # its inversion stands for a reply
        _IPVS_METHOD: method == _METHOD_NAT,
        _IPVS_CONTROL_PORT: None,
    }
    return all_of(inverted_if(inverted & test, condition) for test, condition in conditions.items() if tests & test)


_MATCHES: Final[dict[tuple[str, int], Callable[[bytes, Packet], bool | None]]] = {
    ("tcp", 0): _tcp,
    ("udp", 0): _udp,
    ("multiport", 1): _multiport,
    ("addrtype", 1): _addrtype,
    ("iprange", 1): _iprange,
    ("pkttype", 0): _pkttype,
    ("conntrack", 3): _conntrack,
    ("ipvs", 0): _ipvs,
    ("rpfilter", 0): lambda data, _packet: not data[0] & _INVERT_RPFILTER,
    ("rt", 0): lambda _data, _packet: False,  # it needs a routing header
    ("comment", 0): lambda _data, _packet: True,
    ("nfacct", 1): lambda _data, _packet: True,  # kube-proxy counts invalid packets with it, and sets no quota
}
"""By name and revision."""
