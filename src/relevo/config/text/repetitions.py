"""``~SEQ`` and ``~LST``: lines that are repeated, with a name that stands for another value each time.

::

    ~SEQ(N, 1, 2, 9) …             $N is 1, 3, 5, 7 and 9
    ~SEQ(N, 3) …                   1, 2 and 3
    ~SEQx(N, 8, 10) …              8, 9 and a
    ~LST(IP, 10.0.0.1, 10.0.0.7) …
    ~LST({IP, PORT}, {10.0.0.1, 80}, {10.0.0.7, 8080}) …

A row is what all names stand for in one repetition. Rows are made one by one, and their number is given beforehand: ``macros``
refuses ``~SEQ(N, 1000000000)`` without making any.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import zip_longest
from typing import Final

from relevo.strtol import strtol

MAX_DIGITS: Final = 24
"""Characters of a number: more are none that keepalived could hold."""
SEQUENCE: Final = r"~SEQ(x?)[ \t]*\([ \t]*([^ \t,)]+)[ \t]*,([^)]*)\)[ \t]*"
"""``x``, the name and the numbers of a ``~SEQ``."""
_LIST: Final = r"~LST[ \t]*\("

Row = list[tuple[str, str]]


def sequence(name: str, limits: str, *, hexadecimal: bool) -> tuple[int, Iterator[Row]] | None:
    """Return how many rows a ``~SEQ`` with these numbers has, and the rows; ``None`` if they make no sequence."""
    bounds = _bounds([_integer(limit) for limit in limits.split(",")])
    if bounds is None:
        return None
    first, step, last = bounds
    if hexadecimal and min(first, last) < 0:
        return None
    count = (last - first) // step + 1  # ``len`` of a range fails beyond 2**63
    values = range(first, first + count * step, step)
    return count, ([(name, format(value, "x" if hexadecimal else "d"))] for value in values)


def _bounds(numbers: list[int | None]) -> tuple[int, int, int] | None:
    """Return first, step and last of ``~SEQ``; ``None`` if they make no sequence."""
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
    """Return the number that is all of ``text``, else ``None``. A missing one is 0."""
    if len(text.strip()) > MAX_DIGITS:
        return None
    parsed = strtol(text if text.strip(" \t+-") else "0")
    if parsed is None:
        return None
    number, rest = parsed
    return None if rest.strip(" \t") else number


def listed(text: str) -> tuple[int, Iterator[Row], str] | None:
    """Return how many rows a ``~LST`` has, the rows, and the line that it repeats; missing values are empty."""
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
    rows = (list(zip_longest(names, values, fillvalue="")) for values in repetitions)
    return len(repetitions), rows, text[end + 1 :].strip()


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
