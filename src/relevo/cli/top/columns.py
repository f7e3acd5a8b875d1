"""The rows and columns of the ``relevo top`` table.

A ``Row`` is one real server of one virtual server. To add a column, define a constant here and list it in ``COLUMNS``; its key
then sorts the table, and the search includes its text.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from relevo.cli.top.cells import fit
from relevo.cli.traffic_text import format_share, format_size
from relevo.observe import explain
from relevo.observe.service_names import title
from relevo.observe.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot

MIN_REASON_WIDTH: Final = 30
"""Minimum width of the last column; a narrower terminal omits that column."""


class RowName(NamedTuple):
    """Identifies a row in every snapshot. A server that belongs to several virtual servers has a row for each."""

    service: str
    server: str


class Row(NamedTuple):
    """A real server of a virtual server at the time ``at``."""

    service: ServiceSnapshot
    server: ServerSnapshot
    at: float

    @property
    def name(self) -> RowName:
        return RowName(title(self.service), self.server.endpoint)

    @property
    def state(self) -> str:
        return self.server.display_state

    @property
    def reason(self) -> str:
        """The override, if any, and the result of the last health check."""
        parts = [*explain.remarks(self.server, self.at), explain.worst_check(self.server)]
        return "; ".join(str(part) for part in parts if part)


def rows_of(snapshot: Snapshot) -> list[Row]:
    return [Row(service, server, snapshot.taken_at) for service in snapshot.balancer.services for server in service.servers]


class Column(NamedTuple):
    """A table column. Pressing ``key`` sorts the rows by ``sort_key``; the default is the order of the configuration."""

    key: str
    title: str
    width: int
    """The maximum width; 0 means the rest of the line."""
    text: Callable[[Row], str]
    sort_key: Callable[[Row], Any] = lambda row: 0
    right_aligned: bool = False

    def cell(self, text: str) -> str:
        return fit(text, self.width, right_aligned=self.right_aligned) if self.width else text


def _numeric_column(
    key: str, title: str, width: int, value: Callable[[ServerSnapshot], float | None], text: Callable[[float], str] = str
) -> Column:
    """Return a numeric column that sorts in descending order. A value that is not measured is a dash."""

    def cell(row: Row) -> str:
        number = value(row.server)
        return "-" if number is None else text(number)

    return Column(key, title, width, cell, sort_key=lambda row: -(value(row.server) or 0), right_aligned=True)


def _server_name(row: Row) -> str:
    return row.server.display_name or row.server.endpoint


VIRTUAL: Final = Column("v", "virtual server", 27, lambda row: row.service.display_name or title(row.service))
REAL: Final = Column("n", "real server", 24, _server_name, sort_key=_server_name)
# UP is sorted last.
STATE: Final = Column("s", "state", 7, lambda row: row.state, sort_key=lambda row: (row.state == "UP", row.state))
WEIGHT: Final = _numeric_column("w", "weight", 7, lambda server: server.weight)
ACTIVE: Final = _numeric_column("a", "active", 7, lambda server: server.established)
HALF_OPEN: Final = _numeric_column("f", "half-open", 10, lambda server: server.half_open)
HANDSHAKES: Final = _numeric_column("x", "conn-err", 9, lambda server: server.failed_handshakes)
LIMIT: Final = _numeric_column("l", "limit", 6, lambda server: server.usage.fraction if server.usage else None, "{:.0%}".format)
NEW: Final = _numeric_column("c", "new/s", 7, lambda server: server.rates.connections if server.rates else None, "{:.1f}".format)
SHARE: Final = Column(
    "p", "share/exp", 10, lambda row: format_share(row.server), lambda row: -(row.server.share or 0), right_aligned=True
)
BYTES_IN: Final = _numeric_column("i", "in/s", 6, lambda server: server.rates.bytes_in if server.rates else None, format_size)
BYTES_OUT: Final = _numeric_column("o", "out/s", 6, lambda server: server.rates.bytes_out if server.rates else None, format_size)
CHECK_TIME: Final = _numeric_column(
    "t", "chk-ms", 7, lambda server: server.check_duration_s, lambda time_s: f"{time_s * 1000:.0f}"
)
FAILED_CHECKS: Final = _numeric_column("e", "chk-err", 8, lambda server: server.failed_checks)
REASON: Final = Column("", "last check", 0, lambda row: row.reason)

COLUMNS: Final = (
    VIRTUAL,
    REAL,
    STATE,
    WEIGHT,
    ACTIVE,
    HALF_OPEN,
    HANDSHAKES,
    LIMIT,
    NEW,
    SHARE,
    BYTES_IN,
    BYTES_OUT,
    CHECK_TIME,
    FAILED_CHECKS,
    REASON,
)
BY_KEY: Final = {column.key: column for column in COLUMNS if column.key}
DROPPED_FIRST: Final = (SHARE, WEIGHT, FAILED_CHECKS, HANDSHAKES, LIMIT, CHECK_TIME, BYTES_IN, BYTES_OUT, NEW, HALF_OPEN, ACTIVE)
"""The columns that a narrow terminal drops, in this order."""
OPTIONAL: Final = (HALF_OPEN, HANDSHAKES, LIMIT, FAILED_CHECKS)
"""The columns that are shown only while a row has a value above 0."""


def fitting_columns(rows: Sequence[Row], width: int, sorted_by: Column) -> list[Column]:
    """Return the columns that fit in the terminal. The numeric columns take priority over the reason column.

    The column that the table is sorted by is always shown.
    """
    columns = [_narrowed(column, rows) if column in (VIRTUAL, REAL) else column for column in COLUMNS if column is not REASON]
    spare = width + 1 - sum(column.width + 1 for column in columns)  # a space follows each column except the last
    for column in OPTIONAL:
        if column is not sorted_by and not any(map(column.sort_key, rows)):
            columns.remove(column)
            spare += column.width + 1
    for column in DROPPED_FIRST:
        if spare < 0 and column in columns and column is not sorted_by:
            columns.remove(column)
            spare += column.width + 1
    return [*columns, REASON] if spare > MIN_REASON_WIDTH else columns


def _narrowed(column: Column, rows: Sequence[Row]) -> Column:
    longest = max((len(column.text(row)) for row in rows), default=0)
    title_with_arrow = len(column.title) + 1
    return column._replace(width=min(column.width, max(longest, title_with_arrow)))
