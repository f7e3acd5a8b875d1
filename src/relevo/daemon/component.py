"""The base class of the daemon's components. The supervisor uses only this interface; ``components`` lists them all.

A component lives in the supervisor process and may have a worker process. Components broadcast events with ``Daemon.broadcast``.
Every component receives every event and picks the ones that it needs. The effects of ``relevo.node`` are passed unchanged:

    balancer process     supervisor                                                       VRRP process
    Synced(True)  ────▶  BalancerComponent ─▶ Daemon.broadcast ─┬▶ VrrpComponent  ─────▶  Synced(True)
                                                                ├▶ AlertsComponent
                                                                └▶ …
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Coroutine, Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

from relevo.alerts.log_output import Journal
from relevo.api.schema import Plan, Reloaded, ReloadPlan
from relevo.daemon.clock import Clock
from relevo.daemon.component_spec import ComponentSpec
from relevo.daemon.config.load_protocol import LoadResult, Source
from relevo.daemon.config.rollback_store import PreviousConfiguration, RollbackStore
from relevo.daemon.control.history_store import HistoryStore
from relevo.daemon.internal_errors import InternalErrors, StatusSources
from relevo.daemon.ipc_messages import ReloadSteps
from relevo.daemon.options import Options, apply_options
from relevo.daemon.state_store import StateStore
from relevo.fsm.events import Log
from relevo.fsm.reporting import ClearProblem, Incident, RaiseProblem, Reportable, internal_error, raise_or_clear
from relevo.host.background_tasks import start_background_task
from relevo.model import Configuration
from relevo.model.problem_kinds import Kind
from relevo.model.process import PlaneAtStop
from relevo.model.snapshot import Snapshot
from relevo.node.problem_registry import ProblemRegistry
from relevo.planes.registry import Choice
from relevo.severity import Severity

StepsFuture = asyncio.Future[ReloadSteps | None] | None
"""A future for the steps that a reload took or would take. ``None`` if there is no worker, or if it dies first."""

LOG_RETRY_S: Final = 1.0

P = TypeVar("P", bound="Component")
T = TypeVar("T")


class Component:
    """A component of the daemon. A subclass overrides the hooks that it needs; the others do nothing.

    The supervisor calls one hook on all components, in the order of ``COMPONENTS``, before it calls the next hook:

        start     ``open``, ``augment``, ``configure``, ``start``
        reload    ``augment``, ``configure``, ``start``; then the workers report their steps; ``reloaded``
        verify    after a reload, ``request_results``; then ``has_results``, repeatedly
        plan      ``augment``, ``dry_run``
        stop      ``prepare_stop``, ``shutdown``; both in reverse order
    """

    def __init__(self, daemon: Daemon) -> None:
        self.daemon = daemon

    def report(self, report: Reportable) -> None:
        """Call ``Daemon.report`` on behalf of this component, so that no other component can clear its problems."""
        self.daemon.report(report, type(self).__name__)

    async def open(self) -> None:
        """Prepare once, before any worker starts. Only components that every daemon has are opened (see ``ComponentSpec``)."""

    def augment(self, configuration: Configuration, *, dry_run: bool = False) -> Configuration:
        """Return the configuration with this component's additions, such as discovered servers. A dry run changes no state."""
        return configuration

    def configure(self, configuration: Configuration) -> StepsFuture:
        """Adopt a configuration at the start or at a reload. Return a future for the steps that the worker takes."""

    def dry_run(self, configuration: Configuration) -> StepsFuture:
        """Return a future for the steps that the worker would take for a configuration, without changing anything."""

    def start(self) -> None:
        """Start whatever the adopted configuration needs, and stop whatever it no longer needs."""

    def reloaded(self) -> None:
        """Finish a reload after the workers have reported, for example by replacing a worker."""

    def request_results(self) -> None:
        """Begin to collect results for ``has_results``, because a verified reload has been applied completely."""

    def has_results(self) -> bool:
        """Whether each periodic check of the node's own service has run since ``request_results``, with a final result."""
        return True

    def current_events(self) -> Iterable[object]:
        """Return the broadcast events that still apply, for a component that is created after the start."""
        return ()

    def receive(self, event: object) -> None:
        """Receive an event from ``Daemon.broadcast``, at any time. Ignore events that do not concern this component."""

    async def prepare_stop(self) -> None:
        """Prepare for the stop while all components are still running, for example by moving traffic to other nodes."""

    def force_stop(self) -> None:
        """Cut a graceful stop short, because a second stop request has arrived."""

    async def shutdown(self) -> None:
        """Stop whatever this component started. If this hook raises, the other components are still stopped."""

    async def snapshot(self) -> Mapping[str, Any]:
        """Return this component's fields of ``Snapshot``. The supervisor concatenates the ``workers`` of all components.

        A key ``section.field`` sets one field in the section of another component.
        """
        return {}


