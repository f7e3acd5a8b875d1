"""ExaBGP's side of ``bgp``: the text API of its processes (ExaBGP wiki, "Controlling ExaBGP: possible commands").

A command is a line, and is answered by lines of which the last is ``done`` or ``error``:

    announce route 192.0.2.80/32 next-hop self med 20 community [ 64500:80 ]
    done
    show adj-rib out extensive
    neighbor 10.0.0.2 local-ip 10.0.0.1 … ipv4 unicast 192.0.2.80/32 next-hop self med 20 community 64500:80
    done
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from relevo.model.bgp import BgpRoute
from relevo.wire.communities import communities_of

DONE: Final = frozenset(("done", "error"))
"""Last lines of an answer."""
SHOW: Final = "show adj-rib out extensive"
PEERS: Final = "show neighbor summary"
MAX_LINES: Final = 100_000

_SHOWN: Final = re.compile(r"neighbor (\S+) .*?unicast (\S+/[0-9]+)(?: path-information \S+)? next-hop \S+(.*)")
_OPENING, _CLOSING = "[({", "])}"
_WITHOUT_VALUE: Final = frozenset(("atomic-aggregate",))


def announce(route: BgpRoute) -> str:
    """Return the command that announces a route, or changes its attributes.

    A path that is given is sent as it is, so that it begins with the node's own AS: the first of those that are prepended.
    """
    out = [f"announce route {route.prefix} next-hop self"]
    if route.prepended:
        out.append(f"as-path [ {' '.join(map(str, (route.prepended[0], *route.prepended)))} ]")
    if route.med is not None:
        out.append(f"med {route.med}")
    for word, length in (("community", 2), ("large-community", 3)):
        if values := [":".join(map(str, community)) for community in route.communities if len(community) == length]:
            out.append(f"{word} [ {' '.join(values)} ]")
    return " ".join(out)


def withdraw(prefix: str) -> str:
    """Return the command that withdraws a route."""
    return f"withdraw route {prefix} next-hop self"


def remember(command: str, announced: set[str]) -> None:
    """Keep in ``announced`` which prefixes are announced after a command."""
    match command.split():
        case ["announce", "route", prefix, *_]:
            announced.add(prefix)
        case ["withdraw", "route", prefix, *_]:
            announced.discard(prefix)


def routes_of(answer: Iterable[str]) -> Iterator[tuple[str, BgpRoute]]:
    """Yield neighbours and the routes that they are told, of an answer to ``SHOW``."""
    for line in answer:
        shown = _SHOWN.match(line)
        if shown is None:
            continue
        attributes = _attributes(shown[3])
        med = next(iter(attributes.get("med", ())), "")
        communities = [*attributes.get("community", ()), *attributes.get("large-community", ())]
        path = tuple(int(number) for number in attributes.get("as-path", ()) if number.isdecimal())
        prepended = path[1:]  # the first is the node's own AS, see ``announce``
        yield shown[1], BgpRoute(shown[2], communities_of(communities), int(med) if med.isdecimal() else None, prepended)


def odd_in(answer: Iterable[str]) -> set[str]:
    """Return the lines of an answer to ``SHOW`` that are of a route, and of an unknown form."""
    return {line for line in answer if line.startswith("neighbor ") and " unicast " in line and not _SHOWN.match(line)}


def _attributes(text: str) -> dict[str, list[str]]:
    """Return the values of each attribute: one, or a list in brackets, whose kind depends on the release.

    A path is in square ones in 4.2, and in 5.0 in those of each segment (exabgp/bgp/message/update/attribute/aspath.py).
    """
    attributes: dict[str, list[str]] = {}
    name, depth, complete = "", 0, True
    for word in text.split():
        opened, closed = (sum(map(word.count, brackets)) for brackets in (_OPENING, _CLOSING))
        if complete and not opened:  # the value before has ended: this is the next name
            name, complete = word, word in _WITHOUT_VALUE
            attributes[name] = []
            continue
        depth += opened - closed
        complete = depth <= 0
        if value := word.strip(_OPENING + _CLOSING):
            attributes.setdefault(name, []).append(value)
    return attributes


def peers_of(answer: Iterable[str]) -> dict[str, bool]:
    """Return the neighbours of an answer to ``PEERS``, and whether each is connected."""
    rows = (line.split() for line in answer)
    # The time before the state is a ``timedelta``, of three words after a day (exabgp/reactor/api/command/neighbor.py).
    return {row[0]: "established" in row[3:] for row in rows if len(row) > 3 and row[0] != "Peer"}
