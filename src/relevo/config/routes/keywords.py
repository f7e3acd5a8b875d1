"""Routes and rules in the syntax of ip-route(8) and ip-rule(8). ``virtual_…`` ones follow the master; ``static_…`` ones do not.

::

    static_routes {
        10.8.0.0/16 via 192.0.2.254 dev eth0 src 192.0.2.1 table 7
        blackhole 10.9.0.0/16
        default nexthop via 192.0.2.8 weight 3 nexthop via 192.0.2.9
    }
    static_rules {
        from 10.8.0.0/16 lookup 7 priority 100
    }
    vrrp_instance VI_1 {
        virtual_routes {
            10.1.0.0/16 via 192.0.2.254
        }
        virtual_rules {
            from 192.0.2.100 lookup 7 priority 101
        }
    }

``parse_route.py`` and ``parse_rule.py`` parse the lines. They are imported on first use, because few files have such blocks.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, Located, listing, valid_entries
from relevo.config.language.registry import Keyword, Repeat, Role

if TYPE_CHECKING:
    from relevo.config.routes.parse_route import RouteLine
    from relevo.config.routes.parse_rule import RuleLine


def _routes(cursor: Cursor) -> tuple[Located[RouteLine], ...]:
    from relevo.config.routes.parse_route import read_route

    return valid_entries(cursor, read_route)


def _rules(cursor: Cursor) -> tuple[Located[RuleLine], ...]:
    from relevo.config.routes.parse_rule import read_rule

    return valid_entries(cursor, read_rule)


_ROUTES: Final[Argument[tuple[Located[RouteLine], ...]]] = listing(
    _routes, "{ [KIND] NETWORK [via ADDRESS] [dev IF] [src ADDRESS] [table T] … }"
)
_RULES: Final[Argument[tuple[Located[RuleLine], ...]]] = listing(
    _rules, "{ [from NETWORK] [to NETWORK] lookup TABLE [priority N] … }"
)
VIRTUAL_ROUTES: Final = Keyword(
    "virtual_routes",
    _ROUTES,
    "routes that are installed while the instance is master, in the syntax of ip-route(8)",
    repeat=Repeat.JOIN,
    role=Role.ROUTES,
)
VIRTUAL_RULES: Final = Keyword(
    "virtual_rules",
    _RULES,
    "policy routing rules that are installed while the instance is master, in the syntax of ip-rule(8)",
    repeat=Repeat.JOIN,
)
STATIC_ROUTES: Final = Keyword(
    "static_routes",
    _ROUTES,
    "routes that are installed while the daemon runs, whatever the VRRP state",
    repeat=Repeat.JOIN,
    role=Role.ROUTES,
)
STATIC_RULES: Final = Keyword(
    "static_rules",
    _RULES,
    "policy routing rules that are installed while the daemon runs, whatever the VRRP state",
    repeat=Repeat.JOIN,
)
