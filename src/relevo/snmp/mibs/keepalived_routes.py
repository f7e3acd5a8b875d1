"""The static and virtual routes, their next hops, and the policy routing rules of KEEPALIVED-MIB."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import pairwise
from typing import Any, Final, Generic, NamedTuple, TypeVar

from relevo.model import VrrpInstance
from relevo.model.configuration import StaticNetwork
from relevo.model.routes import NextHop, Route, Rule
from relevo.observe.keepalived_dumps import is_set
from relevo.snmp.mibs.keepalived_vrrp import STATIC, VRRP, instance_rows, is_static_set
from relevo.snmp.mibs.values import GAUGE, INTEGER, STRING, address_type, numbered, packed, prefix_length, scope_type, truth
from relevo.snmp.node_state import NodeState
from relevo.snmp.tables import Column, Source, Table
from relevo.wire.agentx import Oid, Syntax, Value

_UNICAST: Final = 1
_MULTIPATH: Final = 2
_ROUTE_TYPES: Final = {"blackhole": 3, "multicast": 5, "broadcast": 6, "unreachable": 7, "prohibit": 8, "throw": 9}
_PREFERENCES: Final = {"low": 1, "medium": 2, "high": 3}
_RULE_ACTIONS: Final = {"table": 1, "goto": 2, "nop": 3, "blackhole": 6, "unreachable": 7, "prohibit": 8}
_ENCAPSULATIONS: Final = {"mpls": 2, "ip": 3, "ip6": 5}
_FULL_MASK: Final = 0xFFFFFFFF

E = TypeVar("E")
R = TypeVar("R", Route, Rule)


class Row(NamedTuple, Generic[E]):
    """A route, a next hop or a rule, and whether it is installed."""

    entry: E
    is_set: bool
    node: NodeState


def _rows(node: NodeState, entries_of: Callable[[VrrpInstance | StaticNetwork], Iterable[R]]) -> dict[Oid, Row[R]]:
    rows = numbered((Row(entry, is_static_set(entry, node), node) for entry in entries_of(node.configuration.static)), STATIC)
    for index, owner in instance_rows(node).items():
        rows |= numbered((Row(entry, is_set(entry, owner.snapshot), node) for entry in entries_of(owner.instance)), index)
    return rows


# -- routes ------------------------------------------------------------------------------------------------------------


def _route_rows(node: NodeState) -> dict[Oid, Row[Route]]:
    return _rows(node, lambda owner: owner.routes)


def _next_hop_rows(node: NodeState) -> dict[Oid, Row[NextHop]]:
    """Only multipath routes have rows. A single next hop is part of the route's row."""
    rows: dict[Oid, Row[NextHop]] = {}
    for index, route in _route_rows(node).items():
        if len(route.entry.next_hops) > 1:
            rows |= numbered((Row(hop, route.is_set, node) for hop in route.entry.next_hops), index)
    return rows


def _single_hop(row: Row[Route]) -> NextHop:
    return row.entry.next_hops[0] if len(row.entry.next_hops) == 1 else NextHop()


def _route_type(row: Row[Route]) -> int:
    return _MULTIPATH if len(row.entry.next_hops) > 1 else _ROUTE_TYPES.get(row.entry.kind, _UNICAST)


def _route_scope(row: Row[Route]) -> int:
    return scope_type(row.entry.scope or 0)


def _metric(row: Row[Route], metric: str) -> int | None:
    return dict(row.entry.metrics).get(metric)


def _metric_column(number: int, name: str, metric: str) -> Column[Row[Route]]:
    return Column(number, name, GAUGE, lambda row: _metric(row, metric))


def _lockable_columns(number: int, name: str, metric: str) -> tuple[Column[Row[Route]], ...]:
    def is_locked(row: Row[Route]) -> int | None:
        return None if _metric(row, metric) is None else truth(metric in row.entry.locked)

    return _metric_column(number, name, metric), Column(number + 1, f"{name}Lock", INTEGER, is_locked)


def _fast_open(row: Row[Route]) -> int | None:
    value = _metric(row, "fastopen_no_cookie")
    return None if value is None else truth(value)


