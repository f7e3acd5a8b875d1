"""A line of rules (ip-rule(8)): which packets, and what becomes of them.

::

    static_rules {
        from 10.8.0.0/16 lookup 7 priority 100
        not from 10.0.0.0/8 iif eth1 fwmark 0x10/0xff blackhole
        ipproto tcp dport 8000-8099 uidrange 1000-1999 lookup 8 priority 102
    }

Who adds a word adds it to ``_OPTIONS`` or to ``_FLAGS``, and to ``wire/policy_rules.py``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from relevo.config.language.arguments import MAX_UINT
from relevo.config.language.cursor import Cursor, is_decimal
from relevo.config.routes.common_options import NO_EFFECT, Options, as_number, device, number, refuse, skip, table, up_to
from relevo.model.routes import MAIN_TABLE


class RuleLine(msgspec.Struct, frozen=True):
    """The fields of a ``Rule``, but for its table, which is as written, and its priority. ``None`` is one to be chosen later."""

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
        raise cursor.reject(f"'{text}' is not a firewall mark: the rule is left out", "write MARK or MARK/MASK")
    return value, bits


def _range(most: int) -> Callable[[Cursor, str], tuple[int, int]]:
    def read(cursor: Cursor, option: str) -> tuple[int, int]:
        text = cursor.value_of(option, "a number or range")
        first, dash, last = text.partition("-")
        ends = (first, last if dash else first)
        if not all(is_decimal(end, most) for end in ends) or int(ends[0]) > int(ends[1]):
            raise cursor.reject(f"'{text}' is not a range for {option}: the rule is left out", f"write N or N-N, up to {most}")
        return int(ends[0]), int(ends[1])

    return read


def _ip_protocol(cursor: Cursor, option: str) -> int:
    if cursor.peek().lower() in _IP_PROTOCOLS:
        return _IP_PROTOCOLS[cursor.word().lower()]
    return number(cursor, option, 255)


def _realms(cursor: Cursor, option: str) -> int:
    text = cursor.value_of(option, "a realm")
    first, slash, last = text.partition("/")
    source, destination = (first, last) if slash else ("0", first)
    if not is_decimal(source, 65535) or not is_decimal(destination, 65535):
        raise cursor.reject(f"'{text}' is not a realm: the rule is left out", "write numbers: [SOURCE/]DESTINATION")
    return int(source) << 16 | int(destination)  # the kernel has both in one attribute


_OPTIONS: Final[Options] = {
    "from": ("source", _network),
    "to": ("destination", _network),
    **dict.fromkeys(("table", "lookup"), ("table", table)),
    **dict.fromkeys(("preference", "order", "priority", "pref"), ("priority", number)),
    **dict.fromkeys(("tos", "dsfield"), ("tos", up_to(255))),
    "fwmark": ("mark", _mark),
    "goto": ("target", number),
    "realms": ("realms", _realms),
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
"""Words that take a value, each with its field of ``Rule``."""
_FLAGS: Final[dict[str, tuple[str, Any]]] = {
    "not": ("inverted", True),
    "l3mdev": ("l3mdev", True),
    "inet": ("ipv6", False),
    "inet6": ("ipv6", True),
    **{action: ("action", action) for action in ("nop", "blackhole", "prohibit", "unreachable")},
}
"""Words without a value, each with its field of ``Rule`` and what that becomes."""


def read_rule(cursor: Cursor) -> RuleLine:
    """Read a line."""
    values = _values(cursor)
    written_table, priority = values.pop("table", ""), values.pop("priority", None)
    if "mark" in values:  # one word, two fields
        values["mark"], values["mask"] = values["mark"]
    if "target" in values:
        values["action"] = "goto"
    looks_up = "action" not in values and "l3mdev" not in values
    if looks_up and written_table == 0:  # the kernel would choose an empty table
        raise cursor.reject("a rule cannot look into table 0: it is left out", "write lookup main, or another number")
    if looks_up and not written_table:
        raise cursor.reject("the rule says nothing to do: it is left out", "write lookup TABLE, or blackhole")
    values["ipv6"] = _is_ipv6(cursor, values)
    if values["ipv6"] and values.get("realms"):
        raise cursor.reject("realms are for IPv4: the rule is left out", "remove the word")
    _write_as_listed(values)
    # Beside another action the kernel lists no table, whatever it was told.
    return RuleLine(values, written_table if looks_up else MAIN_TABLE, priority)


def _values(cursor: Cursor) -> dict[str, Any]:
    values: dict[str, Any] = {}
    while cursor.more():
        word = cursor.word()
        if word in _OPTIONS:
            field, read = _OPTIONS[word]
            values[field] = read(cursor, word)
        elif word in _FLAGS:
            field, value = _FLAGS[word]
            values[field] = value
        elif word in NO_EFFECT:
            skip(cursor, word)
        elif word != "type":  # which may stand before an action
            raise refuse(cursor, word, "rule")
    return values


def _is_ipv6(cursor: Cursor, values: dict[str, Any]) -> bool:
    """Return the IP version of a rule: that of its addresses, or the named one if it has none."""
    versions = {":" in values[end] for end in ("source", "destination") if values.get(end)}
    if "ipv6" in values:
        versions.add(values["ipv6"])
    if len(versions) > 1:
        raise cursor.reject("the addresses are of different IP versions: the rule is left out", "write one rule for each version")
    return True in versions


def _write_as_listed(values: dict[str, Any]) -> None:
    """Leave out what the kernel does not list: the director looks for the same rule there, and would add it again and again."""
    for end in ("source", "destination"):
        if values.get(end, "").endswith("/0"):
            del values[end]
    if values.get("mask") == values.get("mark") == 0:
        del values["mark"], values["mask"]
