"""The table of real servers in ``relevo top``: filtering, sorting, the cursor and scrolling.

When the rows are replaced or re-sorted, the cursor stays on its server, so that a key press never drains the wrong one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from relevo.cli.top.cells import Line, Style, style_of
from relevo.cli.top.columns import COLUMNS, REASON, STATE, Column, Row, RowName, fitting_columns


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
    is_simply_up = row.state == "UP" and not row.server.override
    if is_simply_up or not row.reason or REASON in columns:
        return [line]
    return [line, [(f"  {row.reason}", Style.DIM)]]
