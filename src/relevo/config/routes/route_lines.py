"""A line of routes (ip-route(8)): its words may come in any order, so that ``src`` may stand before the destination.

::

    static_routes {
        10.8.0.0/16 via 192.0.2.254 dev eth0 mtu lock 1400 rtt 200ms
        src 192.0.2.1 to 10.9.0.0/16 dev eth0 scope link
        10.10.0.0/16 nexthop via 192.0.2.8 weight 3 nexthop dev eth1 onlink
    }

A new word is added to ``_OPTIONS``, or to ``_HOP_OPTIONS`` if each next hop has its own, and to ``wire/routes.py``.
"""

from __future__ import annotations

import math
from typing import Any, Final

import msgspec

from relevo.config.language.cursor import Cursor, is_decimal
from relevo.config.routes.words import NO_EFFECT, Options, device, number, refuse, skip, table, up_to
from relevo.config.text.diagnostics import Severity
from relevo.config.vrrp.addresses import SCOPES
from relevo.model.routes import MAIN_TABLE, NextHop, Route

_FORWARDING: Final = ("unicast", "local", "broadcast", "multicast")
_KINDS: Final = (*_FORWARDING, "throw", "unreachable", "prohibit", "blackhole")
_TIMES: Final = {"rtt": 8, "rttvar": 4, "rto_min": 1}
"""The metrics that are times, with the kernel's units in a millisecond. A number without a suffix is in these units."""
_METRICS: Final = (
    *_TIMES, "mtu", "window", "ssthresh", "cwnd", "advmss", "reordering", "hoplimit", "initcwnd", "initrwnd", "quickack",
    "features", "fastopen_no_cookie",
)  # fmt: skip
_MAX_MILLISECONDS: Final = (2**32 - 1) // 8
"""The kernel counts eighths of them."""
_ECN: Final = 1
"""``RTAX_FEATURE_ECN``, the only bit of ``features`` that has a word."""


class RouteLine(msgspec.Struct, frozen=True):
    """A route, and its table as written."""

    route: Route
    table: int | str


def read_route(cursor: Cursor) -> RouteLine:
    line = _Route()
    while cursor.more():
        line.take(cursor, cursor.word())
    if not line.destination:
        raise cursor.reject("the route has no destination: it is left out", "write a network such as 10.0.0.0/8, or default")
    hops = line.next_hops()
    for address in (*(hop.gateway for hop in hops), line.values.get("source", "")):
        if address and (":" in address) is not (":" in line.destination):
            message = f"{address} is of another IP version than {line.destination}: the route is left out"
            raise cursor.reject(message, "write addresses of one version")
    if hops and line.kind not in _FORWARDING:
        raise cursor.reject(f"a {line.kind} route goes nowhere: the route is left out", f"remove via and dev, or {line.kind}")
    metrics = tuple(line.metrics.items())
    route = Route(
        destination=line.destination, kind=line.kind, next_hops=hops, metrics=metrics, locked=tuple(line.locked), **line.values
    )
    return RouteLine(route, line.table or MAIN_TABLE)  # to the kernel, table 0 is the main one too


def _source(cursor: Cursor, option: str) -> str:
    return cursor.as_address(cursor.value_of(option, "an address").partition("/")[0], "an address")


def _scope(cursor: Cursor, option: str) -> int:
    word = cursor.value_of(option, "a scope")
    if word in SCOPES:
        return SCOPES[word]
    if is_decimal(word, 255):
        return int(word)
    raise cursor.reject(f"'{word}' is not a scope: the route is left out", f"one of {' '.join(SCOPES)}, or a number up to 255")


def _preference(cursor: Cursor, option: str) -> str:
    return cursor.choice(("low", "medium", "high"), "a preference")


def _congestion_control(cursor: Cursor, option: str) -> str:
    if cursor.peek() == "lock":
        cursor.word()
        cursor.report(Severity.NOTE, "'lock' has no effect here: unlike in keepalived, a program may choose another congctl")
    return cursor.value_of(option, "a name")


def _gateway(cursor: Cursor, option: str) -> str:
    if cursor.peek() in ("inet", "inet6"):
        cursor.word()
    return cursor.address("a gateway")


def _weight(cursor: Cursor, option: str) -> int:
    return max(1, number(cursor, option, 256))


def _onlink(cursor: Cursor, option: str) -> bool:
    return True


