"""Interprets the check results of a ``single_writer`` service.

Each check has its own schedule, so the results of two servers describe different moments. After a change, the results that may be
outdated are therefore *unconfirmed* until their checks have run again, which they do at once.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

import msgspec

from relevo.fsm.pool import PoolMachine
from relevo.model import Endpoint
from relevo.model.checks import PRIMARY, Check, DatabaseCheck, TrackerCheck
from relevo.model.reason import Reason, ReasonKind
from relevo.model.reload import check_names
from relevo.model.server_states import Failure
from relevo.model.services import UNLISTED_SOURCE
from relevo.node.balancer.checks.schedule_checks import CheckRunner, Checks
from relevo.node.balancer.connections.reset_policy import LINK_FAILURES
from relevo.node.balancer.effects import CancelProbe, Effect
from relevo.node.balancer.inputs import CheckKey

_WRONG_REPLIES: Final = (Failure.QUERY_FAILED, Failure.STATUS, Failure.REGEX, Failure.DIGEST, Failure.WRONG_REPLY)
_ROLE_FAILURES: Final = (Failure.WRONG_ROLE, Failure.SCRIPT_FAILED, Failure.NUMBER_IN_A_FILE, Failure.AGENT_SAYS, *_WRONG_REPLIES)
_REJECTIONS: Final = (Failure.UNAVAILABLE, Failure.LOGIN_FAILED, Failure.TLS)


class Condition(enum.IntEnum):
    """The result of a check. A server has the highest value of its checks."""

    PASSES = enum.auto()
    PENDING = enum.auto()
    """There is no result yet, or ``rise`` is counting."""
    NOT_CHECKABLE = enum.auto()
    """The server is full, paused or rejects the login, or this node cannot run the check."""
    UNREACHABLE = enum.auto()
    """There is no response, possibly because of this node's link."""
    FAILED = enum.auto()
    OTHER_ROLE = enum.auto()


class _Series(NamedTuple):
    """The latest consecutive probes of a check that have had the same result."""

    condition: Condition
    first_ended_at: float
    last_started_at: float


def classify(check: Check, failure: Failure | None) -> Condition:
    """Return the meaning of one probe's result."""
    if failure is None:
        return Condition.PASSES
    if failure in _REJECTIONS:
        return Condition.NOT_CHECKABLE
    if failure in LINK_FAILURES:
        return Condition.UNREACHABLE
    reads_role = isinstance(check, DatabaseCheck) and check.role == PRIMARY
    if reads_role and failure is not Failure.WRONG_ROLE:
        return Condition.FAILED
    return Condition.OTHER_ROLE if failure in _ROLE_FAILURES else Condition.FAILED


def _condition_of(runner: CheckRunner) -> Condition:
    """Return the condition of a check, after ``retry`` and ``rise``."""
    machine = runner.machine
    if machine.not_run_result is not None:
        return Condition.NOT_CHECKABLE
    if machine.up:
        return Condition.PASSES
    if machine.last is None or machine.last.failure in (None, Failure.RECOVERING):
        return Condition.PENDING
    return classify(runner.check, machine.last.failure)


