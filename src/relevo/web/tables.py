"""Sorts and paginates a table as the query parameters ``sort`` and ``page`` request."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Generic, NamedTuple, TypeVar

from relevo.web.page_context import View

R = TypeVar("R")

PER_PAGE: Final = 50
SortKeys = Mapping[str, Callable[[R], Any]]
"""The sort key of each column. A key of ``None`` is an unknown value, which sorts last in both directions."""


class Table(NamedTuple, Generic[R]):
    rows: list[R]
    number: int
    """The number of the page, from 1."""
    pages: int
    total: int
    sort: str
    """The column by which the rows are sorted, preceded by a minus sign if they are in descending order."""


def table(rows: Sequence[R], view: View, keys: SortKeys[R] | None = None) -> Table[R]:
    """Return the requested page of the rows. They are sorted by the first column of ``keys`` unless another is requested."""
    sort = ""
    if keys:
        sort = view.parameter("sort") if view.parameter("sort").removeprefix("-") in keys else next(iter(keys))
        keyed = [(keys[sort.removeprefix("-")](row), row) for row in rows]
        known = sorted((pair for pair in keyed if pair[0] is not None), key=lambda pair: pair[0], reverse=sort.startswith("-"))
        rows = [row for _, row in known] + [row for key, row in keyed if key is None]
    pages, requested = max(1, math.ceil(len(rows) / PER_PAGE)), view.parameter("page")
    number = int(requested) if requested.isdecimal() and len(requested) < 9 else 1  # int() rejects thousands of digits
    number = min(max(1, number), pages)  # the number of pages may have shrunk
    return Table(list(rows[(number - 1) * PER_PAGE : number * PER_PAGE]), number, pages, len(rows), sort)
