"""The base class of the daemon's parts. The supervisor knows a part only as a ``Part``; the module ``parts`` lists them all.

A part lives in the supervisor's process, and may have a worker: a process of its own. Parts pass news to each other by
``Daemon.tell``. Every part hears all news, and picks out what it needs. The effects of ``relevo.node`` travel unchanged:

    balancer's process         supervisor                                        director's process
    Synced(True)  ──────────▶  BalancerPart.take ─▶ Daemon.tell ─┬▶ DirectorPart.hear  ──────────▶  Synced(True)
                                                                 ├▶ AlertsPart.hear
                                                                 └▶ …
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable, Coroutine, Mapping
from importlib import import_module
from typing import Any, Final, TypeVar

import msgspec

from relevo.alerts.journal import Journal
from relevo.api.schema import Plan, Reloaded, ReloadPlan
from relevo.daemon.clock import Clock
from relevo.daemon.control.history_store import Record
from relevo.daemon.messages import StepsTaken
from relevo.daemon.options import Options, part_of
from relevo.daemon.sandbox import Role
from relevo.fsm.events import Log
from relevo.fsm.reporting import Hold, Incident, Said, hold_if, own_fault
from relevo.model import Configuration
from relevo.model.problems import Kind
from relevo.model.process import PlaneAtStop
from relevo.node.problem_registry import Ledger
from relevo.observe.snapshot import Snapshot
from relevo.planes.registry import Choice
from relevo.severity import Severity

Steps = asyncio.Future[StepsTaken | None] | None
"""A worker's coming report of what a configuration did, or would do. ``None`` if there is no worker, or if it dies first."""

LOG_AGAIN_S: Final = 1.0
"""Seconds until log lines that nobody took are tried again."""

P = TypeVar("P", bound="Part")
T = TypeVar("T")


class Part:
    """A part of the daemon. A subclass overrides the hooks that it needs; the others do nothing.

    The supervisor calls one hook on all parts, in the order of ``parts.PARTS``, before it calls the next hook:

        start     open, complete, match, start
        reload    complete, match, start; then the workers report what they did; reloaded
        plan      complete, rehearse
        stop      leave, end; both in reverse order, the last part first
    """

    def __init__(self, daemon: Daemon) -> None:
        self.daemon = daemon

    def say(self, report: Said) -> None:
        """Call ``Daemon.say`` in the name of this part, so that no other part can end a condition that this part holds."""
        self.daemon.say(report, type(self).__name__)

    async def open(self) -> None:
        """Prepare, once, before any worker starts. Only the parts that every daemon has are opened (see ``Entry``)."""

    def complete(self, configuration: Configuration, *, rehearsed: bool = False) -> Configuration:
        """Return the configuration with what this part adds to the file's contents, such as discovered servers.

        ``rehearsed`` is true for a plan of a reload: the part must then change nothing.
        """
        return configuration

    def match(self, configuration: Configuration) -> Steps:
        """Adopt a configuration, at the start or at a reload. Return the worker's coming report of what that changed."""

    def rehearse(self, configuration: Configuration) -> Steps:
        """Ask the worker what adopting a configuration would change, and return the coming report. Change nothing."""

    def start(self) -> None:
        """Start what the adopted configuration needs and is not running; end what the configuration no longer needs."""

    def reloaded(self) -> None:
        """Finish a reload after the workers have reported, for example by replacing a worker."""

    def hear(self, news: object) -> None:
        """Receive news from ``Daemon.tell``, at any time. Ignore news that does not concern this part."""

    async def leave(self) -> None:
        """Prepare for the stop while all parts still run, for example by moving traffic to other nodes."""

    def hurry(self) -> None:
        """Cut a running stop short: somebody has asked for the stop a second time."""

    async def end(self) -> None:
        """End what this part started. If this hook raises, the other parts are still ended."""

    async def snapshot(self) -> Mapping[str, Any]:
        """Return this part's fields of ``Snapshot``. The supervisor joins the field ``workers`` of all parts."""
        return {}


class Entry(msgspec.Struct, frozen=True):
    """A line in the list of parts: what the supervisor knows of a part before the part is made."""

    name: str
    """The name of the part in messages."""
    make: Callable[[Daemon], Part]
    """Creates the part."""
    needed: Callable[[Configuration, str], bool] | None = None
    """Whether a configuration, on the named data plane, needs the part's worker. The part is made when this is first true.
    If ``needed`` is ``None``, every daemon makes the part at its start."""
    roles: tuple[Role, ...] = ()
    """The users and privileges of the part's processes."""
    always: bool = False
    """Make the part at the start even if its worker is not needed yet, so that the part can keep news for a later worker."""
    completes: bool = False
    """The part has ``complete``. A plan that would need it first makes one and drops it, so making it must open nothing."""


