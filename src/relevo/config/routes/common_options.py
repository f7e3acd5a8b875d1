"""Parsers shared by routes and rules: numbers, interfaces, and options that are ignored or unsupported.

A parser takes the cursor and the name of its option. An invalid value rejects the whole line.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor, Rejected, is_decimal
from relevo.config.language.argument_types import MAX_INTERFACE_NAME, MAX_UINT
from relevo.config.text.diagnostics import Severity

Options = dict[str, tuple[str, Callable[[Cursor, str], Any]]]
"""Options that take a value, each with its model field and its parser."""

NO_EFFECT: Final = {
    "no_track": "",  # the builders read it from the line
    "track_group": "",  # likewise; see ``skip_track_group``
    "protocol": "Relevo always sets keepalived's protocol number, to identify its own entries",
    "expires": "the entry exists for as long as the node needs it",
    "ttl-propagate": "it applies only to MPLS",
    "add": "the route is always inserted before existing ones",
    "append": "the route is always inserted before existing ones",
    "prepend": "",  # already the behaviour
}
"""Options that do not change a route or rule, each with the reason for its note. An empty reason means no note."""
_WITH_VALUE: Final = ("protocol", "expires", "ttl-propagate")
_UNSUPPORTED: Final = {
    "nat": "Linux has not supported NAT routes since 2.6",
    "as": "address rewriting is not supported",
}


def as_number(word: str, maximum: int = MAX_UINT) -> int | None:
    """Return the word as a number from 0 to ``maximum``, or ``None``. Hexadecimal is allowed, as in iproute2."""
    try:
        value = int(word, 0)
    except ValueError:
        return None
    return value if 0 <= value <= maximum and word.isascii() and "_" not in word else None  # only Python accepts 1_000


def number(cursor: Cursor, option: str, maximum: int = MAX_UINT) -> int:
    word = cursor.value_of(option, "a number")
    value = as_number(word, maximum)
    if value is None:
        raise cursor.reject(f"invalid number '{word}' for {option}: the line is ignored", f"the valid range is 0..{maximum}")
    return value


def up_to(maximum: int) -> Callable[[Cursor, str], int]:
    return lambda cursor, option: number(cursor, option, maximum)


def device(cursor: Cursor, option: str) -> str:
    name = cursor.as_interface(cursor.value_of(option, "an interface"))
    if len(name) > MAX_INTERFACE_NAME:
        hint = f"an interface name has at most {MAX_INTERFACE_NAME} characters"
        raise cursor.reject(f"invalid interface name '{name}': the line is ignored", hint)
    return name


def table(cursor: Cursor, option: str) -> int | str:
    """Return the table number or name after an option. Names are resolved later, against the host's tables."""
    word = cursor.value_of(option, "a table")
    value = as_number(word)
    return word if value is None else value


def realms(cursor: Cursor, option: str) -> int:
    text = cursor.value_of(option, "a realm")
    first, slash, last = text.partition("/")
    source, destination = (first, last) if slash else ("0", first)
    if not is_decimal(source, 65535) or not is_decimal(destination, 65535):
        raise cursor.reject(f"invalid realm '{text}': the line is ignored", "write numbers: [SOURCE/]DESTINATION")
    return int(source) << 16 | int(destination)  # the kernel stores both in one attribute


def skip_option(cursor: Cursor, word: str) -> None:
    """Skip an option of ``NO_EFFECT`` and its value."""
    if word == "track_group":
        skip_track_group(cursor)
    elif word in _WITH_VALUE:
        cursor.value_of(word, "a value")
    if NO_EFFECT[word]:
        cursor.report(Severity.NOTE, f"'{word}' has no effect: {NO_EFFECT[word]}")


def skip_track_group(cursor: Cursor) -> None:
    """Skip the value of ``track_group``, which ``trackers.track_groups`` reads from the lines of the ``static_…`` blocks."""
    cursor.value_of("track_group", "a group")
    if not cursor.statement.keyword.startswith("static_"):
        cursor.report(Severity.NOTE, "'track_group' has no effect: it applies only to static addresses, routes and rules")


def reject_option(cursor: Cursor, word: str, kind: str) -> Rejected:
    """Report an unsupported or unknown option of a route or rule, and return the exception to raise."""
    if word in _UNSUPPORTED:
        message = f"'{word}': {_UNSUPPORTED[word]}; the {kind} is ignored"
        return cursor.reject(message, f"remove it, or add the {kind} outside Relevo")
    return cursor.reject(f"unknown {kind} option '{word}': the {kind} is ignored", "see ip-route(8) and ip-rule(8)")
