"""The driver of ``relevo.node.trackers`` in the supervisor: runs scripts, reads files, and counts processes.

Scripts run here, and checks in the checker process, so that they cannot delay the timers of the VRRP process. Changes are
broadcast to the other components.

This module makes no decisions: each result goes to ``Trackers``, whose effects go through ``_execute``. Files and processes are
watched through kernel events where available, and polled otherwise.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from relevo.daemon.component import Component, Daemon
from relevo.errors import HostError
from relevo.fsm.check import Result
from relevo.fsm.events import FailoverChanged, Log, QuorumChanged
from relevo.fsm.reporting import ClearProblem, Incident, RaiseProblem
from relevo.host import visibility
from relevo.host.background_tasks import in_daemon_thread
from relevo.host.files import track_files
from relevo.host.files.text_file import InvalidText
from relevo.host.files.track_files import read_number
from relevo.host.files.watched_files import FileWatcher
from relevo.host.processes.run_command import CommandResult, Outcome, run_with_last_line
from relevo.host.processes.script_security import (
    Command,
    Identity,
    InsecureDependency,
    prepare_as,
    prepare_startable,
)
from relevo.host.sockets.hung_service import is_hung
from relevo.model import Configuration, TrackerKind, TrackFile
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.subject import Subject, SubjectKind
from relevo.model.vrrp_state import VrrpState
from relevo.node.balancer.effects import ServiceFound
from relevo.node.tracked_script import RunScript, StopScript
from relevo.node.trackers import Effect, ListSessions, Trackers, WatchFiles, WatchProcesses
from relevo.node.vip_checks import RunCheck
from relevo.node.vrrp.effects import InstanceChanged, SessionChanged
from relevo.node.vrrp.inputs import Observation
from relevo.severity import Severity

if TYPE_CHECKING:
    from relevo.host.processes.track_processes import ProcessWatcher

SWEEP_S: Final = 1.0
"""Polling interval for changes that the kernel does not report."""
RETRY_S: Final = 1.0
"""Seconds after which a script that has become insecure is checked again."""
STARTS_AT_ONCE: Final = 4
"""Number of scripts that are started before the supervisor yields to other work. Each start takes a few milliseconds."""
COALESCE_S: Final = 0.01
"""Seconds for which changes to a file are coalesced, since only the last value matters."""
NOT_EXECUTED: Final = (126, 127)
"""The exit statuses with which a shell reports a command that it cannot run."""


class TrackersComponent(Component):
    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self.trackers = Trackers()
        self.run_check: Callable[[RunCheck], None] | None = None  # set by the checker's component, if there are checks
        self._timer: asyncio.TimerHandle | None = None  # for ``Trackers.deadline``
        self._stopped = False  # a callback may still be pending after the stop, and must start nothing

        self._identities: dict[str, Identity | None] = {}  # by script name; a run does not depend on the user database
        self._running: dict[int, asyncio.Task[None]] = {}  # by the number of the run
        self._starting = asyncio.Semaphore(STARTS_AT_ONCE)

        # The watchers are made when a configuration first needs them.
        self._files: FileWatcher | None = None
        self._watched: tuple[TrackFile, ...] = ()
        self._dirty: set[str] = set()  # paths that have changed, and are read in a moment
        self._denied: set[str] = set()  # paths that cannot be read; they are polled, because chmod causes no watched event
        self._processes: ProcessWatcher | None = None
        self._sweeping: asyncio.TimerHandle | None = None

    def observed(self) -> tuple[Observation, ...]:
        """Return the current values of all trackers, for a new worker."""
        return self.trackers.observations()

    def start(self) -> None:
        """Start the configured trackers. The VRRP process must receive the configuration before their values."""
        configuration = self.daemon.configuration
        unusable, refused = self._prepare(configuration)
        for file in configuration.trackers.files:
            try:
                track_files.write_initial_value(file, starting=self.daemon.starting)
            except HostError as error:
                self.report(Incident(f"track_file {file.name}: {error}", kind=IncidentKind.NOT_WRITTEN))
        self._execute(self.trackers.configure(configuration, unusable, time.monotonic(), refused))

    def receive(self, event: object) -> None:
        match event:
            case QuorumChanged(up=up) | FailoverChanged(has_quorum=up):
                self._execute(self.trackers.service_changed(event.service, up or event.uses_backups))
            case ServiceFound(service=service, up=up):
                self._execute(self.trackers.service_changed(service, up))
            case InstanceChanged(name=name, state=state):
                self._execute(self.trackers.master_changed(name, time.monotonic(), is_master=state == VrrpState.MASTER))
            case SessionChanged(name=name, up=up):
                self.trackers.session_changed(name, up)

    def request_results(self) -> None:
        self.trackers.request_results(time.monotonic())
        self._execute([])  # sets the timer

    def has_results(self) -> bool:
        return self.trackers.has_results()

    def check_ended(self, run: int, result: Result) -> None:
        if not self._stopped:
            self._execute(self.trackers.check_ended(run, result, time.monotonic()))

    def _prepare(self, configuration: Configuration) -> tuple[dict[str, str], set[str]]:
        """Find the programs and users of all scripts; return ``unusable`` and ``refused`` for ``Trackers.configure``."""
        self._identities, unusable = {}, {}
        refused = set()
        for script in configuration.trackers.scripts:
            if script.script is None:
                continue
            try:
                self._identities[script.name] = prepare_startable(script.script, configuration.global_defs).identity
            except HostError as error:
                unusable[script.name] = str(error)
                if isinstance(error, InsecureDependency):
                    refused.add(script.name)
        return unusable, refused

    async def shutdown(self) -> None:
        self._stopped = True
        for timer in (self._timer, self._sweeping):
            if timer is not None:
                timer.cancel()
        loop = asyncio.get_running_loop()
        if self._files is not None:
            loop.remove_reader(self._files.fileno())
            self._files.close()
        self._close_processes()
        running = list(self._running.values())
        for task in running:
            task.cancel()
        if running:
            await asyncio.wait(running)

    # -- effects -----------------------------------------------------------------------------------------------

    def _execute(self, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Log() | RaiseProblem() | ClearProblem():
                    self.report(effect)
                case Observation():
                    self.daemon.broadcast(effect)
                case RunScript():
                    self._running[effect.run] = self.daemon.start_task(self._run(effect), f"vrrp_script {effect.name}")
                case RunCheck():
                    assert self.run_check is not None
                    self.run_check(effect)
                case StopScript(run=run) if run in self._running:  # a check ends by its timeout
                    self._running[run].cancel()
                case ListSessions():
                    self.daemon.start_task(self._list_sessions(effect), f"sessions of vrrp_script {effect.name}")
                case WatchFiles(files=files):
                    self._watch_files(files)
                case WatchProcesses():
                    self._watch_processes(effect)
        self._set_timer()

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        due = self.trackers.deadline()
        if due is not None and not self._stopped:
            self._timer = asyncio.get_running_loop().call_later(max(0.0, due - time.monotonic()), self._expire)

    def _expire(self) -> None:
        self._execute(self.trackers.expire(time.monotonic()))

    async def _run(self, script: RunScript) -> None:
        try:
            command = await self._wait_until_permitted(script)
            result, last_line = await run_with_last_line(command, script.timeout_s, self._starting)
        finally:  # also when it is cancelled; such a run has no result
            del self._running[script.run]
        has_answered = result.outcome is Outcome.EXITED and result.number not in NOT_EXECUTED
        now = time.monotonic()
        self._execute(self.trackers.script_ended(script.run, _reason(result), now, last_line, has_answered=has_answered))

    async def _list_sessions(self, request: ListSessions) -> None:
        try:
            hung = await in_daemon_thread(partial(is_hung, request.addresses))
        except OSError as error:  # the service is then not known to be hung, and a back-off applies
            self.daemon.log(f"cannot list the sessions of vrrp_script {request.name}: {error}", Severity.DEBUG)
            return
        if not self._stopped:
            self._execute(self.trackers.sessions_listed(request.name, is_hung=hung))

    async def _wait_until_permitted(self, script: RunScript) -> Command:
        """Return the command of a run. While it is rejected, the tracker keeps its status: a failure could stop every node."""
        owner, was_rejected = Subject(SubjectKind.SCRIPT, script.name), False
        while True:
            try:
                command = prepare_as(self._identities[script.name], script.script, self.daemon.configuration.global_defs)
                break
            except HostError as error:
                was_rejected, reason = True, f"{error}. The tracker keeps its last status"
            # The problem expires if a reload removes the script.
            self.report(RaiseProblem(Kind.CHECK_NOT_RUN, str(owner), reason, expires_after_s=5 * RETRY_S, owners=(owner,)))
            await asyncio.sleep(RETRY_S)
        if was_rejected:
            self.report(ClearProblem(Kind.CHECK_NOT_RUN, str(owner)))
        return command

    # -- files and processes -----------------------------------------------------------------------------------

    def _watch_files(self, files: tuple[TrackFile, ...]) -> None:
        loop = asyncio.get_running_loop()
        if self._files is not None:
            loop.remove_reader(self._files.fileno())
        elif files:
            self._files = FileWatcher()
        if self._files is None:
            return
        self._watched = files
        self._files.watch(file.path for file in files)
        loop.add_reader(self._files.fileno(), self._on_files_changed)
        self._read({file.path for file in files})  # after the watch has begun, so that no change falls between the two
        self._begin_sweeping()

    def _on_files_changed(self) -> None:
        assert self._files is not None
        is_planned = bool(self._dirty)
        self._dirty.update(self._files.changed())
        if self._dirty and not is_planned:
            asyncio.get_running_loop().call_later(COALESCE_S, self._read_dirty)

    def _read_dirty(self) -> None:
        dirty, self._dirty = self._dirty, set()
        if not self._stopped:
            self._read(dirty)

    def _read(self, paths: set[str]) -> None:
        for file in self._watched:
            if file.path in paths:
                self._execute(self._read_file(file))

    def _read_file(self, file: TrackFile) -> list[Effect]:
        if visibility.is_access_denied(file.path):
            self._denied.add(file.path)
            return self.trackers.cannot_observe(TrackerKind.FILE, file.name, f"cannot read {file.path}: Permission denied")
        self._denied.discard(file.path)
        doubt, exists = "", os.path.exists(file.path)
        if not exists and (directory := visibility.private_directory_of(file.path)):
            doubt = f"{file.path} is treated as missing, but PrivateTmp hides the host's {directory}; move the file to /run"
        if self.trackers.needs_directory(file.name) and not os.path.isdir(os.path.dirname(file.path) or os.curdir):
            return self.trackers.cannot_observe(TrackerKind.FILE, file.name, f"the directory of {file.path} does not exist")
        try:
            number = read_number(file.path)
        except InvalidText as error:
            return self.trackers.cannot_observe(TrackerKind.FILE, file.name, f"cannot read {file.path}: {error}")
        return self.trackers.file_read(file.name, number, doubt, exists=exists)

    def _watch_processes(self, effect: WatchProcesses) -> None:
        if not effect.processes:
            self._close_processes()
            return
        loop = asyncio.get_running_loop()
        if self._processes is None:
            from relevo.host.processes.track_processes import ProcessWatcher  # imported lazily: few configurations need it

            self._processes = ProcessWatcher(self.daemon.connector)
            self._processes.open()
            descriptor = self._processes.fileno()
            if descriptor is not None:
                loop.add_reader(descriptor, self._read_process_events)
        self._processes.watch(effect.processes)
        self._count()
        self._begin_sweeping()

    def _close_processes(self) -> None:
        if self._processes is None:
            return
        descriptor = self._processes.fileno()
        if descriptor is not None:
            asyncio.get_running_loop().remove_reader(descriptor)
        self._processes.close()
        self._processes = None

    def _read_process_events(self) -> None:
        assert self._processes is not None
        self._processes.read_events()
        self._count()

    def _count(self) -> None:
        assert self._processes is not None
        hidden = self._processes.hidden_trackers()
        for name, count in self._processes.counts().items():
            if name not in hidden:
                self._execute(self.trackers.processes_counted(name, count, time.monotonic()))
            elif not self.trackers.is_hidden(TrackerKind.PROCESS, name):
                self._execute(self.trackers.cannot_observe(TrackerKind.PROCESS, name, visibility.hidden_processes_reason()))

    def _begin_sweeping(self) -> None:
        if self._sweeping is None:
            self._sweeping = asyncio.get_running_loop().call_later(SWEEP_S, self._sweep)

    def _sweep(self) -> None:
        """Poll files in directories that cannot be watched, and processes if the kernel does not report them."""
        self._sweeping = None
        if self._files is not None:
            self._read({*self._files.sweep(), *self._denied})
        if self._processes is not None and self._processes.needs_sweep():
            self._processes.sweep()
            self._count()
        if self._files is not None or self._processes is not None:
            self._begin_sweeping()


def _reason(result: CommandResult) -> str:
    """Return why a run failed, in keepalived's words, or an empty string if it succeeded."""
    if result.succeeded:
        return ""
    if result.outcome is Outcome.SIGNALLED:
        return f"due to signal {result.number}"
    return "timed out" if result.outcome is Outcome.TIMED_OUT else result.reason