def later(name: str) -> Callable[[Daemon], Part]:
    """Return an ``Entry.make`` for ``module:class`` that imports the module only when the part is made, to save memory."""

    def make(daemon: Daemon) -> Part:
        module, _, kind = name.partition(":")
        part: Part = getattr(import_module(module), kind)(daemon)
        return part

    return make


class Daemon:
    """What the parts have in common, and ask of the supervisor.

    There are three ways to report. ``log`` only writes a line. ``tell`` only passes news to all parts. ``say`` is for what an
    operator must know: it keeps track of conditions, logs them, and tells the parts.

    ``connector`` is a socket to the process connector, for a daemon that has entered another network namespace.
    """

    def __init__(self, options: Options, configuration: Configuration, connector: socket.socket | None = None) -> None:
        self.options = options
        self.configuration = part_of(configuration, options)
        self.connector = connector
        self.plane = Choice("", "")
        self.record = Record()
        self.ledger = Ledger()
        self.clock = Clock()
        self.starting, self.stopping = True, False
        self.at_stop = options.at_stop
        self.parts: dict[Entry, Part] = {}
        as_keepalived = self.configuration.global_defs.processes if options.in_place_of_keepalived else None
        self._journal = Journal(
            console=options.console,
            echo=options.echo,
            facility=options.facility,
            file=options.log_file,
            as_keepalived=as_keepalived,
        )
        self._log_timer: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[Any]] = set()

    def log(self, text: str, severity: int = Severity.INFO, process: str = "") -> None:
        """Write a line to the log; the line is queued while the log takes none. For a warning, use ``say``."""
        former = self._journal.file_error
        if not self._journal.write(text, severity, process) and self._log_timer is None:
            self._log_later()
        if self._journal.file_error != former:
            self.say(hold_if(Kind.NOT_IN_FORCE, f"log file {self.options.log_file}", self._journal.file_error))

    def say(self, report: Said, holder: str = "", process: str = "") -> None:
        """Record and log a report (``fsm.reporting``) in the name of ``holder``; unless it is a ``Log``, tell all parts too."""
        lines = [report] if isinstance(report, Log) else self.ledger.receive(holder, report, time.monotonic())
        for line in lines:
            self.log(line.text, line.severity, process)
        if type(report) is not Log:
            self.tell(report)

    def _log_later(self) -> None:
        waits = not self._journal.flush()
        self._log_timer = asyncio.get_running_loop().call_later(LOG_AGAIN_S, self._log_later) if waits else None
        if self._journal.loses_lines:
            self.say(Hold(Kind.PIPE_FAILS, "the log", "nobody takes its lines: further ones are lost", lasts_s=3 * LOG_AGAIN_S))

    def tell(self, news: object) -> None:
        """Call ``hear`` of every part. An exception in one part does not keep the news from the other parts."""
        for entry, part in self.parts.items():
            try:
                part.hear(news)
            except Exception as error:
                fault = own_fault(f"{entry.name}: {type(news).__name__} was not processed", error)
                if isinstance(news, Incident):  # to tell of that would fail again
                    self.log(fault.text, fault.severity)
                else:
                    self.say(fault)

    def find(self, kind: type[P]) -> P:
        """Return the part of a class that every daemon has."""
        return next(part for part in self.parts.values() if isinstance(part, kind))

    def begin(self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """Run a coroutine as a background task."""
        task = asyncio.create_task(work, name=name)
        self._tasks.add(task)  # the event loop alone does not keep a task from the garbage collector (asyncio.create_task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def snapshot(self, age_s: float = 0.0) -> Snapshot:
        """Return everything that the daemon knows, or knew ``age_s`` ago; those who ask at the same time get the same."""
        raise NotImplementedError

    async def reload(self, *, former: bool = False) -> Reloaded | str:
        """Read the configuration again, or use the ``former`` one; return what that did, or why nothing was changed."""
        raise NotImplementedError

    async def plan(self, request: Plan) -> ReloadPlan:
        """Return what a reload would do."""
        raise NotImplementedError

    def stop(self, at_stop: PlaneAtStop | None = None) -> None:
        """Stop gracefully; a second request stops immediately."""
        raise NotImplementedError
