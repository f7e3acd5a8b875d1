"""Executes the phases of a verified reload (``reload.reload_phases``) on this node.

The file is read once, so the configuration that is applied is the one that was planned. From then until its confirmation, it is
recorded as unconfirmed on disk, so a daemon that restarts in any phase uses the previous configuration.

With ``--copy``, a peer reads staged files. They replace its own only between the verification and the confirmation.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping, Sequence
from typing import ClassVar, Final

from msgspec.structs import replace

from relevo.api.schema import ReloadPlan
from relevo.daemon.balancer.find_component import existing_balancer
from relevo.daemon.clock import is_set_within
from relevo.daemon.cluster.keys import ClusterKeys
from relevo.daemon.cluster.publish_digests import DigestPublisher, access_digest, keys_digest
from relevo.daemon.component import Daemon
from relevo.daemon.config.file_changes import content_digests
from relevo.daemon.config.load_protocol import LoadResult, StagedFiles
from relevo.daemon.config.rollback_store import Unconfirmed, source_digests
from relevo.daemon.config.validate_candidate import load_async
from relevo.daemon.reload.planning import (
    busy_removals,
    changed_blocks,
    client_impact,
    list_failures,
    other_procedure,
    read_usable,
    require_passed_trials,
    require_possible_rollback,
)
from relevo.errors import ControlError, RelevoError
from relevo.fsm.reporting import internal_error
from relevo.fsm.tracebacks import describe_exception
from relevo.model import Configuration
from relevo.model.active_problem import Problem
from relevo.model.cluster_commands import NodeProgress, Phase, ReloadAction, ReloadCommand
from relevo.model.readiness import Section
from relevo.model.reason import ReasonKind
from relevo.model.snapshot import Snapshot
from relevo.node.balancer.inputs import RunChangedChecks
from relevo.node.cluster.section_digests import SectionDigests, configuration_digests
from relevo.non_utf8 import escape_line
from relevo.observe.event_history import EventKind, EventState
from relevo.observe.health import first_names, health_of
from relevo.reload.new_problems import NewProblems
from relevo.reload.reload_phases import FINAL, PhaseResult, Symbol, VerifiedReloadMachine
from relevo.reload.verdict import ReloadWatch, is_settling, receives_clients
from relevo.severity import Severity

POLL_S: Final = 0.2
"""The longest time between two snapshots, and between two commands of the coordinator."""
MIN_POLL_S: Final = 0.02
OTHER_RELOAD: Final = "another reload has replaced the configuration"


def now() -> float:
    return asyncio.get_running_loop().time()


def poll_delay_s(since: float) -> float:
    """Poll a step often while it is young, so that a short step ends promptly and a long one causes little load."""
    return min(MIN_POLL_S + (now() - since) / 10, POLL_S)


class Participant:
    """Takes part in one change at a time."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._change: _Change | None = None

    @property
    def plan(self) -> ReloadPlan | None:
        """The plan of the latest change."""
        return None if self._change is None else self._change.plan

    def execute(self, command: ReloadCommand, *, all_nodes: bool = True) -> NodeProgress:
        change = self._change
        if change is not None and change.number == command.change:
            return change.execute(command)
        if change is not None and not change.is_finished:
            return NodeProgress(reason=f"a reload by {change.by} is in progress")
        if self._daemon.starting or self._daemon.stopping:
            return NodeProgress(reason="the daemon is starting or stopping")
        if command.action is not ReloadAction.PLAN:
            return NodeProgress()
        kind = _Rollback if command.rollback else _Change
        self._change = kind(self._daemon, command, all_nodes=all_nodes)
        return self._change.execute(command)


