"""Builds the commands that give FRR our routes, and parses its replies. ``speakers.frr`` sends them to the vty sockets.

Each route is a static route with a tag. Each distinct set of BGP attributes is an entry of the route-map ``relevo`` that matches
this tag. They exist only in FRR's running configuration, so they are lost when FRR exits:

    ip route 192.0.2.80/32 relevo-3fa2c1 tag 4210001
    !
    route-map relevo permit 1
     match tag 4210001
     set community 64500:80
    exit

The protocol is that of vtysh. A command ends with a zero byte. A reply ends with three zero bytes and a status, which is 0 or 1
on success (lib/command.h, ``CMD_SUCCESS`` and ``CMD_WARNING``).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from relevo.model.bgp import BgpRoute, Community
from relevo.wire.bgp.communities import communities_of

ROUTE_MAP: Final = "relevo"
"""With ``redistribute static route-map relevo``, bgpd redistributes our static routes and no others."""
FIRST_TAG: Final = 4_210_000
"""The routes of route-map entry n have the tag ``FIRST_TAG + n``, for n from 1 to ``MAX_TAGS``."""
MAX_TAGS: Final = 60_000
MAX_REPLY: Final = 4 << 20
"""Maximum size of a reply in bytes."""
_STATIC: Final = re.compile(r"ip(?:v6)? route (\S+) (\S+) tag ([0-9]+)")
_ENTRY: Final = re.compile(rf"route-map {ROUTE_MAP} permit ([0-9]{{1,5}})")
_SET: Final = re.compile(r" set (community|large-community|metric|as-path prepend) (.+)")
_SEQUENCE: Final = re.compile(r"(?:permit|deny), sequence ([0-9]+)")
_WARNING: Final = 1

PERMANENT_ENTRIES: Final = tuple(f"route-map {ROUTE_MAP} deny {MAX_TAGS + number}" for number in (1, 2, 3))
"""Permanent entries that keep the route-map in existence. bgpd takes seconds to detect a new route-map (``bgp route-map
delay-timer``), but detects a new entry at once. frr-reload.py removes entries one by one, with a vtysh for each: while it works
on these three, Relevo has time to restore its own entries."""

Attributes = tuple[tuple[Community, ...], int | None, tuple[int, ...]]
"""The BGP attributes of a route: its communities, its MED, and the AS numbers that are prepended."""


def attributes_of(route: BgpRoute) -> Attributes:
    return route.communities, route.med, route.prepended


# -- framing -----------------------------------------------------------------------------------------------------------


def encode_command(command: str) -> bytes:
    return command.encode() + b"\0"


def parse_reply(data: bytes) -> tuple[str, bool] | None:
    """Return the text of a reply and whether the command has succeeded; ``None`` while the reply is incomplete."""
    if len(data) < 4 or data[-4:-1] != b"\0\0\0":
        return None
    return data[:-4].decode("utf-8", "replace"), data[-1] <= _WARNING


# -- static routes, in staticd -----------------------------------------------------------------------------------------


def add_static_route(prefix: str, interface: str, number: int) -> str:
    """Return the command that adds a static route with the tag of route-map entry ``number``."""
    return f"{_ip(prefix)} route {prefix} {interface or 'blackhole'} tag {FIRST_TAG + number}"


def statics_in(running: str) -> dict[str, set[tuple[str, int]]]:
    """Parse staticd's running configuration; return our routes as prefix → (interface, number of the route-map entry)."""
    routes: dict[str, set[tuple[str, int]]] = {}
    for line in running.splitlines():
        route = _STATIC.match(line.strip())
        if route is None:
            continue
        prefix, interface, tag = route.groups()
        number = int(tag) - FIRST_TAG
        if 0 < number <= MAX_TAGS:  # other tags are the administrator's
            routes.setdefault(prefix, set()).add((interface, number))
    return routes


def static_route_changes(
    current: Mapping[str, set[tuple[str, int]]], desired: Mapping[str, tuple[str, int]]
) -> tuple[list[str], list[str]]:
    """Return the commands that remove surplus routes, and those that add missing ones. ``current`` is from ``statics_in``."""
    removals, additions = [], []
    for prefix, routes in current.items():
        for interface, number in sorted(routes):
            # On the same interface a new tag replaces the old one: removing the old route would remove the new one.
            if prefix not in desired or desired[prefix][0] != interface:
                removals.append(f"no {add_static_route(prefix, interface, number)}")
    for prefix, (interface, number) in desired.items():
        if (interface, number) not in current.get(prefix, ()):
            additions.append(add_static_route(prefix, interface, number))
    return removals, additions