def _realm_and_encapsulation_columns(first: int, prefix: str, hop_of: Callable[[Row[E]], NextHop]) -> list[Column[Row[E]]]:
    def option(convert: Callable[[str], Value], *names: str) -> Callable[[Row[E]], Value]:
        return lambda row: next(
            (convert(value) for name, value in pairwise(hop_of(row).encapsulation.split()) if name in names), None
        )

    columns: tuple[tuple[str, Syntax, Callable[[Row[E]], Value]], ...] = (
        ("RealmDst", GAUGE, lambda row: hop_of(row).realms & 0xFFFF or None),
        ("RealmSrc", GAUGE, lambda row: hop_of(row).realms >> 16 or None),
        ("EncapType", INTEGER, lambda row: _ENCAPSULATIONS.get(hop_of(row).encapsulation.partition(" ")[0])),
        ("EncapMplsLabels", STRING, option(str, "mpls")),
        ("EncapId", Syntax.COUNTER64, option(int, "id")),
        ("EncapDstAddress", STRING, option(packed, "dst")),
        ("EncapSrcAddress", STRING, option(packed, "src")),
        ("EncapTOS", GAUGE, option(int, "tos", "tc")),
        ("EncapTTL", GAUGE, option(int, "ttl", "hoplimit")),
        ("EncapFlags", GAUGE, option(int, "flags")),
    )
    return [Column(number, prefix + name, syntax, read) for number, (name, syntax, read) in enumerate(columns, first)]


_ROUTES: Final = Table[Row[Route]]((*VRRP, 7, 1), Source.VRRP, _route_rows, (
    Column(2, "vrrpRouteAddressType", INTEGER, lambda row: address_type(row.entry.destination)),
    Column(3, "vrrpRouteDestination", STRING, lambda row: packed(row.entry.destination)),
    Column(4, "vrrpRouteDestinationMask", GAUGE, lambda row: prefix_length(row.entry.destination)),
    Column(5, "vrrpRouteGateway", STRING, lambda row: packed(_single_hop(row).gateway)),
    Column(7, "vrrpRouteSource", STRING, lambda row: packed(row.entry.source)),
    Column(8, "vrrpRouteMetric", GAUGE, lambda row: row.entry.metric),
    Column(9, "vrrpRouteScope", INTEGER, _route_scope),
    Column(10, "vrrpRouteType", INTEGER, _route_type),
    Column(11, "vrrpRouteIfIndex", INTEGER, lambda row: row.node.interface_index(_single_hop(row).device)),
    Column(12, "vrrpRouteIfName", STRING, lambda row: _single_hop(row).device or None),
    Column(13, "vrrpRouteRoutingTable", GAUGE, lambda row: row.entry.table),
    Column(14, "vrrpRouteStatus", INTEGER, lambda row: truth(row.is_set)),
    Column(15, "vrrpRouteFromAddress", STRING, lambda row: packed(row.entry.source_prefix)),
    Column(16, "vrrpRouteFromAddressMask", GAUGE, lambda row: prefix_length(row.entry.source_prefix)),
    Column(17, "vrrpRouteTos", GAUGE, lambda row: row.entry.tos or None),
    Column(18, "vrrpRouteProtocol", INTEGER, lambda row: row.entry.protocol + 1),  # the MIB's enumeration starts at 1
    Column(19, "vrrpRouteECN", INTEGER, lambda row: truth(_metric(row, "features"))),
    Column(20, "vrrpRouteQuickAck", INTEGER, lambda row: truth(_metric(row, "quickack"))),
    *_lockable_columns(22, "vrrpRouteMTU", "mtu"),
    _metric_column(24, "vrrpRouteHopLimit", "hoplimit"),
    *_lockable_columns(25, "vrrpRouteAdvmss", "advmss"),
    *_lockable_columns(27, "vrrpRouteRTT", "rtt"),
    *_lockable_columns(29, "vrrpRouteRTTvar", "rttvar"),
    *_lockable_columns(31, "vrrpRouteReordering", "reordering"),
    _metric_column(33, "vrrpRouteWindow", "window"),
    *_lockable_columns(34, "vrrpRouteCwnd", "cwnd"),
    *_lockable_columns(36, "vrrpRouteSSthresh", "ssthresh"),
    *_lockable_columns(38, "vrrpRouteRTOMin", "rto_min"),
    _metric_column(40, "vrrpRouteInitCwnd", "initcwnd"),
    _metric_column(41, "vrrpRouteInitRwnd", "initrwnd"),
    Column(42, "vrrpRouteCongCtl", STRING, lambda row: row.entry.congestion_control or None),
    Column(43, "vrrpRoutePref", INTEGER, lambda row: _PREFERENCES.get(row.entry.preference)),
    *_realm_and_encapsulation_columns(44, "vrrpRoute", _single_hop),
    Column(55, "vrrpRouteFastOpenNoCookie", INTEGER, _fast_open),
))  # fmt: skip
_NEXT_HOPS: Final = Table[Row[NextHop]]((*VRRP, 11, 1), Source.VRRP, _next_hop_rows, (
    Column(2, "vrrpRouteNextHopAddressType", INTEGER, lambda row: address_type(row.entry.gateway)),
    Column(3, "vrrpRouteNextHopAddress", STRING, lambda row: packed(row.entry.gateway)),
    Column(4, "vrrpRouteNextHopIfIndex", INTEGER, lambda row: row.node.interface_index(row.entry.device)),
    Column(5, "vrrpRouteNextHopIfName", STRING, lambda row: row.entry.device or None),
    Column(6, "vrrpRouteNextHopWeight", GAUGE, lambda row: row.entry.weight),
    Column(7, "vrrpRouteNextHopOnlink", INTEGER, lambda row: truth(row.entry.onlink)),
    *_realm_and_encapsulation_columns(8, "vrrpRouteNextHop", lambda row: row.entry),
))  # fmt: skip

