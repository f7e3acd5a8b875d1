"""``bgp``: routes that BIRD, FRR or ExaBGP announces for this node. keepalived has no equivalent.

::

    bgp {
        daemon bird
        announce 192.0.2.80                          # while every service on it has its quorum
        announce 2001:db8:80::/64 any community 64500:80 prepend 64500 64500
        directors 192.0.2.11 192.0.2.12
        key file:/etc/relevo/directors.key
    }
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor, is_decimal
from relevo.config.language.argument_types import (
    MAX_UINT,
    Argument,
    Located,
    addresses,
    choice,
    flag,
    script,
    seconds,
    secret_file,
    text,
)
from relevo.config.language.evaluate import in_braces
from relevo.config.language.registry import Block, Keyword, Repeat
from relevo.model.bgp import DEFAULT_CONTROL_PATHS, DIRECTORY, Bgp, BgpRoute, Community, RoutingDaemon

MAX_PREPENDED: Final = 32
"""Maximum number of AS numbers in one ``prepend``. Routers reject much longer paths."""


class AnnounceLine(BgpRoute, frozen=True):
    """An ``announce`` line: the route, and its ``any`` and ``symmetric`` options."""

    any_service: bool = False
    symmetric: bool = False


def _community(cursor: Cursor) -> Community:
    word = cursor.value_of("community", "a community")
    parts = word.split(":")
    maximum = {2: 2**16 - 1, 3: MAX_UINT}.get(len(parts), 0)
    if not maximum or not all(is_decimal(part, maximum) for part in parts):
        raise cursor.reject(f"invalid BGP community '{word}'", "use a form such as 64500:80, or 64500:80:1 for a large community")
    return tuple(map(int, parts))


def _number(cursor: Cursor, option: str, low: int, expected: str) -> int:
    cursor.require_value(option, expected)
    return cursor.integer(low, MAX_UINT, expected, lenient=False)


def _prepended(cursor: Cursor) -> tuple[int, ...]:
    path = [_number(cursor, "prepend", 1, "an AS number")]
    while cursor.peek().isdecimal() and len(path) < MAX_PREPENDED:
        path.append(_number(cursor, "prepend", 1, "an AS number"))
    return tuple(path)


def _announce(cursor: Cursor) -> tuple[Located[AnnounceLine], ...]:
    word = cursor.word("an address or a prefix")
    prefix = cursor.as_network(word, "an address or a prefix", ipv6=":" in word)
    communities: list[Community] = []
    med: int | None = None
    prepended: tuple[int, ...] = ()
    any_service = symmetric = False
    while cursor.has_more():
        match option := cursor.word():
            case "community":
                communities.append(_community(cursor))
            case "med":
                med = _number(cursor, "med", 0, "a metric")
            case "prepend":
                prepended = _prepended(cursor)
            case "any":
                any_service = True
            case "symmetric":
                symmetric = True
            case _:
                raise cursor.reject(f"unknown announce option '{option}'", "one of: community med prepend any symmetric")
    line = AnnounceLine(prefix, tuple(sorted(set(communities))), med, prepended, any_service, symmetric)
    return (Located(line, cursor.statement),)


ANNOUNCE: Final = Keyword(
    "announce",
    Argument(_announce, "PREFIX [community N:N] … [med N] [prepend AS …] [any] [symmetric]"),
    "address or prefix to announce while all its virtual servers have quorum; `any`: while at least one has quorum; "
    "`symmetric`: declares that replies of NAT servers return through the same node; `community`, `med`, `prepend`: "
    "BGP attributes of the route",
    repeat=Repeat.JOIN,
)
DAEMON: Final = Keyword(
    "daemon",
    choice(tuple(RoutingDaemon), "a routing daemon"),
    "routing daemon that announces the routes to the BGP neighbours",
)
CONTROL: Final = Keyword(
    "control",
    text("a path"),
    "BIRD's control socket, FRR's socket directory, or for ExaBGP the socket that `relevo exabgp` uses",
    default_text="{}, {} or {}".format(*DEFAULT_CONTROL_PATHS.values()),
)
FILE: Final = Keyword(
    "file",
    text("a path"),
    "file to which the routes for BIRD are written; BIRD's configuration must `include` it",
    default=f"{DIRECTORY}/bird.conf",
)
DRAIN_TIME: Final = Keyword(
    "drain_time",
    seconds(0, 3600, "a time"),
    "time limit for draining at a stop or planned failover: the node first makes its routes less preferred, then withdraws them",
    target="drain_time_s",
)

NOTIFY: Final = Keyword(
    "notify",
    script(),
    "script to run when a route is announced or withdrawn; arguments: ROUTE, prefix, state, reason",
    default_text="none",
)

DIRECTORS: Final = Keyword(
    "directors",
    addresses("a node address"),
    "addresses of all nodes that announce the same prefixes, including this node; the nodes compare their virtual servers",
    repeat=Repeat.JOIN,
    default_text="none",
)
KEY: Final = Keyword(
    "key",
    secret_file("key"),
    "file with the shared key that authenticates messages between the BGP nodes",
    target="key_file",
    default_text="none",
)
ANNOUNCE_DIFFERING: Final = Keyword(
    "announce_differing",
    flag(),
    "announce routes even if this node's virtual servers differ from those of the majority of nodes",
)

BGP: Final[Keyword[Any]] = Keyword(
    "bgp",
    in_braces(Block("bgp", (DAEMON, CONTROL, FILE, DRAIN_TIME, NOTIFY, ANNOUNCE, DIRECTORS, KEY, ANNOUNCE_DIFFERING), (Bgp,))),
    "routes that a routing daemon announces for this node, for active-active operation",
    repeat=Repeat.JOIN,
)