class _Change:
    _ACTION: ClassVar[str] = "reload --all-nodes"

    def __init__(self, daemon: Daemon, command: ReloadCommand, *, all_nodes: bool) -> None:
        self.number, self.by = command.change, escape_line(command.by)
        self.plan: ReloadPlan | None = None
        self._daemon = daemon
        self._command = command
        self._all_nodes = all_nodes
        self._machine = VerifiedReloadMachine(now())
        self._progress = NodeProgress()
        self._plain_reloads = daemon.plain_reloads
        self._candidate = LoadResult()
        self._referenced: dict[str, str] = {}
        self._changes_access = self._is_node_specific = self._is_on_all_nodes = False
        self._applied_at = -math.inf
        self._known_problems: Sequence[Problem] = ()
        self._watch: ReloadWatch | None = None
        self._has_failed_trials = False
        self._caveats_of_plan: list[str] = []
        self._caveat = ""
        self._earlier_record: Unconfirmed | None = None
        self._recorded_texts: dict[str, str] = {}
        self._is_recorded = self._is_applied = self.is_finished = False
        self._has_command = asyncio.Event()
        daemon.start_task(self._run(), "verified reload")

    def execute(self, command: ReloadCommand) -> NodeProgress:
        self._is_node_specific = command.is_node_specific
        machine, before = self._machine, self._machine.phase
        if command.is_on_all_nodes and not self._is_on_all_nodes:
            self._is_on_all_nodes = True
            machine.receive(Symbol.PENDING)  # an earlier verdict has ignored the differences between the nodes
        machine.renew_lease(now())
        self._detect_other_reload()
        match command.action:
            case ReloadAction.APPLY:
                machine.receive(Symbol.APPLY)
            case ReloadAction.CONFIRM:
                machine.receive(Symbol.CONFIRM)
            case ReloadAction.ABORT:
                machine.receive(Symbol.ABORT)
        if machine.phase is not before:
            self._has_command.set()
        if machine.phase in FINAL:
            self._finish()  # the result is stored before it is reported
        has_passed = machine.phase in (Phase.VERIFIED, Phase.CONFIRMED)
        reasons = filter(None, (*self._caveats_of_plan, self._caveat)) if has_passed else machine.reasons
        return replace(self._progress, phase=machine.phase, reason="; ".join(reasons))

    async def _run(self) -> None:
        machine = self._machine
        while machine.phase not in FINAL and not self._daemon.stopping:
            phase = machine.phase
            try:
                verdict = await self._work(phase)
            except RelevoError as error:
                verdict = PhaseResult(Symbol.FAILED, str(error))
            except Exception as error:  # the change must still be rolled back
                self._daemon.report(internal_error("verified reload failed", error))
                verdict = PhaseResult(Symbol.FAILED, f"internal error: {describe_exception(error)}")
            self._detect_other_reload()
            if machine.phase is phase:  # otherwise a command has made the result obsolete
                machine.receive(*verdict)
            machine.expire(now())
        self._candidate, self._watch = LoadResult(), None  # they are large
        if machine.phase in FINAL:
            self._finish()

    async def _work(self, phase: Phase) -> PhaseResult:
        match phase:
            case Phase.PLANNING:
                await self._plan()
            case Phase.APPLYING:
                await self._apply()
            case Phase.ROLLING_BACK:
                await self._roll_back()
            case _:
                return await self._observe()
        return PhaseResult(Symbol.PASSED)

    async def _plan(self) -> None:
        daemon, stage = self._daemon, self._command.stage
        while not self.is_finished and is_settling(await daemon.snapshot(age_s=1.0)):
            await asyncio.sleep(POLL_S)
        async with daemon.reload_lock:
            self._plain_reloads = daemon.plain_reloads
            files = StagedFiles(daemon.options.file, stage)
            candidate = self._candidate = await read_usable(daemon, files, force=self._command.force)
            if self.is_finished:
                return
            self._referenced = content_digests(candidate.configuration)
            self._earlier_record = daemon.rollback_store.unconfirmed
            self._recorded_texts = source_digests(candidate.texts)
            self._is_recorded = True
            daemon.rollback_store.record_unconfirmed(candidate.texts, candidate.configuration, is_staged=bool(stage))
            await daemon.rollback_store.require_saved()
        new = candidate.configuration
        if procedure := await other_procedure(daemon, new, all_nodes=self._all_nodes, absent=self._command.absent):
            raise ControlError(procedure)
        plan = await daemon.plan_candidate(candidate, {}, run_checks=True, run_scripts=True)
        snapshot = await daemon.snapshot(age_s=1.0)
        self._publish(plan, new, {}, snapshot)
        if accepted := await require_passed_trials(daemon, candidate, plan, force=self._command.force):
            self._has_failed_trials = True
            self._caveats_of_plan.append(f"--force has accepted that {accepted}")
        if plan.untried:
            self._caveats_of_plan.append(f"Relevo could not try {first_names(plan.untried)}")
        if receives_clients(snapshot) and any(each.why.kind == ReasonKind.METHOD_BREAKS for each in plan.consequences):
            self._caveats_of_plan.append("the new forwarding method has broken the established connections")
        self._known_problems = health_of(snapshot, every_subject=True).problems  # before any node has changed
        self._changes_access = any(each.why.kind == ReasonKind.CHANGES_ACCESS for each in plan.consequences)

    def _publish(self, plan: ReloadPlan, new: Configuration, lists: Mapping[str, str], snapshot: Snapshot) -> None:
        """Put the plan into the responses to the coordinator. ``lists`` are the copies that would replace the prefix lists."""
        self.plan = plan
        is_active = receives_clients(snapshot)
        removals = ", ".join(busy_removals(snapshot, self._daemon.configuration, new)) if is_active else ""
        summary = changed_blocks(plan)
        self._progress = NodeProgress(changes=len(plan.changes), is_active=is_active, summary=summary, busy_removals=removals)
        if is_active:
            self._progress = replace(self._progress, impact=client_impact(plan))
        if self._all_nodes:
            before = self._section_tags(self._daemon.configuration, self._daemon.find(DigestPublisher).access_digest)
            after = self._section_tags(new, access_digest(new, lists))
            keys = self._daemon.find(ClusterKeys)
            key_tags = self._tags(keys_digest(keys.loaded), keys_digest(keys.planned(new)))
            self._progress = replace(self._progress, sections_before=before, sections_after=after, keys=key_tags)

    def _section_tags(self, configuration: Configuration, access: bytes) -> tuple[int, ...]:
        digests = configuration_digests(configuration, with_secrets=True) | {Section.ACCESS: access}
        return self._tags(*(digests[section] for section in Section))

    def _tags(self, *digests: bytes) -> tuple[int, ...]:
        key = self._daemon.find(ClusterKeys).loaded["directors_key"].key
        return SectionDigests(digests, has_secrets=True).tags(key)

    async def _apply(self) -> None:
        daemon = self._daemon
        async with daemon.reload_lock:
            if self._detect_other_reload():
                return
            before, previous = (await daemon.snapshot()).require("vrrp", "balancer"), daemon.configuration
            for path, digest in content_digests(self._candidate.configuration).items():
                if digest != self._referenced[path]:
                    raise ControlError(f"{path} has changed since the trials")
            self._is_applied = True
            reloaded = await daemon.apply_unconfirmed(self._candidate)
        _require_none(reloaded.problems)
        if balancer := existing_balancer(daemon):
            balancer.send(RunChangedChecks())
        for component in daemon.components.values():
            component.request_results()
        self._applied_at = now()
        problems = NewProblems(self._known_problems, before, force=self._command.force, absent=self._command.absent)
        self._watch = ReloadWatch(before, previous, daemon.configuration, now(), problems, changes_access=self._changes_access)
        if self._has_failed_trials:
            self._watch.accept_failed_trials()

    async def _observe(self) -> PhaseResult:
        """Judge the next snapshot. A command that changes the phase ends the wait."""
        has_command = await is_set_within(self._has_command, poll_delay_s(self._applied_at))
        self._has_command.clear()
        if self._watch is None or (has_command and self._machine.phase not in (Phase.VERIFYING, Phase.VERIFIED)):
            return PhaseResult(Symbol.PENDING)
        has_results = all(component.has_results() for component in self._daemon.components.values())
        if self._caveats_of_plan:  # what could not be tried needs the whole watch
            has_results = False
        snapshot = await self._daemon.snapshot()
        if self._detect_other_reload():  # the snapshot may be of another configuration
            return PhaseResult(Symbol.PENDING)
        result = self._watch.judge(snapshot, now(), is_on_all_nodes=self._is_on_all_nodes, has_results=has_results)
        self._caveat = self._watch.caveat
        return result

    async def _roll_back(self) -> None:
        daemon = self._daemon
        async with daemon.reload_lock:
            if self._detect_other_reload() or not self._is_applied:
                return
            fallback = daemon.rollback_store.fallback()
            reloaded = await daemon.restore_fallback(fallback)
        if balancer := existing_balancer(daemon):
            balancer.send(RunChangedChecks())
        _require_none(reloaded.problems, [f"the rollback cannot restore {path}" for path in fallback.unrestorable])

    def _detect_other_reload(self) -> bool:
        has_happened = self._daemon.plain_reloads != self._plain_reloads
        if has_happened:
            self._machine.receive(Symbol.OTHER_RELOAD, OTHER_RELOAD)
        return has_happened

    def _finish(self) -> None:
        if self.is_finished:
            return
        self.is_finished = True
        daemon, phase = self._daemon, self._machine.phase
        if phase is Phase.CONFIRMED:
            if self._is_recorded:
                daemon.rollback_store.confirm()
                if self._is_node_specific and not self._progress.changes:
                    daemon.rollback_store.mark_as_unaffected()
            state, text = EventState.DONE, self.by
        else:
            reason = "; ".join(self._machine.reasons) or "the change did not succeed on all nodes"
            state = EventState.REFUSED if phase is Phase.NOT_APPLIED else EventState.FAILED
            text = f"{self.by}: {phase}: {reason}"
            if self._is_recorded and not self._detect_other_reload():
                self._reject(reason)
        action = self._ACTION if self._all_nodes else "reload --verify"
        daemon.log(f"request: {action}: {state}, by {text}", Severity.NOTICE)
        daemon.history_store.add(EventKind.REQUEST, action, state, text)

    def _reject(self, reason: str) -> None:
        self._daemon.rollback_store.reject(reason)
        if self._command.stage:
            self._daemon.start_task(self._report_if_installed(), "rejected stage")
        else:
            self._daemon.report_rejected_file()

    async def _report_if_installed(self) -> None:
        """A rejected text is a problem only if it is in this node's files. Usually it has only been staged."""
        daemon, store = self._daemon, self._daemon.rollback_store
        async with daemon.reload_lock:
            if store.unconfirmed is None or store.unconfirmed.texts != self._recorded_texts:  # another reload has followed
                return
            live = await load_async(daemon.options.file, daemon.options, check_host=False)
            if source_digests(live.texts) != self._recorded_texts:
                store.withdraw(self._earlier_record)
            daemon.report_rejected_file()


