"""Schedules the health checks of all real servers, and preserves their state across reloads.

    for runner in checks.due(now):   # at checks.deadline()
        ...                          # the worker starts a probe
    checks.finish(key, result, now)  # when the probe ends; returns the status changes

Two things keep ten thousand checks cheap. Time is divided into slots, and all checks of a slot start with one wake-up. And if
several services have an equal check of the same server, only one of these checks, the leader, sends probes::

    service A   10.0.0.1 TCP_CHECK ──────▶ probe ──┐    leader
    service B   10.0.0.1 TCP_CHECK ◀── result ─────┤    follower
    service C   10.0.0.1 TCP_CHECK ◀── result ─────┘    follower

FILE_CHECK and BFD_CHECK (``TrackerCheck``) have no probes: ``observe`` gives them the value of their tracker.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from copy import copy
from heapq import heappop, heappush
from itertools import count
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.fsm import check as checking
from relevo.fsm.check import Cause, CheckMachine, Result, Weight
from relevo.model import Check, Endpoint, Forwarding, RealServer, TrackerKind, VirtualServer
from relevo.model.checks import FAULT_WEIGHT, AgentCheck, BfdCheck, TrackerCheck
from relevo.model.reason import Reason, ReasonKind
from relevo.model.reload import check_names
from relevo.model.server_states import Failure
from relevo.node.balancer.inputs import CheckKey

FIRST_CHECK_S: Final = 1.0
"""Delay of the first check after startup. A random part of the warm-up is added, as in keepalived."""

EDITED_PER_S: Final = 1000
"""Edited checks, and new ones with ``needs_result``, that start per second. One line may concern ten thousand checks."""

SLOTS_PER_S: Final = 200
"""The resolution of the schedule. Without slots, each of ten thousand checks would wake the process."""
LONG_SLOT, LONG_DELAY_S = 4, 1.0
"""A check with a ``delay_loop`` of at least ``LONG_DELAY_S`` needs less precision, and uses only every fourth slot."""

LATE_SAMPLES: Final = 2000
"""How many recent probes ``lateness_s`` covers."""


class Trigger(msgspec.Struct):
    """The latest early probe of a check that failed handshakes have caused (``passive_checks``)."""

    reported_at: float
    """When failed handshakes were last reported, with or without an early probe."""
    next_at: float
    """The earliest time for another one."""
    hold_off_s: float
    """The time between this probe and ``next_at``; 0 once the check has gone down."""
    scheduled_at: float
    """When the probe would have been due."""
    recheck_s: float
    """The delay before the next probe if the check goes down."""
    is_suspect: bool = True
    """Whether no probe has passed since."""


class CheckRunner(msgspec.Struct, eq=False):
    """One check of one real server in one service, with its state machine."""

    key: CheckKey
    server: RealServer
    check: Check
    machine: CheckMachine
    running: bool = False
    """Whether its probe is running."""
    started_at: float = 0.0
    """When its latest probe started."""
    duration_s: float | None = None
    """How long the probe of its last result took."""
    has_result: bool = False
    """Whether it has a result with its current settings, which an identical check may therefore copy."""
    weight: Weight | None = None
    """The weight that it has reported for the server."""
    run_id: str = ""
    """The latest ``Result.run_id`` that was not empty."""
    single_writer: bool = False
    """Whether its service has that setting."""
    cause: Cause = Cause.FAILURE
    """Why it is down (``down_causes``)."""
    cause_retries: int = 0
    """The consecutive failures that have not changed ``cause`` yet."""
    trigger: Trigger | None = None
    suspended: bool = False
    leader: CheckRunner | None = None
    """The identical check whose probe results apply to this one."""
    followers: list[CheckRunner] | None = None

    @property
    def is_pending(self) -> bool:
        """Whether its first result is pending and its probe is able to run."""
        blocked = self.suspended or self.machine.not_run_result is not None
        return self.machine.is_unproven and not blocked and not isinstance(self.check, TrackerCheck)

    @property
    def lacks_result(self) -> bool:
        """Whether no probe has finished with its current settings. The status from before the reload applies meanwhile."""
        return not self.has_result and not isinstance(self.check, TrackerCheck)

    def receive(self, result: Result, now: float) -> list[checking.Effect]:
        """Process the result of its own probe, or that of its leader."""
        self.has_result = True
        # No server can replace a writer only because that is desynced.
        return self.machine.receive(result.as_last_node() if self.single_writer else result, now)

    @property
    def down_reason(self) -> Reason:
        return self.machine.reason or Reason(ReasonKind.NOT_CHECKED)


class Checks:
    """All checks of a configuration. ``draw`` returns a random number in [0, 1) to spread the first checks in time."""

    def __init__(self, draw: Callable[[], float]) -> None:
        self.runners: dict[CheckKey, CheckRunner] = {}
        self.fullnat_addresses: set[str] = set()  # of the real servers that any service reaches with FULLNAT
        self._draw = draw
        self._repeats_early = True
        self._slots: dict[int, list[tuple[float, CheckRunner]]] = {}  # slot number → checks, with their exact times
        self._next: list[int] = []  # the keys of ``_slots``, as a heap
        self.tracker_values: dict[tuple[TrackerKind, str], int] = {}  # the last value of each tracker
        self._by_source: dict[tuple[TrackerKind, str], list[CheckRunner]] = {}
        self._late: deque[float] = deque(maxlen=LATE_SAMPLES)

    @property
    def lateness_s(self) -> float:
        """The 99th percentile of the delay with which recent probes have started."""
        late = sorted(self._late)
        return late[len(late) * 99 // 100] if late else 0.0

    def copy(self) -> Checks:
        """Return a copy for ``relevo plan``: it can be reconfigured without affecting this one, and has nothing scheduled."""
        clone = copy(self)
        clone.runners = {key: replace(runner, machine=copy(runner.machine)) for key, runner in self.runners.items()}
        clone._slots, clone._next = {}, []
        clone.tracker_values = dict(self.tracker_values)
        return clone

    # -- probes and their results ------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        """Return the time of the first slot that has a valid entry."""
        while self._next:
            slot = self._next[0]
            if any(self._is_scheduled(at, runner) for at, runner in self._slots[slot]):
                return slot / SLOTS_PER_S
            self._drop_slot()
        return None

    def due(self, now: float) -> Iterator[CheckRunner]:
        """Yield the checks whose probes must start now."""
        while self._next and self._next[0] / SLOTS_PER_S <= now:
            for at, runner in self._drop_slot():
                if self._is_scheduled(at, runner):
                    runner.machine.expire(max(at, now))  # ``at`` may exceed ``now`` by a rounding error
                    self._late.append(max(0.0, now - at))
                    runner.running, runner.started_at = True, now
                    yield runner

    def is_triggered(self, key: CheckKey) -> bool:
        """Whether a probe is running for a check whose server has had failing handshakes (``passive_checks``)."""
        runner = self.runners.get(key)
        return runner is not None and runner.running and runner.trigger is not None

    def finish(self, key: CheckKey, result: Result, now: float) -> list[tuple[CheckRunner, list[checking.Effect]]]:
        """Pass a probe's result to its check and all followers; return their effects. A cancelled probe has no effects."""
        runner = self.runners.get(key)
        if runner is None or not runner.running:
            return []
        runner.running = False
        if isinstance(runner.check, AgentCheck) and result.asked:
            result = _agent_result(runner.machine, result)
        if result.passed and result.run_id and runner.run_id not in ("", result.run_id):
            result = replace(result, failure=Failure.RESTARTED, detail="the server has a new run_id")
        changes = [(runner, runner.receive(result, now))]
        for follower in runner.followers or ():
            if not follower.running:  # otherwise its own probe, started before it had a leader, is still running
                changes.append((follower, follower.receive(result, now)))
        self._schedule(runner)
        for affected, effects in changes:
            affected.run_id = result.run_id or affected.run_id
            if result.asked:
                affected.duration_s = now - runner.started_at
            has_recovered = bool(effects) and affected.machine.state is checking.UP
            if has_recovered and affected.check.may_select_primary and self._repeats_early:
                self._recheck_previous_primary(affected, now)
        return changes

    def _recheck_previous_primary(self, recovered: CheckRunner, now: float) -> None:
        """After a script or role check has brought its server up, rerun those of the other passing server, if there is just one.

        Such checks often pass only for the primary of a database. Until the previous primary is checked again, both would
        receive writes.
        """
        passing = [
            runner
            for key, runner in self.runners.items()
            if key.service == recovered.key.service and key.server != recovered.key.server
            if runner.check.may_select_primary and runner.machine.up
        ]
        if len({runner.key.server for runner in passing}) == 1:
            for runner in passing:
                self.probe_early(runner.leader or runner, now)

    def recheck_other_block(self, changed: CheckRunner, now: float) -> None:
        """After a check has gone up or down, run those of the server's other block: the server may have changed its role."""
        service, endpoint, name = changed.key
        for other, check in check_names(changed.server):
            runner = self.runners[CheckKey(service, endpoint, other)]
            is_rising = runner.machine.passes > 0  # an early probe would shorten ``rise``
            if other.is_of_backup_block is not name.is_of_backup_block and not is_rising and not isinstance(check, TrackerCheck):
                self.probe_early(runner.leader or runner, now)

    def observe(self, source: tuple[TrackerKind, str], number: int | None) -> list[tuple[CheckRunner, Result]]:
        """Process the value of a tracker; return the checks that use it, with their results. An unreadable file counts as 0."""
        self.tracker_values[source] = number or 0
        runners = self._by_source.get(source, ())
        return [
            (runner, tracker_result(runner.check, number or 0)) for runner in runners if isinstance(runner.check, TrackerCheck)
        ]

    def probe_early(self, runner: CheckRunner, at: float) -> None:
        """Schedule the next probe of a check no later than ``at``, unless one is running."""
        if not runner.running:
            runner.machine.reconfigure(runner.check.timing, at)
            self._schedule(runner)

    def probe_changed(self, now: float) -> None:
        """Probe the checks that have no result with their current settings as soon as the rate limit allows."""
        start_times = count(now, 1 / EDITED_PER_S)
        for runner in self.runners.values():
            if runner.lacks_result:
                self.probe_early(runner.leader or runner, next(start_times))

    def _schedule(self, runner: CheckRunner) -> None:
        due = runner.machine.deadline()
        if due is not None:
            slot = math.ceil(due * SLOTS_PER_S - 1e-6)  # the margin keeps a rounding error from choosing the next slot
            if runner.check.timing.delay_loop_s >= LONG_DELAY_S:
                slot += -slot % LONG_SLOT  # round up to a multiple
            if slot not in self._slots:
                self._slots[slot] = []
                heappush(self._next, slot)
            self._slots[slot].append((due, runner))

    def _drop_slot(self) -> list[tuple[float, CheckRunner]]:
        return self._slots.pop(heappop(self._next))

    def _is_scheduled(self, at: float, runner: CheckRunner) -> bool:
        """Whether an entry in a slot is still valid. Entries are never removed: they are skipped when their time comes."""
        is_ready = not runner.running and not runner.suspended and runner.leader is None
        return is_ready and runner.machine.deadline() == at and self.runners.get(runner.key) is runner

    # -- reloads -----------------------------------------------------------------------------------------------

    def configure(
        self,
        services: Iterable[VirtualServer],
        passing: dict[tuple[str, Endpoint], bool],
        now: float,
        *,
        passing_backup_block: Mapping[tuple[str, Endpoint], bool] | None = None,
        repeats_early: bool = True,
    ) -> list[CheckKey]:
        """Apply the checks of these services; return the checks whose running probes must be cancelled.

        An existing check keeps its state; if its settings have changed, it is probed again soon. A new check starts with its
        server's status in ``passing``, so that editing the configuration does not move a server in or out of service. A new
        check of an existing backup block has that in ``passing_backup_block``.
        ``repeats_early`` is the switch of ``Extension.REPEATED_CHECKS``.
        """
        self._repeats_early = repeats_early
        previous, self.runners = self.runners, {}
        self._by_source = {}
        self.fullnat_addresses = set()
        cancelled: list[CheckKey] = []
        start_times = count(now, 1 / EDITED_PER_S)
        for service in services:
            for server in service.real_servers:
                if server.forwarding is Forwarding.FULLNAT:
                    self.fullnat_addresses.add(server.endpoint.address)
                initial_up = passing.get((service.name, server.endpoint))
                backup_block_up = (passing_backup_block or {}).get((service.name, server.endpoint), initial_up)
                for name, check in check_names(server):
                    key = CheckKey(service.name, server.endpoint, name)
                    existing = previous.get(key)
                    if existing is None:
                        up = backup_block_up if name.is_of_backup_block else initial_up
                        machine = CheckMachine(check.timing, self._first_at(check, now, start_times), up=up)
                        self.runners[key] = CheckRunner(key, server, check, machine)
                        self._start(self.runners[key], now)
                    elif self._keep(existing, server, check, now, start_times):
                        cancelled.append(key)
                    self.runners[key].machine.repeats_local_failures = repeats_early
                    self.runners[key].single_writer = service.single_writer
                    if isinstance(check, TrackerCheck):
                        self._by_source.setdefault(check.source, []).append(self.runners[key])
        removed = [key for key, runner in previous.items() if key not in self.runners and runner.running]
        self._assign_leaders(now, added=self.runners.keys() - previous.keys())
        return [*removed, *cancelled]

    def _keep(self, runner: CheckRunner, server: RealServer, check: Check, now: float, start_times: Iterator[float]) -> bool:
        """Preserve a check across a reload; return whether a probe with its old settings is running and must be cancelled."""
        self.runners[runner.key] = runner
        runner.server = server
        if runner.check == check:
            return False
        if runner.check.target != check.target:
            runner.run_id = ""
        runner.check, runner.has_result = check, False
        runner.machine.reconfigure(check.timing, next(start_times) + min(FIRST_CHECK_S, check.timing.delay_loop_s))
        cancelled, runner.running = runner.running, False
        self._start(runner, now)
        return cancelled

    def _start(self, runner: CheckRunner, now: float) -> None:
        """Schedule the first probe of a check. A ``TrackerCheck`` takes the current value of its tracker instead."""
        if not isinstance(runner.check, TrackerCheck):
            self._schedule(runner)
            return
        number = self.tracker_values.get(runner.check.source)
        if number is not None:
            result = tracker_result(runner.check, number)
            runner.machine.receive(result, now)
            runner.weight = result.weight

    def restore(self, key: CheckKey, result: Result, opposite: int, now: float) -> None:
        """Initialise a check with its state in a previous balancer."""
        if (runner := self.runners.get(key)) is not None:
            runner.machine.restore(result, opposite, now)
            runner.weight, runner.has_result = result.weight, True
            runner.run_id = result.run_id

    def _first_at(self, check: Check, now: float, start_times: Iterator[float]) -> float:
        if check.timing.needs_result:  # clients wait for it
            return next(start_times)
        return now + min(FIRST_CHECK_S, check.timing.delay_loop_s) + self._draw() * check.timing.warmup_s

    def suspend(self, services: Collection[str], now: float) -> tuple[list[str], list[str]]:
        """Suspend the probes of exactly these services; return the newly suspended services, and the resumed ones.

        A resumed check is probed soon, because its last result may be old.
        """
        newly_suspended: dict[str, None] = {}
        resumed: dict[str, None] = {}
        start_times = count(now, 1 / EDITED_PER_S)
        for (service, *_), runner in self.runners.items():
            suspended = service in services
            if suspended is runner.suspended or isinstance(runner.check, TrackerCheck):
                continue
            runner.suspended = suspended
            (newly_suspended if suspended else resumed)[service] = None
            if not suspended:
                runner.machine.postpone_overdue(now)  # the time of the suspension is no lateness
                self.probe_early(runner, self._first_at(runner.check, now, start_times))
        if newly_suspended or resumed:
            self._assign_leaders(now)
        return list(newly_suspended), list(resumed)

    # -- leaders and followers ---------------------------------------------------------------------------------

    def _assign_leaders(self, now: float, added: Collection[CheckKey] = ()) -> None:
        """Choose a leader for each group of equal checks, and make the others follow it."""
        leaders = self._choose_leaders()
        for runner in self.runners.values():
            leader = None if runner.suspended else leaders.get(runner.check)
            if leader is None or leader is runner:
                self._stop_following(runner, now)
            else:
                self._follow(runner, leader)
                if runner.machine.last is None and leader.has_result:
                    self._catch_up(runner, leader, now, is_new=runner.key in added)

    def promote(self, follower: CheckRunner) -> None:
        """Make a follower the leader of its equal checks, and cancel the probe of the former leader."""
        former = follower.leader
        assert former is not None
        follower.leader, former.followers, former.running = None, None, False
        for runner in self.runners.values():
            if former in (runner, runner.leader):
                self._follow(runner, follower)

    def _choose_leaders(self) -> dict[Check, CheckRunner]:
        """Return the leader for each distinct check. All lists of followers are cleared."""
        leaders: dict[Check, CheckRunner] = {}
        for runner in self.runners.values():
            runner.followers = None
            if not isinstance(runner.check, TrackerCheck) and not runner.suspended:
                leader = leaders.setdefault(runner.check, runner)
                if leader is not runner and _is_better_leader(runner, leader):
                    leaders[runner.check] = runner
        return leaders

    def _stop_following(self, runner: CheckRunner, now: float) -> None:
        if runner.leader is None:
            return
        runner.leader = None
        # A state machine that was copied from a leader during a probe has no deadline.
        if runner.machine.deadline() is None and not runner.running:
            runner.machine.reconfigure(runner.check.timing, now)
        self._schedule(runner)

    def _follow(self, runner: CheckRunner, leader: CheckRunner) -> None:
        runner.leader = leader
        if leader.followers is None:
            leader.followers = []
        leader.followers.append(runner)

    def _catch_up(self, runner: CheckRunner, leader: CheckRunner, now: float, *, is_new: bool) -> None:
        """Copy the leader's state to a follower that has no result, or else run the leader's next probe early.

        The pool reads the state only of a new check; for an existing one it needs the status change that a result causes.
        """
        if is_new and runner.machine.is_unproven:
            runner.machine, runner.weight, runner.has_result = copy(leader.machine), leader.weight, True
            runner.duration_s = leader.duration_s
            return
        due = runner.machine.deadline()
        if due is not None:
            self.probe_early(leader, max(due, now))


