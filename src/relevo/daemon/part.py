"""What a part of the daemon is. The supervisor knows nothing else of any of them, and ``parts`` lists them.

What one part or its worker says of the node, all parts hear, and who needs it picks it out. The effects of ``relevo.node`` go
from process to process as they are:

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
from relevo.daemon.confinement import Role
from relevo.daemon.control.record import Record
from relevo.daemon.messages import StepsTaken
from relevo.daemon.options import Options, part_of
from relevo.machines.events import Log
from relevo.machines.said import Hold, Incident, Said, hold_if, own_fault
from relevo.model import Configuration
from relevo.model.problems import Kind
from relevo.model.process import PlaneAtStop
from relevo.node.ledger import Ledger
from relevo.observe.snapshot import Snapshot
from relevo.planes.catalogue import Choice
from relevo.severity import Severity

Steps = asyncio.Future[StepsTaken | None] | None
"""What a worker will say that a configuration did, or would do. ``None`` if there is none to ask, or if it dies before."""

LOG_AGAIN_S: Final = 1.0
"""Seconds until log lines that nobody took are tried again."""

P = TypeVar("P", bound="Part")
T = TypeVar("T")


class Part:
    """A part of the daemon. Each method does nothing where a part has nothing to do; ``supervisor`` shows when each is called."""

    def __init__(self, daemon: Daemon) -> None:
        self.daemon = daemon

    def say(self, said: Said) -> None:
        """Say something in the name of this part: no other one can end a condition that it holds."""
        self.daemon.say(said, type(self).__name__)

    async def open(self) -> None:
        """Do what must be done once, before anything else starts."""

    def complete(self, configuration: Configuration, *, rehearsed: bool = False) -> Configuration:
        """Return a configuration with what this part knows and the file does not say; ``rehearsed``: nothing changes by that."""
        return configuration

    def match(self, configuration: Configuration) -> Steps:
        """Follow a configuration, the first or another. Return the answer of a worker that will say what it did."""

    def rehearse(self, configuration: Configuration) -> Steps:
        """Return the answer of a worker that will say what following a configuration would do."""

    def start(self) -> None:
        """Start what the configuration needs and does not run, end what it needs no more: when all parts follow it."""

    def reloaded(self) -> None:
        """Do what has to wait until the workers have said what a reload did."""

    def hear(self, news: object) -> None:
        """Take what has happened elsewhere."""

    async def leave(self) -> None:
        """Have traffic go elsewhere, before anything ends."""

    def hurry(self) -> None:
        """End at once: somebody asked for a stop a second time."""

    async def end(self) -> None:
        """End what was started. Whatever fails in it, the other parts end too."""

    async def snapshot(self) -> Mapping[str, Any]:
        """Return the fields of ``Snapshot`` that this part has; those of ``workers`` are put together."""
        return {}


class Entry(msgspec.Struct, frozen=True):
    """A line in the list of parts: what is known of one that may not be in memory.

    ``needed`` says whether a configuration needs its worker on a data plane. The part is made then, or ``always``, if it keeps
    what others say until there is a worker. Without ``needed`` it has none, and every daemon has it. ``roles`` say what its
    processes may do.
    """

    name: str
    make: Callable[[Daemon], Part]
    needed: Callable[[Configuration, str], bool] | None = None
    roles: tuple[Role, ...] = ()
    always: bool = False


def later(name: str) -> Callable[[Daemon], Part]:
    """Return what makes the part of this class (``module:class``). Who needs none has nothing of its module in memory."""

    def make(daemon: Daemon) -> Part:
        module, _, kind = name.partition(":")
        part: Part = getattr(import_module(module), kind)(daemon)
        return part

    return make


class Daemon:
    """What the parts have in common, and ask of the supervisor.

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
            facility=options.facility,
            file=options.log_file,
            as_keepalived=as_keepalived,
        )
        self._log_timer: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[Any]] = set()

    def log(self, text: str, severity: int = Severity.INFO, process: str = "") -> None:
        """Write a line to the log. It waits when nobody takes it. Warnings come by way of ``say``."""
        former = self._journal.file_error
        if not self._journal.write(text, severity, process) and self._log_timer is None:
            self._log_later()
        if self._journal.file_error != former:
            self.say(hold_if(Kind.NOT_IN_FORCE, f"log file {self.options.log_file}", self._journal.file_error))

    def say(self, said: Said, holder: str = "", process: str = "") -> None:
        """Take what a part or its worker says (``machines.said``): log it, and keep the conditions of ``holder``."""
        lines = [said] if isinstance(said, Log) else self.ledger.receive(holder, said, time.monotonic())
        for line in lines:
            self.log(line.text, line.severity, process)
        if type(said) is not Log:
            self.tell(said)

    def _log_later(self) -> None:
        waits = not self._journal.flush()
        self._log_timer = asyncio.get_running_loop().call_later(LOG_AGAIN_S, self._log_later) if waits else None
        if self._journal.loses_lines:
            self.say(Hold(Kind.PIPE_FAILS, "the log", "nobody takes its lines: further ones are lost", lasts_s=3 * LOG_AGAIN_S))

    def tell(self, news: object) -> None:
        """Have all parts hear what has happened; a fault in one keeps it from no other."""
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
        """Do something beside the rest."""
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