def _ip(prefix: str) -> str:
    return "ipv6" if ":" in prefix else "ip"


# -- the route-map, in bgpd --------------------------------------------------------------------------------------------


def add_entry(number: int, attributes: Attributes) -> list[str]:
    """Return the commands that create entry ``number`` of the route-map, which sets these attributes."""
    communities, med, prepended = attributes
    commands = [f"route-map {ROUTE_MAP} permit {number}", f"match tag {FIRST_TAG + number}"]
    for keyword, length in (("community", 2), ("large-community", 3)):
        values = [":".join(map(str, community)) for community in communities if len(community) == length]
        if values:
            commands.append(f"set {keyword} {' '.join(values)}")
    if med is not None:
        commands.append(f"set metric {med}")
    if prepended:
        commands.append(f"set as-path prepend {' '.join(map(str, prepended))}")
    return [*commands, "exit"]


def remove_entry(number: int) -> str:
    return f"no route-map {ROUTE_MAP} permit {number}"


def entries_in(running: str) -> dict[int, Attributes]:
    """Parse bgpd's running configuration; return the attributes that each entry of our route-map sets."""
    entries: dict[int, dict[str, str]] = {}
    clauses: dict[str, str] | None = None  # those of the current entry; ``None`` inside another route-map
    for line in running.splitlines():
        if line.startswith("route-map "):
            header = _ENTRY.fullmatch(line)
            clauses = entries.setdefault(int(header[1]), {}) if header is not None else None
        elif clauses is not None and (clause := _SET.match(line)):
            clauses[clause[1]] = clause[2]
    return {number: _attributes(clauses) for number, clauses in entries.items()}


def _attributes(clauses: Mapping[str, str]) -> Attributes:
    communities = f"{clauses.get('community', '')} {clauses.get('large-community', '')}".split()
    metric, path = clauses.get("metric", ""), clauses.get("as-path prepend", "").split()
    return (
        communities_of(communities),
        int(metric) if metric.isdecimal() else None,
        tuple(int(number) for number in path if number.isdecimal()),
    )


# -- status. Only a few fields of FRR's JSON are read, because the others change between releases. ----------------------


def spot_check(routes: Iterable[BgpRoute]) -> list[str]:
    """Return commands that detect the loss of our routes, and stay cheap however large bgpd's tables are.

    They show the route-map and one route. That is enough, because frr-reload.py removes the entries of the route-map first.
    """
    return [f"show route-map {ROUTE_MAP}", *(show_bgp_route(route) for route in sorted(routes)[:1])]


def spot_check_result(replies: Iterable[str]) -> frozenset[str]:
    """Parse the replies to ``spot_check``; return the numbers of the entries, and "route" if bgpd has the route."""
    route_map, *routes = replies
    return frozenset(_SEQUENCE.findall(route_map)) | {"route" for reply in routes if '"paths"' in reply}


def show_bgp_route(route: BgpRoute) -> str:
    return f"show bgp {'ipv6' if route.is_ipv6 else 'ipv4'} unicast {route.prefix} json"


def advertised_to(reply: str) -> tuple[str, ...]:
    """Parse the reply to ``show_bgp_route``; return the neighbours that get the route. ``ValueError`` if it is malformed."""
    return tuple(msgspec.json.decode(reply or "{}", type=_Advertised).to)


def show_zebra_routes(prefix: str) -> str:
    return f"show {_ip(prefix)} route {prefix} json"


def is_own_address(reply: str) -> bool:
    """Whether a local address hides our static route in the reply to ``show_zebra_routes``; ``ValueError`` if malformed."""
    prefixes = msgspec.json.decode(reply or "{}", type=dict[str, list[_RibEntry]])
    return any(entry.selected and entry.protocol in ("connected", "local") for entries in prefixes.values() for entry in entries)


def peers_of(reply: str) -> dict[str, bool]:
    """Return whether each neighbour in the reply to ``show bgp summary json`` is connected; ``ValueError`` if malformed."""
    summary = msgspec.json.decode(reply or "{}", type=dict[str, Any])
    families = [msgspec.convert(family, _Family) for family in summary.values() if isinstance(family, dict)]
    return {name: peer.get("state") == "Established" for family in families for name, peer in family.peers.items()}


class _Advertised(msgspec.Struct):
    to: dict[str, Any] = msgspec.field(default_factory=dict, name="advertisedTo")


class _RibEntry(msgspec.Struct):
    protocol: str = ""
    selected: bool = False


class _Family(msgspec.Struct):
    peers: dict[str, dict[str, Any]] = {}