_OPTIONS: Final[Options] = {
    "src": ("source", _source),
    "scope": ("scope", _scope),
    **dict.fromkeys(("metric", "priority", "preference"), ("metric", number)),
    **dict.fromkeys(("tos", "dsfield"), ("tos", up_to(255))),
    "pref": ("preference", _preference),
    "congctl": ("congestion_control", _congestion_control),
}
"""Words of a route, each with its field of ``Route``."""
_HOP_OPTIONS: Final[Options] = {
    **dict.fromkeys(("via", "gw"), ("gateway", _gateway)),
    **dict.fromkeys(("dev", "oif"), ("device", device)),
    "weight": ("weight", _weight),
    "onlink": ("onlink", _onlink),
}
"""Words of a next hop, each with its field of ``NextHop``. They may stand before any ``nexthop`` too."""


class _Route:
    """The route of a line, as far as it has been read."""

    def __init__(self) -> None:
        self.destination, self.kind = "", "unicast"
        self.table: int | str = MAIN_TABLE
        self.way: dict[str, Any] = {}  # the words of a next hop that stand before any "nexthop"
        self.hops: list[dict[str, Any]] = []
        self.further_gateways: list[str] = []
        self.values: dict[str, Any] = {}
        self.metrics: dict[str, int] = {}
        self.locked: list[str] = []

    def take(self, cursor: Cursor, word: str) -> None:
        """Take a word, with what belongs to it."""
        if word in _OPTIONS:
            field, read = _OPTIONS[word]
            self.values[field] = read(cursor, word)
        elif word in _HOP_OPTIONS:
            field, read = _HOP_OPTIONS[word]
            hop = self.hops[-1] if self.hops else self.way
            hop[field] = read(cursor, word)
        elif word == "nexthop":
            self.hops.append({})
        elif word == "or":  # the second gateway in files for old releases of keepalived
            self.further_gateways.append(cursor.address("a gateway"))
        elif word in _METRICS:
            self._take_metric(cursor, word)
        elif word == "table":
            self.table = table(cursor, word)
        elif word in _KINDS:
            self.kind = word
        elif word in NO_EFFECT:
            skip(cursor, word)
        elif word not in ("inet", "inet6"):  # which _destination looks for
            self.destination = _destination(cursor, word)

    def next_hops(self) -> tuple[NextHop, ...]:
        """Return the next hops. Words before the first ``nexthop`` are a hop if they name a gateway, else they hold for all."""
        hops = [hop for hop in self.hops if hop]
        if hops and "gateway" not in self.way:
            return tuple(NextHop(**self.way | hop) for hop in hops)
        alternatives = [self.way | {"gateway": gateway} for gateway in self.further_gateways]
        return tuple(NextHop(**hop) for hop in (self.way, *alternatives, *hops) if hop)

    def _take_metric(self, cursor: Cursor, name: str) -> None:
        if name == "features":
            cursor.choice(("ecn",), "a feature")
            self.metrics[name] = _ECN
        elif name == "fastopen_no_cookie" and cursor.peek() not in ("0", "1"):
            self.metrics[name] = 1
        else:
            if cursor.peek() == "lock":
                cursor.word()
                self.locked.append(name)
            self.metrics[name] = _milliseconds(cursor, name) if name in _TIMES else number(cursor, name)


def _milliseconds(cursor: Cursor, option: str) -> int:
    text = cursor.value_of(option, "a time")
    in_seconds = text.endswith("s") and not text.endswith("ms")
    digits, scale = (text.removesuffix("s"), 1000) if in_seconds else (text.removesuffix("ms"), 1)
    if not is_decimal(digits, _MAX_MILLISECONDS // scale):
        raise cursor.reject(f"'{text}' is not a time for {option}: the line is left out", "write 200ms or 1s")
    return math.ceil(int(digits) / _TIMES[option]) if digits == text else int(digits) * scale


def _destination(cursor: Cursor, word: str) -> str:
    if word == "to":
        word = cursor.value_of(word, "a network")
    elif word not in ("default", "default6", "any", "all") and not set("./:") & set(word):
        raise refuse(cursor, word, "route")
    if word == "default6":  # deprecated in keepalived
        return "::/0"
    # Another word of the line says of which IP version "default" is, and may follow it.
    ipv6 = any(other == "inet6" or ":" in other for other in cursor.statement.args)
    return cursor.as_network(word, "a destination", ipv6=ipv6)
