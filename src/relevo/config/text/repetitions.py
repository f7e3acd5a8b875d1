"""``~SEQ`` and ``~LST``: lines that are repeated, with a name that stands for another value each time.

::

    ~SEQ(N, 1, 2, 9) …             $N is 1, 3, 5, 7 and 9
    ~SEQ(N, 3) …                   1, 2 and 3
    ~SEQx(N, 8, 10) …              8, 9 and a
    ~LST(IP, 10.0.0.1, 10.0.0.7) …
    ~LST({IP, PORT}, {10.0.0.1, 80}, {10.0.0.7, 8080}) …

A row is what all names stand for in one repetition.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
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
    numbers = [_integer(part) for part in limits.split(",")]
    bounds = _bounds([number for number in numbers if number is not None]) if None not in numbers else None
    if bounds is None or (hexadecimal and min(bounds[0], bounds[2]) < 0):
        return None
    first, step, last = bounds
    form = "x" if hexadecimal else "d"
    values = range(first, last + (1 if step > 0 else -1), step)
    return (last - first) // step + 1, ([(name, format(value, form))] for value in values)


def _bounds(numbers: list[int]) -> tuple[int, int, int] | None:
    """Return first, step and last of ``~SEQ``; ``None`` if they make no sequence."""
    match numbers:
        case [last]:
            return (-1 if last < 0 else 1, -1 if last < 1 else 1, last)
        case [first, last]:
            return (first, 1 if first <= last else -1, last)
        case [first, step, last] if step and not (first < last and step < 0) and not (first > last and step > 0):
            return (first, step, last)
    return None


def _integer(text: str) -> int | None:
    """Return a number; a missing one is 0."""
    if len(text.strip()) > MAX_DIGITS:
        return None
    number = strtol(text if text.strip(" \t+-") else "0")
    return number[0] if number is not None and not number[1].strip(" \t") else None


def listed(text: str) -> tuple[int, Iterator[Row], str] | None:
    """Return how many rows a ``~LST`` has, the rows, and the line that it repeats; missing values are empty."""
    match = re.match(_LIST, text)
    end = text.find(")")
    if match is None or end < 0:
        return None
    groups = _groups(text[match.end() : end])
    if groups is None or len(groups) < 2 or any(len(group) > len(groups[0]) for group in groups):
        return None
    names = groups[0]
    rows = ([(name, (group + [""] * len(names))[i]) for i, name in enumerate(names)] for group in groups[1:])
    return len(groups) - 1, rows, text[end + 1 :].strip()


def _groups(text: str) -> list[list[str]] | None:
    """Split at commas outside of braces; each part is a list of words. ``None`` if the braces do not match."""
    parts, depth, part = [], 0, ""
    for character in text:
        if character == "," and not depth:
            parts.append(part)
            part = ""
            continue
        depth += (character == "{") - (character == "}")
        if not 0 <= depth <= 1:
            return None
        part += character
    if depth:
        return None
    groups = []
    for group in (each.strip() for each in (*parts, part)):
        if group.startswith("{") is not group.endswith("}"):
            return None
        groups.append([word.strip() for word in (group[1:-1].split(",") if group.startswith("{") else [group])])
    return groups
