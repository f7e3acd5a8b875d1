"""The trackers of a node: schedules each ``vrrp_script``, and turns results, files and process counts into observations.

The driver runs the commands, reads the files and counts the processes. The VRRP engine gets an ``Observation`` only for a
change::

    expire(0.0)                                   → RunScript("chk", run=1, …)
    script_ended(1, "exited with status 1", 0.1)  → Observation(SCRIPT, 0, "chk")
    expire(2.0)                                   → RunScript("chk", run=2, …)
    script_ended(2, "exited with status 1", 2.1)  → nothing new
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from itertools import count
from typing import Final

import msgspec

from relevo.fsm.base import earliest
from relevo.fsm.check import Result
from relevo.fsm.events import Log
from relevo.fsm.evidence import Evidence
from relevo.fsm.fault_kinds import FaultKind
from relevo.fsm.reporting import ClearProblem, Incident, ProblemLog, RaiseProblem, raise_or_clear
from relevo.fsm.track_process import ProcessMachine
from relevo.fsm.tracker_weights import tracker_effect
from relevo.model import Configuration, Tracked, TrackerKind, TrackFile, TrackProcess, VrrpInstance, VrrpScript
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.reason import Reason, ReasonKind, text_reason
from relevo.model.subject import Subject, SubjectKind
from relevo.model.tracker_kinds import DECLARED_BY, PassesOn
from relevo.model.trackers import MAX_QUORUM
from relevo.node.tracked_script import Effect as ScriptEffect
from relevo.node.tracked_script import TrackedScript
from relevo.node.vip_checks import VipChecks
from relevo.node.vrrp.inputs import Observation
from relevo.node.vrrp.tracker_values import SourceKey, declared_trackers

MIN_NUMBER: Final = -(2**31)
MAX_NUMBER: Final = 2**31
"""Valid range of the number in a tracked file. keepalived keeps the previous value if it reads one outside this range."""


class ListSessions(msgspec.Struct, frozen=True):
    """Find out whether the service on these VIPs is hung; the driver then calls ``sessions_listed`` with the same ``name``."""

    name: str
    addresses: tuple[str, ...]


class WatchFiles(msgspec.Struct, frozen=True):
    """Report the number in each of these files now, and after every change."""

    files: tuple[TrackFile, ...]


class WatchProcesses(msgspec.Struct, frozen=True):
    """Report how many processes of each kind run now, and after every change."""

    processes: tuple[TrackProcess, ...]


Effect = ScriptEffect | ListSessions | WatchFiles | WatchProcesses


class Trackers:
    """The trackers of a configuration."""

    def __init__(self) -> None:
        self.scripts: dict[str, TrackedScript] = {}
        self.processes: dict[str, ProcessMachine] = {}
        self._observed: dict[SourceKey, Observation] = {}  # of all trackers but ``scripts``
        self._missing_files: set[str] = set()
        self._declared: frozenset[SourceKey] = frozenset()
        self._files: tuple[TrackFile, ...] = ()
        self._unusable: dict[str, str] = {}  # why a declared script is not among ``scripts``
        self._ignored: set[str] = set()  # the subjects of the problems about ignored lines
        self._hidden: dict[SourceKey, str] = {}  # why the daemon cannot see a file or process
        self._instances: tuple[VrrpInstance, ...] = ()
        self._masters: set[str] = set()
        self._numbers = count(1)
        self._requested_at = 0.0
        self._vips = VipChecks(lambda name: self.scripts[name].machine, self._masters, self._numbers)

    def observations(self) -> tuple[Observation, ...]:
        """Return the current values, for a VRRP process that starts later."""
        return (*filter(None, (script.observation for script in self.scripts.values())), *self._observed.values())

    def configure(
        self, configuration: Configuration, unusable: Mapping[str, str], now: float, refused: Iterable[str] = ()
    ) -> list[Effect]:
        """Apply a configuration. ``unusable`` maps scripts that cannot run to the reason; like keepalived, it ignores them.

        ``refused`` are those of them that keepalived would run.
        """
        declared = configuration.trackers
        effects = self._configure_scripts(declared.scripts, unusable, now)
        effects += self._report_unusable(unusable, set(refused))
        effects += self._configure_processes(declared.processes) + self._report_ignored(configuration)
        effects += self._vips.configure(configuration, now)
        if self._files != declared.files:
            self._files = declared.files
            effects.append(WatchFiles(declared.files))
        self._declared = declared_trackers(configuration)
        self._observed = {key: value for key, value in self._observed.items() if key in self._declared}
        self._instances = configuration.vrrp_instances
        effects += [self._hidden_problem(key, reason if key in self._declared else "") for key, reason in self._hidden.items()]
        self._hidden = {key: reason for key, reason in self._hidden.items() if key in self._declared}
        return effects

    def _report_ignored(self, configuration: Configuration) -> list[Effect]:
        """Raise a problem for each ignored ``track_…`` line: the operator expects a failover that will not happen."""
        reason = "its weight is not allowed for an address owner, or in a sync group without sync_group_tracking_weight"
        problems = [
            RaiseProblem(
                Kind.NOT_IN_EFFECT,
                f"tracker {tracked.name} of {instance.name}",
                reason,
                suggested_command="relevo check",
                owners=(Subject(SubjectKind.INSTANCE, instance.name),),
            )
            for instance in configuration.vrrp_instances
            for tracked in instance.ignored_trackers
        ]
        previous, self._ignored = self._ignored, {problem.subject for problem in problems}
        return [*(ClearProblem(Kind.NOT_IN_EFFECT, subject) for subject in sorted(previous - self._ignored)), *problems]

    # -- scripts -----------------------------------------------------------------------------------------------

    def _configure_scripts(self, declared: tuple[VrrpScript, ...], unusable: Mapping[str, str], now: float) -> list[Effect]:
        effects: list[Effect] = []
        usable = {script.name: script for script in declared if script.name not in unusable}
        for name in [name for name in self.scripts if name not in usable]:
            effects += self.scripts.pop(name).stop()
        for name, script in usable.items():
            if name in self.scripts:
                effects += self.scripts[name].reconfigure(script, now)
                continue
            self.scripts[name] = TrackedScript(script, now)
            if script.init_fail:
                effects += self.scripts[name].observe()
        return effects

    def _report_unusable(self, unusable: Mapping[str, str], refused: set[str]) -> list[Effect]:
        effects: list[Effect] = []
        for name in sorted(self._unusable.keys() - unusable.keys()):
            self._observed.pop((TrackerKind.SCRIPT, name), None)
            effects.append(ClearProblem(Kind.CHECK_NOT_RUN, f"vrrp_script {name}"))
        for name, reason in unusable.items():
            owner, command = Subject(SubjectKind.SCRIPT, name), "relevo check"
            effects.append(RaiseProblem(Kind.CHECK_NOT_RUN, str(owner), reason, suggested_command=command, owners=(owner,)))
            # With this observation, no instance waits for its first result.
            effects += self._observe(TrackerKind.SCRIPT, name, None, is_refused=name in refused)
        self._unusable = dict(unusable)
        return effects

    def script_ended(self, run: int, reason: str, now: float, last_line: str = "", *, has_answered: bool = True) -> list[Effect]:
        """Process the result of a command; ``reason`` is the cause of its failure, or empty after a success.

        ``has_answered`` is false if the command has timed out, crashed or not started.
        """
        script = self._script_of(run)
        if script is None:
            return []
        return [*script.script_ended(reason, now, last_line, has_answered=has_answered), *self._list_sessions(script)]

    def check_ended(self, run: int, result: Result, now: float) -> list[Effect]:
        script = self._script_of(run)
        if script is None:
            return [*self._vips.check_ended(run, result, now)]
        return [*script.check_ended(result, now), *self._list_sessions(script)]

    def _script_of(self, run: int) -> TrackedScript | None:
        return next((script for script in self.scripts.values() if script.run == run), None)

    def _list_sessions(self, tracked: TrackedScript) -> list[ListSessions]:
        """A hung service and a full one both time out, and only the sessions on a master show the difference."""
        script = tracked.machine.script
        if script.passes_on is not PassesOn.ALL_NODES or tracked.machine.evidence is not Evidence.TIMEOUT:
            return []
        masters = (each for each in self._instances if each.name in self._masters and each.tracks_script(script.name))
        addresses = tuple(vip.address for instance in masters for vip in instance.all_addresses)
        return [ListSessions(script.name, addresses)] if addresses else []

    def sessions_listed(self, name: str, *, is_hung: bool) -> list[Effect]:
        return [*self.scripts[name].sessions_listed(is_hung=is_hung)] if name in self.scripts else []

    def master_changed(self, instance: str, now: float, *, is_master: bool) -> list[Effect]:
        self._masters.discard(instance)
        if is_master:
            self._masters.add(instance)
        return [*self._vips.select_active(now)]

    def request_results(self, now: float) -> None:
        """Begin a period for ``has_results``. The scripts keep their schedule, and the checks at the VIPs run at once."""
        self._requested_at = now
        self._vips.repeat(now)

    def has_results(self) -> bool:
        """Whether each script and each check at the VIPs has run since ``request_results``, and none is about to change."""
        are_steady = all(script.machine.is_steady_since(self._requested_at) for script in self.scripts.values())
        return are_steady and self._vips.have_answers()

    # -- files, processes and services -------------------------------------------------------------------------

    def file_read(self, name: str, number: int, doubt: str = "", *, exists: bool = True) -> list[Effect]:
        """Process the number in a file. A missing file is treated as 0; ``doubt`` is a reason why it may exist nevertheless."""
        self._missing_files.discard(name)
        if not exists:
            self._missing_files.add(name)
        effects = self._set_hidden((TrackerKind.FILE, name), doubt)
        if not MIN_NUMBER <= number <= MAX_NUMBER:
            return [*effects, Incident(f"track_file {name}: ignoring a value that is out of range", kind=IncidentKind.IGNORED)]
        return effects + self._observe(TrackerKind.FILE, name, number)

    def cannot_observe(self, kind: TrackerKind, name: str, reason: str) -> list[Effect]:
        """Raise a problem for a file or process that the daemon cannot see. It is ignored, like a script that cannot run."""
        if kind is TrackerKind.PROCESS and name in self.processes:  # cancels a pending change; the next count applies at once
            self.processes[name] = ProcessMachine(self.processes[name].process)
        return self._set_hidden((kind, name), reason) + self._observe(kind, name, None)

    def needs_directory(self, name: str) -> bool:
        """Whether a file has no value yet, and 0 would cause FAULT. keepalived ignores a file whose directory is missing."""
        faults_at_zero = Tracked(TrackerKind.FILE, name, weight=0, reverse=True)
        observation = self._observed.get((TrackerKind.FILE, name))
        has_value = observation is not None and observation.value is not None
        return not has_value and any(faults_at_zero in instance.tracked for instance in self._instances)

    def is_hidden(self, kind: TrackerKind, name: str) -> bool:
        return (kind, name) in self._hidden

    def _set_hidden(self, key: SourceKey, reason: str) -> list[Effect]:
        previous = self._hidden.pop(key, "")
        if reason:
            self._hidden[key] = reason
        return [] if reason == previous else [self._hidden_problem(key, reason)]

    def _hidden_problem(self, key: SourceKey, reason: str) -> Effect:
        kind, name = key
        owners = tuple(
            Subject(SubjectKind.INSTANCE, instance.name)
            for instance in self._instances
            if any((tracked.kind, tracked.name) == key for tracked in instance.tracked)
        )
        return raise_or_clear(Kind.CHECK_NOT_RUN, f"{DECLARED_BY[kind]} {name}", reason, owners=owners)

    def _configure_processes(self, declared: tuple[TrackProcess, ...]) -> list[Effect]:
        previous = {name: machine.process for name, machine in self.processes.items()}
        current = {process.name: process for process in declared}
        for name in previous.keys() - current.keys():
            del self.processes[name]
        for name, process in current.items():
            if name not in previous:
                self.processes[name] = ProcessMachine(process)
            elif previous[name] != process:
                self.processes[name].reconfigure(process)
        return [WatchProcesses(declared)] if previous != current else []

    def processes_counted(self, name: str, count: int, now: float) -> list[Effect]:
        machine = self.processes.get(name)
        effects = self._set_hidden((TrackerKind.PROCESS, name), "")
        return effects + (self._report_processes(machine) if machine is not None and machine.receive(count, now) else [])

    def _report_processes(self, machine: ProcessMachine) -> list[Effect]:
        name, up = machine.process.name, bool(machine.up)
        lines: list[Effect] = []
        if not up:
            lines.append(ProblemLog(f"Quorum lost for tracked process {name}: {machine.count} running", kind=Kind.TRACKER_FAILS))
        elif (TrackerKind.PROCESS, name) in self._observed:  # processes that already run at startup are not logged
            lines.append(Log(f"Quorum gained for tracked process {name}: {machine.count} running"))
        return lines + self._observe(TrackerKind.PROCESS, name, up)

    def service_changed(self, name: str, up: bool) -> list[Effect]:
        """Process the quorum state of a virtual server; an untracked one is ignored."""
        return self._observe(TrackerKind.VIRTUAL_SERVER, name, up) if (TrackerKind.VIRTUAL_SERVER, name) in self._declared else []

    def session_changed(self, name: str, up: bool) -> None:
        """Keep the state of a BFD session, which runs in the VRRP process, for the replacement of that process."""
        self._observe(TrackerKind.BFD, name, up)

    def _observe(self, kind: TrackerKind, name: str, value: int | None, *, is_refused: bool = False) -> list[Effect]:
        observation = Observation(kind, None if value is None else int(value), name, is_refused)
        if self._observed.get((kind, name)) == observation:
            return []
        self._observed[kind, name] = observation
        return [observation]

    # -- the status --------------------------------------------------------------------------------------------

    def failure_of(self, name: str) -> Reason | None:
        return self.scripts[name].failure if name in self.scripts else None

    def failed_service(self, instances: Collection[str]) -> Reason | None:
        """Return the failure of a script that lowers the priority of one of these instances."""
        for tracked in (tracked for each in self._instances if each.name in instances for tracked in each.tracked):
            if tracked.kind is not TrackerKind.SCRIPT or not (tracked.passes_on or tracker_effect(tracked, 0).fails):
                continue
            if failure := self.failure_of(tracked.name):
                return Reason(FaultKind.SCRIPT_FAILED.value, (tracked.name, failure))
        return None

    def findings(self) -> dict[SourceKey, Reason]:
        """Return what each tracker has looked for and found. The arguments of a command or process may contain secrets."""
        found: dict[SourceKey, Reason] = {}
        for name, script in self.scripts.items():
            if finding := script.finding():
                found[TrackerKind.SCRIPT, name] = finding
        for name, reason in self._unusable.items():
            found[TrackerKind.SCRIPT, name] = Reason(ReasonKind.NOT_RUN, (reason,))
        for file in self._files:
            kind = ReasonKind.FILE_MISSING if file.name in self._missing_files else ReasonKind.FILE_READ
            found[TrackerKind.FILE, file.name] = Reason(kind, (file.path,))
        for name, machine in self.processes.items():
            if machine.up is not None:
                values = machine.process.process, str(machine.count), _required_count(machine.process)
                found[TrackerKind.PROCESS, name] = Reason(ReasonKind.PROCESSES_FOUND, values)
        return found | {key: text_reason(reason) for key, reason in self._hidden.items()}

    # -- time --------------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        scripts = (script.deadline() for script in self.scripts.values())
        processes = (process.deadline() for process in self.processes.values())
        return earliest((*scripts, *processes, self._vips.deadline()))

    def expire(self, now: float) -> list[Effect]:
        """Start the scripts that are due, and process the delays that are over."""
        effects: list[Effect] = []
        for script in self.scripts.values():
            effects += script.expire(now)
            if script.is_due(now):
                effects.append(script.start(next(self._numbers), now))
        effects += self._vips.expire(now)
        for process in self.processes.values():
            if process.expire(now):
                effects += self._report_processes(process)
        return effects


def _required_count(process: TrackProcess) -> str:
    if process.quorum_max in (MAX_QUORUM, process.quorum):
        return str(process.quorum)
    return f"{process.quorum}..{process.quorum_max}"
