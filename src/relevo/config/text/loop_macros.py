"""``~SEQ`` and ``~LST``: loops that repeat a line with a different value of a variable each time.

::

    ~SEQ(N, 1, 2, 9) …             $N is 1, 3, 5, 7 and 9
    ~SEQ(N, 3) …                   1, 2 and 3
    ~SEQx(N, 8, 10) …              8, 9 and a
    ~LST(IP, 10.0.0.1, 10.0.0.7) …
    ~LST({IP, PORT}, {10.0.0.1, 80}, {10.0.0.7, 8080}) …

The values of a ``~SEQ`` are generated lazily, and the number of iterations is known in advance: ``macros`` rejects
``~SEQ(N, 1000000000)`` without generating any.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from relevo.strtol import strtol

MAX_DIGITS: Final = 24
"""The maximum length of a number; keepalived cannot represent a longer one."""
_SEQUENCE: Final = r"~SEQ(?P<hexadecimal>x?)[ \t]*\([ \t]*(?P<name>[^ \t,)]+)[ \t]*,(?P<limits>[^)]*)\)[ \t]*"
_LIST: Final = r"~LST[ \t]*\("


class Loop(msgspec.Struct, frozen=True):
    """The text ``body``, to be repeated ``iterations`` times. ``values`` yields the values of the ``names`` for each iteration."""

    names: list[str]
    iterations: int
    values: Iterator[list[str]]
    body: str


def parse_seq(text: str, substitute: Callable[[str], str]) -> Loop | None:
    """Parse a ``~SEQ``; ``None`` if it is invalid. ``substitute`` replaces the defined names in its numbers."""
    head = re.match(_SEQUENCE, text)
    if head is None:
        return None
    bounds = _bounds([_integer(limit) for limit in substitute(head["limits"]).split(",")])
    if bounds is None:
        return None
    first, step, last = bounds
    if head["hexadecimal"] and min(first, last) < 0:
        return None
    iterations = (last - first) // step + 1  # ``len`` of a range fails beyond 2**63
    format_number = "{:x}".format if head["hexadecimal"] else str
    values = ([format_number(number)] for number in range(first, first + iterations * step, step))
    return Loop([head["name"]], iterations, values, text[head.end() :])


def _bounds(numbers: list[int | None]) -> tuple[int, int, int] | None:
    """Return first, step and last of ``~SEQ``; ``None`` if they do not form a sequence."""
    match numbers:
        case [int(last)]:
            first = -1 if last < 0 else 1
            return first, 1 if last > 0 else -1, last  # so ~SEQ(N, 0) is 1 and 0
        case [int(first), int(last)]:
            return first, 1 if first <= last else -1, last
        case [int(first), int(step), int(last)] if step and (last - first) * step >= 0:  # the steps must lead to the last
            return first, step, last
    return None


def _integer(text: str) -> int | None:
    """Parse all of ``text`` as a number; ``None`` if it is invalid. An empty text is 0."""
    if len(text.strip()) > MAX_DIGITS:
        return None
    parsed = strtol(text if text.strip(" \t+-") else "0")
    if parsed is None:
        return None
    number, rest = parsed
    return None if rest.strip(" \t") else number


def parse_lst(text: str) -> Loop | None:
    """Parse a ``~LST``; ``None`` if it is invalid. Missing values are empty."""
    match = re.match(_LIST, text)
    end = text.find(")")
    if match is None or end < 0:
        return None
    groups = _groups(text[match.end() : end])
    if groups is None:
        return None
    names, *repetitions = groups
    if not repetitions or any(len(values) > len(names) for values in repetitions):
        return None
    filled = (values + [""] * (len(names) - len(values)) for values in repetitions)
    return Loop(names, len(repetitions), filled, text[end + 1 :].strip())


def _groups(text: str) -> list[list[str]] | None:
    """Split at commas outside of braces; each part is a list of words. ``None`` if the braces do not match."""
    parts, depth, part = [], 0, ""
    for character in text:
        if character == "," and not depth:
            parts.append(part)
            part = ""
            continue
        depth += (character == "{") - (character == "}")
        if not 0 <= depth <= 1:  # groups do not nest
            return None
        part += character
    if depth:
        return None
    groups = []
    for group in map(str.strip, (*parts, part)):
        in_braces = group.startswith("{")
        if in_braces is not group.endswith("}"):
            return None
        words = group[1:-1].split(",") if in_braces else [group]
        groups.append([word.strip() for word in words])
    return groups
