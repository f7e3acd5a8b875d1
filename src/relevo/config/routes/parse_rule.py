"""Parses a line of ``static_rules`` or ``virtual_rules``: a selector and an action, in the syntax of ip-rule(8).

::

    static_rules {
        from 10.8.0.0/16 lookup 7 priority 100
        not from 10.0.0.0/8 iif eth1 fwmark 0x10/0xff blackhole
        ipproto tcp dport 8000-8099 uidrange 1000-1999 lookup 8 priority 102
    }

Add a new option to ``_OPTIONS`` or ``_FLAGS``, and to ``wire/netlink/rtnetlink_rules.py``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from relevo.config.language.argument_cursor import Cursor, is_decimal
from relevo.config.language.argument_types import MAX_UINT
from relevo.config.routes.common_options import (
    NO_EFFECT,
    Options,
    as_number,
    device,
    number,
    realms,
    reject_option,
    skip_option,
    table,
    up_to,
)
from relevo.model.routes import MAIN_TABLE


class RuleLine(msgspec.Struct, frozen=True):
    """A parsed rule: the other fields of ``Rule``, the table as written, and the priority (``None``: assigned later)."""

    values: dict[str, Any]
    table: int | str
    priority: int | None


_IP_PROTOCOLS: Final = {"icmp": 1, "tcp": 6, "udp": 17, "gre": 47, "esp": 50, "ah": 51, "ipv6-icmp": 58, "vrrp": 112, "sctp": 132}


def _network(cursor: Cursor, option: str) -> str:
    text = cursor.value_of(option, "a network")
    if text == "default6":  # deprecated in keepalived
        return "::/0"
    return "" if text in ("all", "any", "default") else cursor.as_network(text, "a network")


def _mark(cursor: Cursor, option: str) -> tuple[int, int]:
    text = cursor.value_of(option, "a mark")
    mark, slash, mask = text.partition("/")
    value, bits = as_number(mark), as_number(mask) if slash else MAX_UINT
    if value is None or bits is None:
        raise cursor.reject(f"invalid firewall mark '{text}': the rule is ignored", "write MARK or MARK/MASK")
    return value, bits


def _range(maximum: int) -> Callable[[Cursor, str], tuple[int, int]]:
    def read(cursor: Cursor, option: str) -> tuple[int, int]:
        text = cursor.value_of(option, "a number or range")
        first, dash, last = text.partition("-")
        ends = (first, last if dash else first)
        if not all(is_decimal(end, maximum) for end in ends) or int(ends[0]) > int(ends[1]):
            raise cursor.reject(f"invalid range '{text}' for {option}: the rule is ignored", f"write N or N-N, up to {maximum}")
        return int(ends[0]), int(ends[1])

    return read


def _ip_protocol(cursor: Cursor, option: str) -> int:
    if cursor.peek().lower() in _IP_PROTOCOLS:
        return _IP_PROTOCOLS[cursor.word().lower()]
    return number(cursor, option, 255)


_OPTIONS: Final[Options] = {
    "from": ("source", _network),
    "to": ("destination", _network),
    **dict.fromkeys(("table", "lookup"), ("table", table)),
    **dict.fromkeys(("preference", "order", "priority", "pref"), ("priority", number)),
    **dict.fromkeys(("tos", "dsfield"), ("tos", up_to(255))),
    "fwmark": ("mark", _mark),
    "goto": ("target", number),
    "realms": ("realms", realms),
    **dict.fromkeys(("suppress_prefixlength", "sup_pl"), ("suppress_prefix_length", up_to(128))),
    **dict.fromkeys(("suppress_ifgroup", "sup_group"), ("suppress_group", number)),
    **dict.fromkeys(("dev", "iif"), ("incoming", device)),
    "oif": ("outgoing", device),
    "tunnel-id": ("tunnel", up_to(2**64 - 1)),
    "uidrange": ("users", _range(MAX_UINT)),
    "ipproto": ("ip_protocol", _ip_protocol),
    "sport": ("source_ports", _range(65535)),
    "dport": ("destination_ports", _range(65535)),
}
"""Options that take a value, each with its field of ``Rule`` and its parser."""
_FLAGS: Final[dict[str, tuple[str, Any]]] = {
    "not": ("inverted", True),
    "l3mdev": ("l3mdev", True),
    "inet": ("ipv6", False),
    "inet6": ("ipv6", True),
    **{action: ("action", action) for action in ("nop", "blackhole", "prohibit", "unreachable")},
}
"""Options without a value, each with its field of ``Rule`` and the value that it sets."""
_ACTIONS: Final = frozenset({"table", "lookup", "l3mdev", "goto", "nop", "blackhole", "prohibit", "unreachable"})


def read_rule(cursor: Cursor) -> RuleLine:
    values = _values(cursor)
    written_table, priority = values.pop("table", ""), values.pop("priority", None)
    if "mark" in values:  # one option sets two fields
        values["mark"], values["mask"] = values["mark"]
    if "target" in values:
        values["action"] = "goto"
    looks_up = "action" not in values and "l3mdev" not in values
    if looks_up and written_table == 0:  # the kernel would choose an empty table
        raise cursor.reject("a rule cannot look up table 0: ignored", "use lookup main, or another table number")
    if looks_up and not written_table:
        raise cursor.reject("the rule has no action: ignored", "add lookup TABLE, or blackhole")
    values["ipv6"] = _is_ipv6(cursor, values)
    if values["ipv6"] and values.get("realms"):
        raise cursor.reject("realms apply only to IPv4: the rule is ignored", "remove the realms option")
    _normalise(values)
    # For other actions the kernel reports no table, even if one was given.
    return RuleLine(values, written_table if looks_up else MAIN_TABLE, priority)


def _values(cursor: Cursor) -> dict[str, Any]:
    values: dict[str, Any] = {}
    actions = 0
    while cursor.has_more():
        word = cursor.word()
        actions += word in _ACTIONS
        if word in _OPTIONS:
            field, read = _OPTIONS[word]
            values[field] = read(cursor, word)
        elif word in _FLAGS:
            field, value = _FLAGS[word]
            values[field] = value
        elif word in NO_EFFECT:
            skip_option(cursor, word)
        elif word != "type":  # "type" may precede an action
            raise reject_option(cursor, word, "rule")
    if actions > 1:
        cursor.warn("the rule has more than one action or table; keepalived ignores such a rule", "write only one of them")
    return values


def _is_ipv6(cursor: Cursor, values: dict[str, Any]) -> bool:
    """Whether a rule is IPv6, according to its addresses or, if it has none, to ``inet`` or ``inet6``."""
    versions = {":" in values[end] for end in ("source", "destination") if values.get(end)}
    if "ipv6" in values:
        versions.add(values["ipv6"])
    if len(versions) > 1:
        raise cursor.reject("the rule mixes IPv4 and IPv6: ignored", "write one rule for each version")
    return True in versions


def _normalise(values: dict[str, Any]) -> None:
    """Remove values that the kernel does not report. Otherwise the VRRP process would never find the rule, and keep adding it."""
    for end in ("source", "destination"):
        if values.get(end, "").endswith("/0"):
            del values[end]
    if values.get("mask") == values.get("mark") == 0:
        del values["mark"], values["mask"]
