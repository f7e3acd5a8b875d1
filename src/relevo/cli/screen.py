"""What ``relevo top`` shows, without a terminal: keys and snapshots in, lines out.

::

    lb1  Relevo 0.2.0, up 1 min 40 s, data plane ebpf
    WARNING TCP 192.0.2.80:80 lacks servers: 1 of 3 servers fail: 10.0.0.2:80 TCP_CHECK: connection refused
    VI_1  MASTER  for 1 min 0 s: started

    virtual server    real server  state▾  weight  active   new/s   in/s  out/s
    TCP 192.0.2.80:80 10.0.0.2:80  DOWN         1       0     0.0      0      0
      TCP_CHECK: connection refused
    TCP 192.0.2.80:80 10.0.0.1:80  UP           1      12     3.0   1.2k   480k
    ? help  d drain  u undo  q leave

``relevo.cli.top`` gives a ``Screen`` each key and each snapshot, and draws its ``lines`` with curses. It sends the ``orders``
that somebody has confirmed. A test needs neither a terminal nor a daemon: it calls ``press`` and ``show``, and reads ``lines``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from textwrap import wrap
from typing import Any, Final, NamedTuple

import msgspec

from relevo.api import schema
from relevo.cli.cells import Line, Style, cut, fit
from relevo.model import ServerMode
from relevo.model.problems import Level
from relevo.observe import explain
from relevo.observe.alike import foremost
from relevo.observe.explain import Sentence, span
from relevo.observe.names import title
from relevo.observe.rates import scaled
from relevo.observe.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot
from relevo.observe.verdict import verdict
from relevo.web.orders import QUESTIONS, remains_without

STYLES: Final = {
    **dict.fromkeys(("MASTER", "UP"), Style.GOOD),
    "BACKUP": Style.CALM,
    **dict.fromkeys(("SORRY", "DRAIN", "MAINT", "KEPT", "LEAVING", "HANDING_OVER"), Style.WARN),
    **dict.fromkeys(("DOWN", "FAULT"), Style.BAD),
}
LEVELS: Final = {Level.CRITICAL: Style.BAD, Level.WARNING: Style.WARN}
MAX_PROBLEMS: Final = 3
"""Problems above the table, of up to two lines each: the table needs its room."""
MAX_INSTANCES: Final = 8
"""Instances above the table, for the same reason."""


class Row(NamedTuple):
    """A real server of a virtual server at the time ``at``, and how fast its counters grow, a second."""

    service: ServiceSnapshot
    server: ServerSnapshot
    at: float
    connections: float
    bytes_in: float
    bytes_out: float

    @property
    def key(self) -> tuple[str, str]:
        """What it is called in every snapshot. A server can belong to several virtual servers, and has a row in each."""
        return title(self.service), self.server.endpoint

    @property
    def state(self) -> str:
        """The state in a word."""
        return explain.state_of_server(self.server)

    @property
    def reason(self) -> str:
        """What an administrator ordered, and the last check."""
        parts = [*explain.remarks(self.server, self.at), explain.worst_check(self.server)]
        return "; ".join(str(part) for part in parts if part)

    @property
    def is_plain(self) -> bool:
        """Whether there is nothing to explain: it is up, and nobody has ordered anything."""
        return self.state == "UP" and not self.server.order


class Question(NamedTuple):
    """An order that waits for a yes, for the row of this ``key``. ``remaining`` is what was shown of the other servers."""

    key: tuple[str, str]
    mode: ServerMode
    remaining: str


class Column(NamedTuple):
    """A column of the table. Pressing its ``key`` sorts the rows by ``order``; the default leaves them as the file has them."""

    key: str
    title: str
    width: int
    """Its greatest width; 0 is the rest of the line."""
    text: Callable[[Row], str]
    order: Callable[[Row], Any] = lambda row: 0
    to_the_right: bool = False

    def cell(self, text: str) -> str:
        """Return a text in this column's width."""
        return fit(text, self.width, to_the_right=self.to_the_right) if self.width else text


def _figures(key: str, title: str, width: int, figure: Callable[[Row], float], text: Callable[[float], str]) -> Column:
    """Return a column of numbers, which sorts the greatest to the top."""
    return Column(key, title, width, lambda row: text(figure(row)), lambda row: -figure(row), to_the_right=True)


def _size(count: float) -> str:
    return "".join(scaled(count))