class _Rollback(_Change):
    """Returns to the previous configuration. Clients may be failing, so it has no trials and no verification."""

    _ACTION = "reload --all-nodes --rollback"

    async def _plan(self) -> None:
        daemon = self._daemon
        async with daemon.reload_lock:
            self._plain_reloads = daemon.plain_reloads
            if daemon.rollback_store.was_unaffected:
                self._publish(ReloadPlan(), daemon.configuration, daemon.restored_lists, await daemon.snapshot(age_s=1.0))
                return
            previous = daemon.rollback_store.previous()
            candidate = await read_usable(daemon, previous.texts)
        if procedure := await other_procedure(daemon, candidate.configuration, all_nodes=True):
            raise ControlError(procedure)
        plan = await daemon.plan_candidate(candidate, previous.lists, run_checks=False)
        self._publish(plan, candidate.configuration, previous.lists, await daemon.snapshot(age_s=1.0))
        require_possible_rollback(plan)

    async def _apply(self) -> None:
        daemon = self._daemon
        if daemon.rollback_store.was_unaffected:
            self._is_applied = True
            return
        if self._detect_other_reload():
            return
        self._is_applied = True
        reloaded = await daemon.reload(previous=True)
        if isinstance(reloaded, str):
            self._is_applied = False
            raise ControlError(reloaded)
        _require_none(reloaded.problems)

    async def _observe(self) -> PhaseResult:
        await super()._observe()  # without a watch, it only waits
        return PhaseResult(Symbol.PASSED if self._is_applied else Symbol.PENDING)

    async def _roll_back(self) -> None:
        if self._is_applied:
            raise ControlError("this node already has the previous configuration")

    def _detect_other_reload(self) -> bool:
        """The rollback itself is a plain reload."""
        return not self._is_applied and super()._detect_other_reload()


def _require_none(*groups: Sequence[str]) -> None:
    if failures := list_failures(*groups):
        raise ControlError(failures)