class Daemon:
    """The state that the components share, and their interface to the supervisor.

    There are three ways to report. ``log`` only writes a line. ``broadcast`` only passes an event to all components. ``report``
    is for anything that an operator must know: it tracks problems, logs them, and broadcasts them.

    ``connector`` is a socket to the process connector, for a daemon that has entered another network namespace.
    """

    def __init__(self, options: Options, configuration: Configuration, connector: socket.socket | None = None) -> None:
        self.options = options
        self.configuration = apply_options(configuration, options)
        self.connector = connector
        self.plane = Choice("", "")
        self.history_store = HistoryStore()
        self.state = StateStore(options.state, options.runtime, self.report)
        self.rollback_store = RollbackStore(self.state)
        self.reload_lock = asyncio.Lock()
        self.plain_reloads = 0  # the reloads and rollbacks that were not part of a verified reload
        self._is_file_rejected = False
        self.restored_lists: Mapping[str, str] = {}  # after a rollback: the stored copy that replaces each prefix list
        self.problems = ProblemRegistry()
        self._internal_errors = InternalErrors()
        self.clock = Clock()
        self.starting, self.stopping = True, False
        self.has_failed = False  # the daemon stops because of an error, and exits with a failure status
        self.at_stop = options.at_stop
        self.status_sources = StatusSources(self.report)
        self.components: dict[ComponentSpec, Component] = {}
        as_keepalived = self.configuration.global_defs.processes if options.in_place_of_keepalived else None
        self.journal = Journal(
            console=options.console,
            echo=options.echo,
            facility=options.facility,
            file=options.log_file,
            as_keepalived=as_keepalived,
            report_error=lambda file, error: self.report(raise_or_clear(Kind.NOT_IN_EFFECT, f"log file {file}", error)),
        )
        self._log_timer: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[Any]] = set()

    def log(self, text: str, severity: int = Severity.INFO, process: str = "") -> None:
        """Write a line to the log, or queue it while the log is blocked. For a warning, use ``report``."""
        if not self.journal.write(text, severity, process) and self._log_timer is None:
            self._retry_log()

    def report(self, report: Reportable, owner: str = "", process: str = "") -> None:
        """Record and log a report (``fsm.reporting``) on behalf of ``owner``. Unless it is a plain ``Log``, broadcast it."""
        has_logged = self._log_report(report, owner, process)
        if isinstance(report, Incident) and not has_logged:  # a repeated internal error
            return
        if type(report) is not Log:
            self.broadcast(report)

    def _log_report(self, report: Reportable, owner: str = "", process: str = "") -> bool:
        """Record and log a report. Return whether it has caused a log line."""
        lines: Sequence[Log]
        if isinstance(report, Incident) and report.traceback:
            lines = self._internal_errors.lines(report, time.monotonic())
        elif isinstance(report, Log):
            lines = [report]
        else:
            lines = self.problems.receive(owner, report, time.monotonic())
        for line in lines:
            self.log(line.text, line.severity, process)
        return bool(lines)

    def _retry_log(self) -> None:
        waits = not self.journal.flush()
        self._log_timer = asyncio.get_running_loop().call_later(LOG_RETRY_S, self._retry_log) if waits else None
        if self.journal.is_dropping_lines:
            text = "its reader is blocked, so new lines are dropped"
            self.report(RaiseProblem(Kind.FIFO_FAILS, "the log", text, expires_after_s=3 * LOG_RETRY_S))

    def broadcast(self, event: object) -> None:
        """Call ``receive`` on every component. An exception in one component does not affect the others."""
        for entry, component in self.components.items():
            try:
                component.receive(event)
            except Exception as error:
                fault = internal_error(f"component {entry.name} failed to process {type(event).__name__}", error)
                if isinstance(event, Incident):  # broadcasting another incident would fail again
                    self._log_report(fault)
                else:
                    self.report(fault)

    def find(self, kind: type[P]) -> P:
        """Return the component of this class, which must exist."""
        return next(component for component in self.components.values() if isinstance(component, kind))

    def existing(self, entry: ComponentSpec) -> Component | None:
        return self.components.get(entry)

    def require(self, entry: ComponentSpec) -> Component:
        """Return a component, and create it if no configuration has needed it yet."""
        raise NotImplementedError

    def start_task(self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        task = start_background_task(work, name)
        self._tasks.add(task)  # the event loop keeps only a weak reference (see asyncio.create_task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def snapshot(self, age_s: float = 0.0) -> Snapshot:
        """Return the daemon's state, at most ``age_s`` old. Concurrent callers get the same snapshot."""
        raise NotImplementedError

    async def reload(self, *, previous: bool = False, with_impact: bool = False, force: bool = False) -> Reloaded | str:
        """Reload the configuration file, or roll back if ``previous`` is set. Return the result, or why it was rejected."""
        raise NotImplementedError

    async def recompile(self) -> str:
        """Apply the texts that are in use again, because the host facts that they refer to have changed. Return any error."""
        raise NotImplementedError

    async def plan(self, request: Plan) -> ReloadPlan:
        raise NotImplementedError

    async def read_candidate(self, file: Source, *, force: bool = False) -> LoadResult:
        """Read a configuration for a reload. The result's ``error`` is set if it is rejected. A faulty file is recorded."""
        raise NotImplementedError

    async def plan_candidate(
        self, candidate: LoadResult, lists: Mapping[str, str], *, run_checks: bool, run_scripts: bool = False
    ) -> ReloadPlan:
        """``lists`` has the stored copies that would replace prefix lists."""
        raise NotImplementedError

    async def apply_unconfirmed(self, candidate: LoadResult) -> Reloaded:
        """Apply the candidate of a verified reload, or raise ``ControlError``. The caller holds ``reload_lock``."""
        raise NotImplementedError

    async def restore_fallback(self, fallback: PreviousConfiguration) -> Reloaded:
        """Undo ``apply_unconfirmed``, or raise ``ControlError``. The caller holds ``reload_lock``."""
        raise NotImplementedError

    def notice_restored_files(self) -> None:
        """End the problem of a rejected file, because the files are again those of the running configuration."""
        if self._is_file_rejected:  # each report causes a snapshot
            self._is_file_rejected = False
            self.report(ClearProblem(Kind.VERIFICATION_FAILED))
            self.report(ClearProblem(Kind.ROLLED_BACK))

    def report_rejected_file(self) -> None:
        """Raise or clear the problem that a restart would not load the file."""
        reason = self.rollback_store.rejection()
        self._is_file_rejected = bool(reason)
        file, command = self.options.file, "relevo plan"
        rolled_back, failed = (reason, "") if self.rollback_store.is_rolled_back else ("", reason)
        self.report(raise_or_clear(Kind.ROLLED_BACK, file, rolled_back, suggested_command=command))
        self.report(raise_or_clear(Kind.VERIFICATION_FAILED, file, failed, suggested_command=command))

    def stop(self, at_stop: PlaneAtStop | None = None) -> None:
        """Stop gracefully; a second request stops immediately."""
        raise NotImplementedError