VIRTUAL: Final = Column("v", "virtual server", 27, lambda row: title(row.service))
REAL: Final = Column("n", "real server", 24, lambda row: row.server.endpoint, order=lambda row: row.server.endpoint)
STATE: Final = Column("s", "state", 6, lambda row: row.state, order=lambda row: (row.state == "UP", row.state))  # UP comes last
WEIGHT: Final = _figures("w", "weight", 7, lambda row: row.server.weight, str)
ACTIVE: Final = _figures("a", "active", 7, lambda row: row.server.active, str)
NEW: Final = _figures("c", "new/s", 7, lambda row: row.connections, "{:.1f}".format)
BYTES_IN: Final = _figures("i", "in/s", 6, lambda row: row.bytes_in, _size)
BYTES_OUT: Final = _figures("o", "out/s", 6, lambda row: row.bytes_out, _size)
REASON: Final = Column("", "last check", 0, lambda row: row.reason)
COLUMNS: Final = (VIRTUAL, REAL, STATE, WEIGHT, ACTIVE, NEW, BYTES_IN, BYTES_OUT, REASON)
DROPPED_FIRST: Final = (WEIGHT, BYTES_IN, BYTES_OUT, NEW, ACTIVE)
"""The columns that a narrow terminal drops, in this order."""
MIN_REASON_WIDTH: Final = 30
"""Characters that the last column needs. With less, a reason that matters has a line of its own."""
MODES: Final = {"d": ServerMode.DRAIN, "u": ServerMode.READY}
"""The orders that keys give."""
STEPS: Final = {"up": -1, "down": 1, "page up": -20, "page down": 20, "home": -(10**9), "end": 10**9}
"""How far a key moves the cursor. A page is the same for every terminal: only ``lines`` knows its height."""
HELP: Final = (
    "arrows   move; so do page up, page down, home and end",
    "enter    why the server under the cursor is as it is; again: back",
    "d        drain it: no new connections. It asks first, and says what remains",
    "u        undo that: it is ready, as the file and its checks say",
    "/        only lines with a text; an empty one ends that",
    "v n s w  sort by virtual server, name, state, weight",
    "a c i o  sort by active connections, new ones, bytes in, bytes out",
    "r        the other way round",
    "? or h   this help",
    "q        leave",
)


