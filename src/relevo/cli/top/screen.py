"""The display logic of ``relevo top``, without a terminal: keys and snapshots go in, and lines come out.

::

    lb1  Relevo 0.5.0, up 1 min 40 s, data plane ebpf
    WARNING TCP 192.0.2.80:80 is degraded: …
    VI_1  MASTER  for 1 min 0 s (last transition: started)
    connections/s: 3.0 new, 0.0 refused | in: 1.2k bytes/s, 15 packets/s; out: …

    virtual server    real server  state▾  weight  active   new/s   in/s  out/s
    TCP 192.0.2.80:80 10.0.0.2:80  DOWN         0       0       -      -      -
      TCP_CHECK: connection refused
    TCP 192.0.2.80:80 10.0.0.1:80  UP           1      12     3.0   1.2k   480k
    ? help  d drain  u undo  q quit

The screen has a header, a body and a one-line footer. The body is the ``Table``, unless a prompt, the help or an explanation
replaces it. ``command`` passes keys to ``press`` and snapshots to ``show``, draws ``lines``, and sends ``pending_overrides``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from textwrap import wrap
from typing import Final, NamedTuple

from relevo.api import schema
from relevo.cli.top.cells import Line, Piece, Style, style_of, truncate
from relevo.cli.top.table import BY_KEY, Row, RowName, Table, rows_of
from relevo.cli.traffic_text import node_lines
from relevo.model import ServerMode
from relevo.model.problem_kinds import Level
from relevo.model.snapshot import Snapshot
from relevo.observe import explain
from relevo.observe.explain import Sentence
from relevo.observe.health import health_of
from relevo.observe.problem_grouping import truncate_fairly
from relevo.observe.wording import format_duration
from relevo.web.action_forms import PROMPTS, ImpactPreview, impact_of_removal

LEVELS: Final = {Level.CRITICAL: Style.BAD, Level.WARNING: Style.WARN}
MAX_PROBLEMS: Final = 3
MAX_INSTANCES: Final = 8
"""Maximum numbers of problems and instances in the header, to leave room for the table."""
MIN_TEXT_WIDTH: Final = 20
"""Minimum width for wrapping text; a narrower terminal truncates the lines."""
MODES: Final = {"d": ServerMode.DRAIN, "u": ServerMode.READY}
STEPS: Final = {"up": -1, "down": 1, "page up": -20, "page down": 20, "home": -(10**9), "end": 10**9}
"""How many rows a key moves the cursor. The cursor stops at the ends of the table."""
HELP: Final = (
    "arrows   move the cursor (also page up, page down, home and end)",
    "enter    explain the selected server's state; press again to return",
    "d        drain the server; shows the remaining capacity and prompts first",
    "u        undo: clear the override and set the server to ready",
    "/        filter the rows by text; an empty filter shows all rows",
    "v n s w  sort by virtual server, real server, state, weight",
    "a c i o  sort by active connections, new connections, bytes in, bytes out",
    "f x l p  sort by half-open connections, failed handshakes, limit use, share",
    "t e      sort by check duration, failed checks; a sort reveals its column",
    "r        reverse the sort order",
    "? or h   show this help",
    "q        quit",
)


class Prompt(NamedTuple):
    """An override that awaits confirmation. ``impact`` is the remaining capacity that the prompt showed."""

    row_name: RowName
    mode: ServerMode
    impact: ImpactPreview


class Screen:
    """The state of the display. A key goes to the filter being typed, else to an open prompt; otherwise it is a command."""

    def __init__(self) -> None:
        self.table = Table()
        self.pending_overrides: list[schema.Server] = []  # confirmed but not yet sent; the sender removes them
        self.notice: Piece | None = None  # the result of an override; replaces the footer until the next key
        self.is_closed = False
        self._snapshot: Snapshot | None = None  # the latest; stays on screen while the daemon is not responding
        self._error = ""  # the error of the last poll; empty after a success
        self._error_since = 0.0
        self._is_typing = False
        self._prompt: Prompt | None = None
        self._shows_help = False
        self._shows_explanation = False

    # -- updates from the daemon -----------------------------------------------------------------------------------

    def show(self, snapshot: Snapshot) -> None:
        self.table.replace_rows(rows_of(snapshot))
        self._snapshot, self._error = snapshot, ""
        if self._prompt is not None and self.table.find(self._prompt.row_name) is None:
            self.notice = (f"nothing was changed: {self._prompt.row_name.server} has been removed", Style.WARN)
            self._prompt = None

    def show_error(self, error: str, now: float) -> None:
        """Record that the daemon is not responding."""
        if not self._error:
            self._error_since = now
        self._error = error

    # -- keys ------------------------------------------------------------------------------------------------------

    def press(self, key: str) -> None:
        """Act on a key: a character, or a name such as ``down``."""
        if not key:  # curses reports a window resize as a key
            return
        self.notice = None
        if self._is_typing:
            self._edit_search(key)
        elif self._prompt is not None:
            self._handle_prompt_key(self._prompt, key)
        else:
            self._command(key)

    def _command(self, key: str) -> None:
        row = self.table.under_cursor()
        match key:
            case "d" | "u" if row is not None and not self._shows_help:
                self._open_prompt(row, MODES[key])
            case "q":
                self.is_closed = True
            case "?" | "h":
                self._shows_help = not self._shows_help
            case "escape":
                self._shows_explanation = self._shows_help = False
                self.table.search = ""
            case "enter":
                self._shows_explanation = not self._shows_explanation and row is not None
            case "/":
                self._is_typing = True
                self.table.search = ""
            case "r":
                self.table.reverse()
            case _ if key in BY_KEY:
                self.table.sort_by(BY_KEY[key])
            case _:
                self.table.move_cursor(STEPS.get(key, 0))

    def _edit_search(self, key: str) -> None:
        text = self.table.search
        if key == "escape":
            text = ""
        elif key == "backspace":
            text = text[:-1]
        elif len(key) == 1:  # not the name of a key, such as "down"
            text += key
        self.table.search_for(text)
        self._is_typing = key not in ("enter", "escape")

    def _open_prompt(self, row: Row, mode: ServerMode) -> None:
        if not row.server.accepts_overrides:
            self.notice = ("a sorry server cannot be drained or overridden", Style.WARN)
        elif mode is ServerMode.READY and not row.server.override:
            self.notice = (f"nothing to undo: {row.server.endpoint} has no override", Style.WARN)
        else:
            self._prompt = Prompt(row.name, mode, _removal_impact(row))

    def _handle_prompt_key(self, prompt: Prompt, key: str) -> None:
        """Queue the override if the user confirms. Prompt again if the capacity that a drain would leave has changed."""
        self._prompt = None
        row = self.table.find(prompt.row_name)
        if key != "y" or row is None:
            self.notice = ("nothing was changed", Style.PLAIN)
        elif self._error:
            self.notice = ("nothing was changed: the daemon is not responding, so the remaining capacity is unknown", Style.BAD)
        elif prompt.mode is ServerMode.DRAIN and prompt.impact.fingerprint != _removal_impact(row).fingerprint:
            self._prompt = prompt._replace(impact=_removal_impact(row))
            self.notice = ("the remaining capacity has changed: y to confirm, any other key to cancel", Style.WARN)
        else:
            request = schema.Server(row.service.name, row.server.endpoint, prompt.mode, keep=True, all_nodes=None)
            self.pending_overrides.append(request)
            self.notice = ("waiting for the daemon …", Style.DIM)

    # -- lines -----------------------------------------------------------------------------------------------------

    def lines(self, width: int, height: int, now: float) -> list[Line]:
        """Return exactly ``height`` lines, none of them longer than ``width``."""
        header = self._header(width, now)
        if self._shows_help or self._prompt:  # in a short terminal, the full header would leave no room for these
            header = header[: max(1, height - len(HELP) - 1)]
        room = max(0, height - len(header) - 1)  # the last line is the footer
        body = self._body(width, room)[:room]
        padding: list[Line] = [[] for _ in range(room - len(body))]
        footer = [self.notice or (self._key_hints(), Style.DIM)]
        return [truncate(line, width) for line in (*header, *body, *padding, footer)][:height]

    def _header(self, width: int, now: float) -> list[Line]:
        snapshot = self._snapshot
        if snapshot is None:
            return [[(self._error, Style.BAD) if self._error else ("waiting for the daemon …", Style.DIM)]]
        lines = [_node_line(snapshot)]
        if self._error:
            duration = format_duration(now - self._error_since)
            lines.append([(f"no response for {duration}, the data below is stale: {self._error}", Style.BAD)])
        return [*lines, *_problem_lines(snapshot, width), *_instance_lines(snapshot), *_traffic_lines(snapshot, width), []]

    def _body(self, width: int, height: int) -> list[Line]:
        if self._prompt is not None and (row := self.table.find(self._prompt.row_name)):
            return _paragraphs(_prompt_lines(row, self._prompt.mode), width)
        if self._shows_help:
            return [[(text, Style.PLAIN)] for text in HELP]
        if self._shows_explanation and (row := self.table.under_cursor()):
            sentences = map(str, explain.server(row.server, row.at))
            return _paragraphs((f"{row.name.server} of {row.name.service}", *sentences), width)
        return self.table.lines(width, height)

    def _key_hints(self) -> str:
        search = self.table.search
        if self._is_typing:
            return f"/{search}_"
        if self._prompt is not None:
            return "y to confirm, any other key to cancel"
        return f"filter: '{search}'  (/ to change)" if search else "? help  d drain  u undo  q quit"


def _node_line(snapshot: Snapshot) -> Line:
    about = f"Relevo {snapshot.version}, up {format_duration(snapshot.taken_at - snapshot.started_at)}"
    if snapshot.balancer.plane:
        about += f", data plane {snapshot.balancer.plane}"
    return [(f"{snapshot.router_id}  ", Style.HEADER), (about, Style.DIM)]


def _problem_lines(snapshot: Snapshot, width: int) -> Iterator[Line]:
    """Yield the worst problems, in at most two lines each."""
    problems = health_of(snapshot, with_names=True).problems
    for problem in truncate_fairly(problems, MAX_PROBLEMS):
        level = f"{problem.level.upper()} "
        first, *further = wrap(str(problem), max(MIN_TEXT_WIDTH, width - len(level))) or [""]
        yield [(level, LEVELS[problem.level]), (first, Style.PLAIN)]
        if further:
            yield [(" " * len(level) + further[0], Style.PLAIN)]
    if len(problems) > MAX_PROBLEMS:
        yield [(f"and {len(problems) - MAX_PROBLEMS} more; see relevo status --problems", Style.DIM)]


def _instance_lines(snapshot: Snapshot) -> Iterator[Line]:
    for instance in snapshot.vrrp.instances[:MAX_INSTANCES]:
        reason = f"  for {format_duration(snapshot.taken_at - instance.since_at)} (last transition: {instance.reason})"
        yield [(f"{instance.name}  ", Style.PLAIN), (instance.state, style_of(instance.state)), (reason, Style.DIM)]


def _traffic_lines(snapshot: Snapshot, width: int) -> list[Line]:
    """Return the rates and the resources of the node, with as many entries in each line as fit."""
    lines: list[str] = []
    for entry in node_lines(snapshot.balancer) if snapshot.balancer.services else ():
        if lines and len(joined := f"{lines[-1]} | {entry}") <= width:
            lines[-1] = joined
        else:
            lines.append(entry)
    return [[(line, Style.PLAIN)] for line in lines]


def _prompt_lines(row: Row, mode: ServerMode) -> list[str]:
    """Return the confirmation prompt, which the dashboard also uses, and the facts needed to decide."""
    service = f"the group {row.service.group}" if row.service.group else row.name.service
    prompt = Sentence(PROMPTS[mode], server=f"{row.name.server} of {service}")
    facts = _removal_impact(row).sentences if mode is ServerMode.DRAIN else [row.reason]
    return [str(prompt), *map(str, facts), "With directors and directors_key, the change applies to all nodes."]


def _removal_impact(row: Row) -> ImpactPreview:
    return impact_of_removal(row.service, [row.server])


def _paragraphs(texts: Iterable[str], width: int) -> list[Line]:
    return [[(line, Style.PLAIN)] for text in texts for line in wrap(text, max(MIN_TEXT_WIDTH, width), subsequent_indent="  ")]
