"""The table of real servers in ``relevo top``: its rows and columns, and filtering, sorting, the cursor and scrolling.

A ``Row`` is one real server of one virtual server. To add a column, define a constant here and list it in ``COLUMNS``; its key
then sorts the table, and the search includes its text.

When the rows are replaced or re-sorted, the cursor stays on its server, so that a key press never drains the wrong one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from relevo.cli.top.cells import Line, Style, fit, style_of
from relevo.cli.traffic_text import format_share, format_size
from relevo.model.server_states import ServerStatus
from relevo.model.service_names import title
from relevo.model.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot
from relevo.observe import explain
from relevo.observe.health import worst_check

# -- rows and columns --------------------------------------------------------------------------------------------------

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
        parts = [*explain.remarks(self.server, self.at), worst_check(self.server)]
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
STATE: Final = Column("s", "state", 7, lambda row: row.state, sort_key=lambda row: (row.state == ServerStatus.UP, row.state))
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


# -- the table ---------------------------------------------------------------------------------------------------------


class Table:
    """All ``rows`` in the order of the configuration, and the subset that is shown."""

    def __init__(self) -> None:
        self.rows: Sequence[Row] = ()
        self.search = ""
        self._sorted_by = STATE
        self._reversed = False
        self._cursor = 0  # an index into ``visible()``
        self._first_shown = 0  # also an index; ``lines`` updates it, as only that method has the terminal height

    def visible(self) -> list[Row]:
        """Return the rows that match the search text, sorted."""
        search = self.search.lower()
        rows = [row for row in self.rows if not search or search in _searchable_text(row)]
        rows.sort(key=self._sorted_by.sort_key)
        return rows[::-1] if self._reversed else rows

    def find(self, name: RowName) -> Row | None:
        """Return the row of this name, even if the search hides it."""
        return next((row for row in self.rows if row.name == name), None)

    def under_cursor(self) -> Row | None:
        visible = self.visible()
        return visible[self._cursor] if self._cursor < len(visible) else None

    def move_cursor(self, steps: int) -> None:
        """Move down, or up for negative steps, but not out of the table."""
        last = len(self.visible()) - 1
        self._cursor = max(0, min(self._cursor + steps, last))

    def search_for(self, text: str) -> None:
        self.search = text
        self._cursor = self._first_shown = 0

    def replace_rows(self, rows: Sequence[Row]) -> None:
        with self._cursor_following():
            self.rows = rows

    def sort_by(self, column: Column) -> None:
        with self._cursor_following():
            self._sorted_by = column

    def reverse(self) -> None:
        with self._cursor_following():
            self._reversed = not self._reversed

    @contextmanager
    def _cursor_following(self) -> Iterator[None]:
        """Keep the cursor on its server while the rows change. If the server is gone, the cursor keeps its place."""
        selected = self.under_cursor()
        yield
        names = [row.name for row in self.visible()]
        if selected is not None and selected.name in names:
            self._cursor = names.index(selected.name)
        self.move_cursor(0)  # there may be fewer rows than before

    def lines(self, width: int, height: int) -> list[Line]:
        """Return the header and a page of rows, scrolled just far enough to show the cursor. The caller truncates the excess."""
        columns = fitting_columns(self.rows, width, self._sorted_by)
        room = max(1, height - 1)  # without the titles
        first = min(max(self._first_shown, self._cursor - room + 1), self._cursor)
        page = [
            _row_lines(row, columns, is_selected=index == self._cursor)
            for index, row in enumerate(self.visible()[first : first + room], first)
        ]
        # Rows of two lines may still push the cursor below the last line.
        while first < self._cursor and sum(map(len, page[: self._cursor - first + 1])) > room:
            first, page = first + 1, page[1:]
        self._first_shown = first
        return [self._titles(columns), *(line for row_lines in page for line in row_lines)]

    def _titles(self, columns: list[Column]) -> Line:
        arrow = "▴" if self._reversed else "▾"
        titles = [column.cell(column.title + (arrow if column.key == self._sorted_by.key else "")) for column in columns]
        return [(" ".join(titles), Style.HEADER)]


def _searchable_text(row: Row) -> str:
    """Return the text of all columns, and the addresses that names replace in them."""
    return " ".join((*(column.text(row) for column in COLUMNS), *row.name)).lower()


def _row_lines(row: Row, columns: list[Column], *, is_selected: bool) -> list[Line]:
    """Return the line of a row. Without the reason column, a server that is down or overridden gets a second line."""
    line = [(column.cell(column.text(row)) + " ", style_of(row.state) if column is STATE else Style.PLAIN) for column in columns]
    if is_selected:
        line = [("".join(text for text, _ in line), Style.CURSOR)]
    is_simply_up = row.state == ServerStatus.UP and not row.server.override
    if is_simply_up or not row.reason or REASON in columns:
        return [line]
    return [line, [(f"  {row.reason}", Style.DIM)]]