class WriterChecks(msgspec.Struct):
    """The checks of one ``pool``. Its collections are never mutated, so a shallow copy is safe."""

    pool: PoolMachine
    checks: Checks
    runners: Mapping[Endpoint, list[CheckRunner]] = {}
    """Servers without a check are omitted: they never become the writer."""
    unconfirmed: frozenset[CheckKey] = frozenset()
    unreachable: frozenset[CheckKey] = frozenset()
    """The checks whose last failure may be due to this node's link."""
    series: Mapping[CheckKey, _Series] = {}

    def configure(self, now: float) -> None:
        """Run the checks that are new or edited."""
        service, known = self.pool.service, self.checks.runners
        self.runners = {
            server.endpoint: [known[CheckKey(service.name, server.endpoint, name)] for name, _ in check_names(server)]
            for server in service.real_servers
            if server.checks
        }
        self.unconfirmed = frozenset(key for key in self.unconfirmed if key in known)
        self.series = {key: series for key, series in self.series.items() if key in known}
        unchecked = [runner for runner in self._runners(self.runners) if not runner.has_result]
        self.unconfirmed |= {runner.key for runner in unchecked if runner.machine.last is None}  # includes the tracker checks
        self._recheck(unchecked, now)

    # -- results -----------------------------------------------------------------------------------------------

    def record_result(self, runner: CheckRunner, now: float, *, was_up: bool) -> list[Effect]:
        """Process a result after the pool has. ``was_up`` is the check's previous state."""
        result, key = runner.machine.last, runner.key
        if result is None or runner.machine.not_run_result is not None:
            self._extend_series(runner, Condition.NOT_CHECKABLE, now)
            return []
        self._extend_series(runner, classify(runner.check, result.failure), now)
        effects: list[Effect] = []
        if result.failure in LINK_FAILURES:
            self.unreachable |= {key}
        elif key in self.unreachable:
            self.unreachable -= {key}
            if self.pool.choice.writer is None:
                self.unconfirmed |= {key}
                effects = self._recheck_unreachable(now)
        if result.passed is runner.machine.up:  # otherwise ``retry`` or ``rise`` is still counting
            self.unconfirmed -= {key}
        if not was_up and self.pool.servers[key.server].up:  # after a switchover, the former primary still appears to pass
            others = [server for server in self.runners if server != key.server]
            primaries = [server for server in others if self.pool.servers[server].up or server == self.pool.choice.writer]
            self._recheck(self._runners(primaries), now)
        return effects

    def _extend_series(self, runner: CheckRunner, condition: Condition, now: float) -> None:
        before = self.series.get(runner.key)
        first_ended_at = before.first_ended_at if before and before.condition is condition else now
        self.series = {**self.series, runner.key: _Series(condition, first_ended_at, (runner.leader or runner).started_at)}

    # -- repeating checks --------------------------------------------------------------------------------------

    def recheck_others(self, writer: Endpoint | None, now: float) -> None:
        """Require new results of the possible successors of a writer. Unreachable servers would only delay the selection."""
        others = self._runners(server for server in self.runners if server != writer)
        self._recheck((runner for runner in others if runner.machine.up or runner.key not in self.unreachable), now)

    def probe_all(self, now: float) -> None:
        """Run all checks now. Their last results stay valid meanwhile."""
        for runner in self._runners(self.runners):
            if runner.machine.passes:  # an early probe would shorten ``rise``
                continue
            if not isinstance(runner.check, TrackerCheck):
                self.checks.probe_early(runner.leader or runner, now)

    def _recheck_unreachable(self, now: float) -> list[Effect]:
        """The link may have returned, and the first server to respond must not win. Probes from before then are restarted."""
        runners = [runner for runner in self._runners(self.runners) if runner.key in self.unreachable]
        running = [leader for runner in runners if (leader := runner.leader or runner).running]
        for leader in running:
            leader.running = False
        self.unreachable = frozenset()
        self._recheck(runners, now)
        return [CancelProbe(leader.key) for leader in running]

    def _recheck(self, runners: Iterable[CheckRunner], now: float) -> None:
        for runner in runners:
            if not isinstance(runner.check, TrackerCheck):  # the value of a tracker is always current
                self.unconfirmed |= {runner.key}
                self.checks.probe_early(runner.leader or runner, now)

    def _runners(self, servers: Iterable[Endpoint]) -> list[CheckRunner]:
        return [runner for server in servers for runner in self.runners[server]]

    # -- queries -----------------------------------------------------------------------------------------------

    def condition(self, server: Endpoint) -> Condition:
        return max(map(_condition_of, self.runners[server]))

    def is_enabled(self, server: Endpoint) -> bool:
        """Whether a server is neither in maintenance nor missing from the list of its discovery source."""
        health = self.pool.servers[server]
        return not health.in_maintenance and health.server.source != UNLISTED_SOURCE

    def passes(self, server: Endpoint) -> bool:
        """Whether a server passes, and these results are confirmed."""
        if any(runner.key in self.unconfirmed for runner in self.runners[server]):
            return False
        return self.condition(server) is Condition.PASSES

    def may_pass(self, server: Endpoint) -> bool:
        """Whether a server passes, or all its failures are unconfirmed."""
        return all(runner.machine.up or runner.key in self.unconfirmed for runner in self.runners[server])

    def awaits_result(self, server: Endpoint) -> bool:
        """Whether a probe is about to confirm a result of the server."""
        unconfirmed = (runner for runner in self.runners[server] if runner.key in self.unconfirmed)
        return any(runner.machine.not_run_result is None and not isinstance(runner.check, TrackerCheck) for runner in unconfirmed)

    def condition_beside(self, server: Endpoint, writer: Endpoint) -> Condition | None:
        """Return the condition that the writer had both before and after ``server`` has passed; ``None`` if there is none.

        The last results alone would not prove that: one of them may be from before a switchover.
        """
        own, of_writer = self._series_of(server), self._series_of(writer)
        if own is None or of_writer is None or own.condition is not Condition.PASSES:
            return None
        if of_writer.first_ended_at > own.last_started_at:
            return None
        if own.first_ended_at > of_writer.last_started_at:
            return None
        return of_writer.condition

    def _series_of(self, server: Endpoint) -> _Series | None:
        """Combine the series of a server's probes; ``None`` if one has no result, or if only trackers decide."""
        probed = []
        for runner in self.runners[server]:
            if isinstance(runner.check, TrackerCheck):
                if not runner.machine.up:
                    return None
            elif runner.key in self.series:
                probed.append(self.series[runner.key])
            else:
                return None
        if not probed:
            return None
        conditions, first_ends, last_starts = zip(*probed, strict=True)
        return _Series(max(conditions), max(first_ends), min(last_starts))

    def check_error(self, server: Endpoint) -> Reason | None:
        """Return why a server cannot be checked, if that is its condition."""
        runner = max(self.runners[server], key=_condition_of)
        if _condition_of(runner) is not Condition.NOT_CHECKABLE:
            return None
        if runner.machine.not_run_result is not None:
            return Reason(ReasonKind.NOT_RUN, (runner.machine.not_run_result.detail,))
        return runner.down_reason