class Screen(msgspec.Struct):
    """The state of the display. ``error`` says since when and why the daemon does not answer; what it said last stays."""

    snapshot: Snapshot | None = None
    error: str = ""
    silent_since: float = 0.0
    rows: Sequence[Row] = ()
    """All rows, in the order of the file; ``visible`` has those that are shown, in their order."""
    selected: int = 0
    """Place of the cursor in ``visible``."""
    top: int = 0
    """Place of the first line of the table in ``visible``."""
    sorted_by: str = STATE.key
    backwards: bool = False
    search: str = ""
    typing: bool = False
    """Whether keys are characters of ``search``, and no commands."""
    explaining: bool = False
    helping: bool = False
    question: Question | None = None
    orders: list[schema.Server] = []
    """Those that are confirmed; whoever sends them takes them away."""
    notice: tuple[str, Style] | None = None
    """What became of an order. It is the foot until the next key."""
    over: bool = False

    def show(self, snapshot: Snapshot) -> None:
        """Use the newest snapshot; the cursor stays on its server."""
        row = self._under_cursor()
        former, self.snapshot, self.error = self.snapshot, snapshot, ""
        self.rows = _rows(snapshot, former)
        self._follow(row)
        if self.question is not None and self._asked_about() is None:
            self.notice = (f"nothing was changed: {self.question.key[1]} is gone", Style.WARN)
            self.question = None

    def lose(self, error: str, now: float) -> None:
        """Remember that the daemon does not answer."""
        self.silent_since = self.silent_since if self.error else now
        self.error = error

    def press(self, key: str) -> None:
        """Act on a key: a character, or a name such as ``down``."""
        if not key:  # the window has another size
            return
        self.notice = None
        if self.typing:
            self._type(key)
        elif self.question is not None:
            self._answer(self.question, key)
        else:
            self._command(key)

    def _command(self, key: str) -> None:
        row = self._under_cursor()
        match key:
            case "d" | "u" if row is not None and not self.helping:
                self._ask(row, MODES[key])
            case "q":
                self.over = True
            case "?" | "h":
                self.helping = not self.helping
            case "escape":
                self.explaining = self.helping = False
                self.search = ""
            case "enter":
                self.explaining = not self.explaining and row is not None
            case "/":
                self.typing, self.search = True, ""
            case "r":
                self.backwards = not self.backwards
                self._follow(row)
            case _ if key in {column.key for column in COLUMNS}:
                self.sorted_by = key
                self._follow(row)
            case _:
                self._move(STEPS.get(key, 0))

    def _ask(self, row: Row, mode: ServerMode) -> None:
        if row.server.sorry:
            self.notice = ("a sorry server takes no orders", Style.WARN)
        elif mode is ServerMode.READY and not row.server.order:
            self.notice = (f"nothing to undo: {row.server.endpoint} has no order", Style.WARN)
        else:
            self.question = Question(row.key, mode, _decisive(row))

    def _answer(self, question: Question, key: str) -> None:
        """Give the order after a yes to what is still true. It is for the server that was asked about, wherever the cursor is."""
        row, self.question = self._asked_about(), None
        if key != "y" or row is None:
            self.notice = ("nothing was changed", Style.PLAIN)
        elif self.error:
            self.notice = ("nothing was changed: the daemon does not answer, so what remains is not known", Style.BAD)
        elif question.mode is ServerMode.DRAIN and question.remaining != _decisive(row):
            self.question = question._replace(remaining=_decisive(row))
            self.notice = ("what remains has changed meanwhile: y yes, any other key no", Style.WARN)
        else:
            self.orders.append(schema.Server(row.service.name, row.server.endpoint, question.mode))
            self.notice = ("asking the daemon …", Style.QUIET)

    def _asked_about(self) -> Row | None:
        return next((row for row in self.rows if self.question is not None and row.key == self.question.key), None)

    def _type(self, key: str) -> None:
        match key:
            case "enter" | "escape":
                self.typing = False
                self.search = "" if key == "escape" else self.search
            case "backspace":
                self.search = self.search[:-1]
            case _ if len(key) == 1:  # not the name of a key, such as "down"
                self.search += key
        self.selected = self.top = 0

    def _move(self, steps: int) -> None:
        self.selected = min(max(0, self.selected + steps), max(0, len(self.visible()) - 1))

    def _under_cursor(self) -> Row | None:
        visible = self.visible()
        return visible[self.selected] if self.selected < len(visible) else None

    def _follow(self, row: Row | None) -> None:
        """Put the cursor on the same server, wherever it is now. If it is gone, the cursor stays where it was."""
        if row is not None:
            places = (place for place, other in enumerate(self.visible()) if other.key == row.key)
            self.selected = next(places, self.selected)
        self._move(0)  # there may be fewer rows than before

    def visible(self) -> list[Row]:
        """Return the rows that have the text of the search, in their order."""
        search = self.search.lower()
        rows = [row for row in self.rows if search in " ".join(column.text(row) for column in COLUMNS).lower()]
        rows.sort(key=next(column.order for column in COLUMNS if column.key == self.sorted_by))
        return rows[::-1] if self.backwards else rows

    # -- lines -----------------------------------------------------------------------------------------------------

    def lines(self, width: int, height: int, now: float) -> list[Line]:
        """Return the lines for a terminal of this size; none is longer than it is wide."""
        head = self._head(now, width)
        if self.helping or self.question:  # on a low terminal, problems and instances would leave no room for these
            head = head[: max(1, height - len(HELP) - 1)]
        room = max(0, height - len(head) - 1)  # the last line of the terminal is the foot
        body = self._body(room, width)[:room]
        blank: list[Line] = [[] for _ in range(room - len(body))]
        lines = [*head, *body, *blank, [self.notice or (self._foot(), Style.QUIET)]]
        return [cut(line, width) for line in lines][:height]  # a low terminal has not even the whole head

    def _body(self, height: int, width: int) -> list[Line]:
        if self.question is not None and (row := self._asked_about()) is not None:
            return _paragraphs(_question(row, self.question.mode), width)
        if self.helping:
            return [[(text, Style.PLAIN)] for text in HELP]
        if self.explaining and self.snapshot is not None and (row := self._under_cursor()) is not None:
            service, server = row.key
            sentences = map(str, explain.server(row.server, self.snapshot.taken_at))
            return _paragraphs((f"{server} of {service}", *sentences), width)
        return self._table(height, width)

    def _foot(self) -> str:
        if self.typing:
            return f"/{self.search}_"
        if self.question is not None:
            return "y yes, any other key no"
        return f"only with '{self.search}'  (/ changes it)" if self.search else "? help  d drain  u undo  q leave"

    def _head(self, now: float, width: int) -> list[Line]:
        """Return who this is, what is wrong and who is master, with a blank line below."""
        snapshot = self.snapshot
        if snapshot is None:
            return [[(self.error or "asking the daemon …", Style.BAD if self.error else Style.QUIET)]]
        about = f"Relevo {snapshot.version}, up {span(snapshot.taken_at - snapshot.started_at)}"
        if snapshot.balancer.plane:
            about += f", data plane {snapshot.balancer.plane}"
        lines: list[Line] = [[(f"{snapshot.router_id}  ", Style.HEAD), (about, Style.QUIET)]]
        if self.error:
            lines.append([(f"no answer for {span(now - self.silent_since)}, what follows is old: {self.error}", Style.BAD)])
        problems = verdict(snapshot).problems  # the worst come first
        for problem in foremost(problems, MAX_PROBLEMS):
            level = f"{problem.level.upper()} "
            first, *more = wrap(str(problem), max(20, width - len(level))) or [""]
            lines.append([(level, LEVELS[problem.level]), (first, Style.PLAIN)])
            lines += [[(" " * len(level) + text, Style.PLAIN)] for text in more[:1]]
        if len(problems) > MAX_PROBLEMS:
            lines.append([(f"and {len(problems) - MAX_PROBLEMS} more: relevo status --problems", Style.QUIET)])
        for instance in snapshot.director.instances[:MAX_INSTANCES]:
            reason = f"  for {span(snapshot.taken_at - instance.since_at)}: {instance.reason}"
            lines.append([(f"{instance.name}  ", Style.PLAIN), (instance.state, _style(instance.state)), (reason, Style.QUIET)])
        return [*lines, []]

    def _table(self, height: int, width: int) -> list[Line]:
        visible, columns = self.visible(), _fitting(self.rows, width)
        room = max(1, height - 1)  # without the titles
        self.top = min(max(self.top, self.selected - room + 1), self.selected)  # scrolls no further than the cursor needs
        page = enumerate(visible[self.top : self.top + room], self.top)
        shown = [_row_lines(row, columns, place == self.selected) for place, row in page]
        while self.top < self.selected and sum(map(len, shown[: self.selected - self.top + 1])) > room:  # some have two lines
            self.top, shown = self.top + 1, shown[1:]
        arrow = "▴" if self.backwards else "▾"
        titles = [column.cell(column.title + (arrow if column.key == self.sorted_by else "")) for column in columns]
        return [[(" ".join(titles), Style.HEAD)], *(line for lines in shown for line in lines)]