# -- rules -------------------------------------------------------------------------------------------------------------


def _rule_rows(node: NodeState) -> dict[Oid, Row[Rule]]:
    return _rows(node, lambda owner: owner.rules)


def _direction(row: Row[Rule]) -> str:
    rule = row.entry
    return "both" if rule.source and rule.destination else "to" if rule.destination else "from" if rule.source else ""


def _table(row: Row[Rule]) -> int | None:
    return row.entry.table if row.entry.action == "table" else None


def _network_columns(number: int, name: str, network: Callable[[Rule], str]) -> tuple[Column[Row[Rule]], ...]:
    return (
        Column(number, f"{name}Type", INTEGER, lambda row: address_type(network(row.entry))),
        Column(number + 1, name, STRING, lambda row: packed(network(row.entry))),
        Column(number + 2, f"{name}Mask", GAUGE, lambda row: prefix_length(network(row.entry))),
    )


def _suppressed_group(row: Row[Rule]) -> str | None:
    return None if row.entry.suppress_group is None else str(row.entry.suppress_group)


_RULES: Final = Table[Row[Rule]]((*VRRP, 8, 1), Source.VRRP, _rule_rows, (
    Column(2, "vrrpRuleDirection", STRING, _direction),
    *_network_columns(3, "vrrpRuleAddress", lambda rule: rule.destination or rule.source),
    Column(6, "vrrpRuleRoutingTable", GAUGE, _table),
    Column(7, "vrrpRuleStatus", INTEGER, lambda row: truth(row.is_set)),
    Column(8, "vrrpRuleInvert", INTEGER, lambda row: truth(row.entry.inverted)),
    *_network_columns(9, "vrrpRuleDestinationAddress", lambda rule: rule.destination),
    *_network_columns(12, "vrrpRuleSourceAddress", lambda rule: rule.source),
    Column(15, "vrrpRuleTos", GAUGE, lambda row: row.entry.tos),
    Column(16, "vrrpRuleFwmark", GAUGE, lambda row: row.entry.mark),
    Column(17, "vrrpRuleFwmask", GAUGE, lambda row: None if row.entry.mask == _FULL_MASK else row.entry.mask),
    Column(18, "vrrpRuleRealmDst", GAUGE, lambda row: row.entry.realms & 0xFFFF if row.entry.realms else None),
    Column(19, "vrrpRuleRealmSrc", GAUGE, lambda row: row.entry.realms >> 16 or None),
    Column(20, "vrrpRuleInInterface", STRING, lambda row: row.entry.incoming or None),
    Column(21, "vrrpRuleOutInterface", STRING, lambda row: row.entry.outgoing or None),
    Column(22, "vrrpRuleTarget", GAUGE, lambda row: row.entry.target if row.entry.action == "goto" else None),
    Column(23, "vrrpRuleAction", INTEGER, lambda row: _RULE_ACTIONS[row.entry.action]),
    Column(24, "vrrpRuleTableNo", GAUGE, _table),
    Column(25, "vrrpRulePreference", GAUGE, lambda row: row.entry.priority or None),
    Column(26, "vrrpRuleSuppressPrefixLen", GAUGE, lambda row: row.entry.suppress_prefix_length),
    Column(27, "vrrpRuleSuppressGroup", STRING, _suppressed_group),
    Column(28, "vrrpRuleTunnelIdHigh", GAUGE, lambda row: row.entry.tunnel >> 32 if row.entry.tunnel else None),
    Column(29, "vrrpRuleTunnelIdLow", GAUGE, lambda row: row.entry.tunnel & _FULL_MASK if row.entry.tunnel else None),
    Column(30, "vrrpRuleUidRangeStart", GAUGE, lambda row: row.entry.users[0] if row.entry.users else None),
    Column(31, "vrrpRuleUidRangeEnd", GAUGE, lambda row: row.entry.users[1] if row.entry.users else None),
    Column(32, "vrrpRuleL3mdev", INTEGER, lambda row: 1 if row.entry.l3mdev else None),
))  # fmt: skip
TABLES: Final[tuple[Table[Any], ...]] = (_ROUTES, _NEXT_HOPS, _RULES)