def _is_better_leader(candidate: CheckRunner, leader: CheckRunner) -> bool:
    """Prefer a check whose probe is running, then one that has a result."""
    return (candidate.running, candidate.has_result) > (leader.running, leader.has_result)


def tracker_result(check: TrackerCheck, number: int) -> Result:
    """Turn the value of a tracker into the result of a check (keepalived.conf(5), "FILE_CHECK", "BFD_CHECK")."""
    if isinstance(check, BfdCheck):
        return Result() if number else Result(Failure.BFD_SESSION, f"BFD session {check.session} is down")
    failed = Result(Failure.NUMBER_IN_A_FILE, f"track_file {check.track_file} has the value {number}")
    if check.weight == 0:
        fails = (number != 0) is not check.reverse
        return failed if fails else Result(detail=str(number))
    change = number * check.weight * (-1 if check.reverse else 1)
    return failed if change <= FAULT_WEIGHT else Result(detail=str(number), weight=Weight(change))


def _agent_result(machine: CheckMachine, result: Result) -> Result:
    """Return the result of an agent check. If the agent is unreachable or its reply is invalid, its last result still applies.

    The exception is a server that started as down (``alpha``): it stays down until its agent first responds.
    """
    last = machine.last
    needs_reply = machine.timing.alpha if machine.is_unproven else not (last or machine.up)
    if result.failure in (None, Failure.AGENT_SAYS) or needs_reply:
        return result
    before = "" if last is None else last.detail
    if isinstance(before, Reason) and before.kind == ReasonKind.AGENT_STALE:  # do not nest the reason deeper at every failure
        before = before.values[0]
    return replace(last or Result(), detail=Reason(ReasonKind.AGENT_STALE, (before, result.reason or "")))