def _rows(snapshot: Snapshot, former: Snapshot | None) -> list[Row]:
    """Return a row for each real server, with rates since the former snapshot."""
    former = former or snapshot  # the first snapshot has no rates
    before = {(title(service), server.endpoint): server for service in former.balancer.services for server in service.servers}
    seconds = max(0.001, snapshot.taken_at - former.taken_at)  # the clock may have been set back

    def rate(count: int, former_count: int) -> float:
        return max(0, count - former_count) / seconds  # a counter begins anew when the plane gets the server again

    rows = []
    for service in snapshot.balancer.services:
        for server in service.servers:
            old = before.get((title(service), server.endpoint), server)  # a new one: what it did before it was seen is no rate
            connections = rate(server.connections, old.connections)
            bytes_in, bytes_out = rate(server.bytes_in, old.bytes_in), rate(server.bytes_out, old.bytes_out)
            rows.append(Row(service, server, snapshot.taken_at, connections, bytes_in, bytes_out))
    return rows


def _row_lines(row: Row, columns: list[Column], is_selected: bool) -> list[Line]:
    cells = [(column.cell(column.text(row)) + " ", column) for column in columns]
    line: Line = [(text, _style(row.state) if column is STATE else Style.PLAIN) for text, column in cells]
    if is_selected:
        line = [("".join(text for text, _ in cells), Style.CURSOR)]
    if row.is_plain or not row.reason or REASON in columns:
        return [line]
    return [line, [(f"  {row.reason}", Style.QUIET)]]


def _fitting(rows: Sequence[Row], width: int) -> list[Column]:
    """Return the columns for a terminal. Names take what the longest needs, and numbers come before the column of reasons."""
    columns = [column for column in COLUMNS if column is not REASON]
    for column in (VIRTUAL, REAL):
        longest = max([len(column.title) + 1, *(len(column.text(row)) for row in rows)])  # the title may get an arrow
        columns[columns.index(column)] = column._replace(width=min(column.width, longest))

    def spare() -> int:
        return width + 1 - sum(column.width + 1 for column in columns)

    for column in DROPPED_FIRST:
        if spare() < 0:
            columns.remove(column)
    return [*columns, REASON] if spare() > MIN_REASON_WIDTH else columns


def _style(state: str) -> Style:
    return STYLES.get(state, Style.PLAIN)


def _decisive(row: Row) -> str:
    return remains_without(row.service, [row.server.endpoint]).decisive


def _question(row: Row, mode: ServerMode) -> list[str]:
    """Return the question of the dashboard, with what would remain."""
    service, server = row.key
    whom = f"{server} of the group {row.service.group}" if row.service.group else f"{server} of {service}"
    facts = remains_without(row.service, [server]).sentences if mode is ServerMode.DRAIN else [row.reason]
    return [str(Sentence(QUESTIONS[mode], server=whom)), *map(str, facts), "The order is for this node alone, not for its peers."]


def _paragraphs(texts: Iterable[str], width: int) -> list[Line]:
    return [[(line, Style.PLAIN)] for text in texts for line in wrap(text, max(20, width), subsequent_indent="  ")]
