"""The rows and columns of the ``relevo top`` table.

A ``Row`` is one real server of one virtual server. To add a column, define a constant here and list it in ``COLUMNS``; its key
then sorts the table, and the search includes its text.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from relevo.cli.top.cells import fit
from relevo.observe import explain
from relevo.observe.rate_history import scaled
from relevo.observe.service_names import title
from relevo.observe.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot

MIN_REASON_WIDTH: Final = 30
"""Minimum width of the last column; a narrower terminal omits that column."""


class RowName(NamedTuple):
    """Identifies a row in every snapshot. A server that belongs to several virtual servers has a row for each."""

    service: str
    server: str


class Row(NamedTuple):
    """A real server of a virtual server at the time ``at``, with the rates of its counters."""

    service: ServiceSnapshot
    server: ServerSnapshot
    at: float
    connections_per_s: float
    bytes_in_per_s: float
    bytes_out_per_s: float

    @property
    def name(self) -> RowName:
        return RowName(title(self.service), self.server.endpoint)

    @property
    def state(self) -> str:
        return explain.state_of_server(self.server)

    @property
    def reason(self) -> str:
        """The override, if any, and the result of the last health check."""
        parts = [*explain.remarks(self.server, self.at), explain.worst_check(self.server)]
        return "; ".join(str(part) for part in parts if part)


def rows_of(snapshot: Snapshot, previous: Snapshot) -> list[Row]:
    """Return a row for each real server, with its rates since the ``previous`` snapshot."""
    before = {(title(service), server.endpoint): server for service in previous.balancer.services for server in service.servers}
    seconds = max(0.001, snapshot.taken_at - previous.taken_at)  # the clock may have been set back

    def rate(count: int, previous_count: int) -> float:
        # A counter restarts at 0 when the server is added to the data plane again.
        return max(0, count - previous_count) / seconds

    rows = []
    for service in snapshot.balancer.services:
        for server in service.servers:
            old = before.get((title(service), server.endpoint), server)  # a new server has the rate 0
            connections = rate(server.connections, old.connections)
            bytes_in, bytes_out = rate(server.bytes_in, old.bytes_in), rate(server.bytes_out, old.bytes_out)
            rows.append(Row(service, server, snapshot.taken_at, connections, bytes_in, bytes_out))
    return rows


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
    key: str, title: str, width: int, value: Callable[[Row], float], text: Callable[[float], str] = str
) -> Column:
    """Return a numeric column that sorts in descending order."""
    return Column(key, title, width, lambda row: text(value(row)), sort_key=lambda row: -value(row), right_aligned=True)


def _size(count: float) -> str:
    digits, prefix = scaled(count)
    return digits + prefix


VIRTUAL: Final = Column("v", "virtual server", 27, lambda row: title(row.service))
REAL: Final = Column("n", "real server", 24, lambda row: row.server.endpoint, sort_key=lambda row: row.server.endpoint)
# UP is sorted last.
STATE: Final = Column("s", "state", 6, lambda row: row.state, sort_key=lambda row: (row.state == "UP", row.state))
WEIGHT: Final = _numeric_column("w", "weight", 7, lambda row: row.server.weight)
ACTIVE: Final = _numeric_column("a", "active", 7, lambda row: row.server.established)
HALF_OPEN: Final = Column(
    "f",
    "half-open",
    10,
    lambda row: "-" if row.server.half_open is None else str(row.server.half_open),
    sort_key=lambda row: -(row.server.half_open or 0),
    right_aligned=True,
)
NEW: Final = _numeric_column("c", "new/s", 7, lambda row: row.connections_per_s, "{:.1f}".format)
BYTES_IN: Final = _numeric_column("i", "in/s", 6, lambda row: row.bytes_in_per_s, _size)
BYTES_OUT: Final = Column(
    "o",
    "out/s",
    6,
    lambda row: _size(row.bytes_out_per_s) if row.server.replies_measured else "-",
    sort_key=lambda row: -row.bytes_out_per_s,
    right_aligned=True,
)
REASON: Final = Column("", "last check", 0, lambda row: row.reason)

COLUMNS: Final = (VIRTUAL, REAL, STATE, WEIGHT, ACTIVE, HALF_OPEN, NEW, BYTES_IN, BYTES_OUT, REASON)
BY_KEY: Final = {column.key: column for column in COLUMNS if column.key}
DROPPED_FIRST: Final = (WEIGHT, BYTES_IN, BYTES_OUT, NEW, HALF_OPEN, ACTIVE)
"""The columns that a narrow terminal drops, in this order."""


def fitting_columns(rows: Sequence[Row], width: int) -> list[Column]:
    """Return the columns that fit in the terminal. The numeric columns take priority over the reason column.

    Half-open connections are shown only while there are any.
    """
    columns = [_narrowed(column, rows) if column in (VIRTUAL, REAL) else column for column in COLUMNS if column is not REASON]
    spare = width + 1 - sum(column.width + 1 for column in columns)  # a space follows each column except the last
    if not any(row.server.half_open for row in rows):
        columns.remove(HALF_OPEN)
        spare += HALF_OPEN.width + 1
    for column in DROPPED_FIRST:
        if spare < 0 and column in columns:
            columns.remove(column)
            spare += column.width + 1
    return [*columns, REASON] if spare > MIN_REASON_WIDTH else columns


def _narrowed(column: Column, rows: Sequence[Row]) -> Column:
    longest = max((len(column.text(row)) for row in rows), default=0)
    title_with_arrow = len(column.title) + 1
    return column._replace(width=min(column.width, max(longest, title_with_arrow)))
