"""Builds routes and rules for the model: resolves table names, default interfaces and missing rule priorities."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from relevo.config.global_defs.keywords import DEFAULT_INTERFACE
from relevo.config.language.argument_types import Located
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Keyword
from relevo.config.routes.keywords import STATIC_ROUTES, STATIC_RULES, VIRTUAL_RULES
from relevo.config.text.diagnostics import Severity
from relevo.config.text.parse_tree import Statement
from relevo.config.vrrp.addresses import STATIC_ADDRESSES, with_device
from relevo.model.configuration import StaticNetwork
from relevo.model.routes import MAIN_TABLE, NextHop, Route, Rule

if TYPE_CHECKING:
    from relevo.config.routes.parse_route import RouteLine
    from relevo.config.routes.parse_rule import RuleLine

Line = TypeVar("Line", "RouteLine", "RuleLine")

FIRST_PRIORITY: Final = 16_384
"""Rules without a priority are numbered downwards from here, in file order, as in keepalived."""
_TABLES: Final = {"default": 253, "main": MAIN_TABLE, "local": 255}


class RouteBuilder:
    """Resolves routing table names, and assigns priorities to rules that have none."""

    def __init__(self, tables: Mapping[str, int], root: Fields, instances: Sequence[Fields]) -> None:
        self._tables = {**_TABLES, **tables}
        self._priorities = {rule: FIRST_PRIORITY - number for number, rule in enumerate(_unnumbered_rules(root, instances))}

    def routes(
        self, fields: Fields, keyword_def: Keyword[tuple[Located[RouteLine], ...]], interface: str = ""
    ) -> tuple[Route, ...]:
        """Return the routes of a block. A next hop with neither a gateway nor a device uses ``interface``."""
        routes: dict[Route, None] = {}
        for line, table in self._lines(fields, keyword_def):
            route = line.value.route
            unicast = route.kind == "unicast"
            hops = route.next_hops or ((NextHop(),) if unicast else ())
            # A hop may consist only of options such as "onlink".
            hops = tuple(hop if hop.gateway or hop.device else msgspec.structs.replace(hop, device=interface) for hop in hops)
            if not all(hop.gateway or hop.device for hop in hops):
                message = f"the route to {route.destination} has no gateway or interface: ignored"
                hint = "add via ADDRESS or dev INTERFACE"
                fields.diagnostics.add(Severity.ERROR, line.at.position(1), message, hint, keyword_def.name)
                continue
            if not any(hop.device for hop in route.next_hops) and "no_track" not in line.at.args:
                message = f"the route to {route.destination} has no interface: Relevo monitors it, but keepalived does not"
                hint = "add dev INTERFACE so that keepalived monitors it too" if unicast else ""
                fields.diagnostics.add(Severity.NOTE, line.at.position(1), message, hint, keyword_def.name)
            routes[msgspec.structs.replace(route, table=table, next_hops=hops, tracked="no_track" not in line.at.args)] = None
        return tuple(routes)

    def rules(self, fields: Fields, keyword_def: Keyword[tuple[Located[RuleLine], ...]]) -> tuple[Rule, ...]:
        rules: dict[Rule, None] = {}
        for line, table in self._lines(fields, keyword_def):
            priority = line.value.priority
            if priority is None:
                priority = self._priorities[line.at]
                message = f"the rule has no priority: {priority} is used; keepalived may assign a different one"
                hint = f"write priority {priority}"
                fields.diagnostics.add(Severity.WARNING, line.at.position(1), message, hint, keyword_def.name)
            rules[Rule(priority=priority, table=table, tracked="no_track" not in line.at.args, **line.value.values)] = None
        return tuple(rules)

    def _lines(self, fields: Fields, keyword_def: Keyword[tuple[Located[Line], ...]]) -> Iterator[tuple[Located[Line], int]]:
        """Yield the lines of a block, each with its table number. Report and skip lines with an unknown table."""
        for line in fields.given(keyword_def, ()):
            written = line.value.table
            table = self._tables.get(written) if isinstance(written, str) else written
            if table is not None:
                yield line, table
                continue
            message = f"unknown routing table '{written}' on this host: the line is ignored"
            hint = "use the table number, or define the name in /etc/iproute2/rt_tables"
            if str(written).startswith("vrf "):
                hint = "create the VRF before Relevo starts, or write 'table' with the number of its table"
            fields.diagnostics.add(Severity.ERROR, line.at.position(1), message, hint, keyword_def.name)


def _unnumbered_rules(root: Fields, instances: Sequence[Fields]) -> list[Statement]:
    """Return the static and virtual rules that have no priority, in file order."""
    lines = [*root.given(STATIC_RULES, ()), *(line for instance in instances for line in instance.given(VIRTUAL_RULES, ()))]
    unnumbered = [line.at for line in lines if line.value.priority is None]
    if not unnumbered:
        return []
    order: dict[tuple[str, int, str], int] = {}
    for top in root.cursor.statement.block or ():
        for block in (top, *(top.block or ())):
            if block.keyword in (STATIC_RULES.name, VIRTUAL_RULES.name):
                for statement in block.block or ():
                    order.setdefault(_place(statement), len(order))
    return sorted(unnumbered, key=lambda statement: order.get(_place(statement), len(order)))


def _place(statement: Statement) -> tuple[str, int, str]:
    """The text distinguishes the lines that one macro generates."""
    return statement.source.file, statement.source.number, statement.source.text


def static_network(root: Fields, defaults: Fields, builder: RouteBuilder) -> StaticNetwork:
    """Return the static addresses, routes and rules. An address without ``dev`` is on ``default_interface``."""
    interface = defaults.effective(DEFAULT_INTERFACE)
    written = (line.value for line in root.given(STATIC_ADDRESSES, ()))
    addresses = dict.fromkeys(with_device(address, address.device or interface) for address in written)
    return StaticNetwork(
        addresses=tuple(addresses), routes=builder.routes(root, STATIC_ROUTES), rules=builder.rules(root, STATIC_RULES)
    )
