"""The state machine of one health check of one real server: when to probe, and when to mark the server up or down.

::

    retry 1      probes      ok   fail       fail   fail   ok
                 state       UP   RETRYING   DOWN   DOWN   UP
                 then waits  ①    ②          ①      ①      ①        ① delay_loop   ② delay_before_retry

A check starts as up, unless its timing has ``starts_down``. As in keepalived, its first result applies immediately, without
retries or ``rise``, and a probe that this node could not send changes nothing. The probes themselves are in ``probes``.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import ClassVar, Final

import msgspec

from relevo.fsm.base import Rule, Table, find_rule
from relevo.model.checks import CheckTiming
from relevo.model.reason import Reason, ReasonKind
from relevo.model.server_states import Failure
from relevo.model.tls import Certificate

LOCAL_RETRY_S: Final = 1.0
"""Seconds between probes that fail because this node has no address or route. Once its network is back, the node may become
master within seconds, and its servers must be in service by then, regardless of ``delay_loop``.
"""


class State(enum.StrEnum):
    """The state of a check; UNPROVEN before its first result."""

    UNPROVEN_UP = "unproven-up"
    UNPROVEN_DOWN = "unproven-down"
    UP = "up"
    RETRYING = "retrying"
    """Up, but the last probe failed."""
    DOWN = "down"


class Symbol(enum.StrEnum):
    """The results of a probe, and the timer for the next probe."""

    PASSED = "passed"
    FAILED = "failed"
    NOT_RUN = "not_run"
    DUE = "due"


class Cause(enum.Enum):
    """Why a check is down, as far as that matters to the pool."""

    FAILURE = enum.auto()
    OTHER_ROLE = enum.auto()
    """The server works, but has another role than the check requires."""
    DESYNCED = enum.auto()
    """The server is a desynced Galera node, or a replica that does not replicate. It can serve if no other does."""


class Weight(msgspec.Struct, frozen=True):
    """The weight that a check reports: a change to the configured weight, a replacement (``instead``), or a ``percent`` of it."""

    value: int
    instead: bool = False
    percent: bool = False

    def delta(self, declared: int) -> int:
        """Return the difference from the configured weight."""
        if self.percent:
            minimum = 1 if declared and self.value else 0  # rounding must not drain a server
            return max(declared * self.value // 100, minimum) - declared
        return self.value - declared if self.instead else self.value


class Result(msgspec.Struct, frozen=True):
    failure: Failure | None = None
    """``None`` if the probe passed."""
    detail: str | Reason = ""
    local: bool = False
    """Whether the probe could not be sent, because this node has no address or route."""
    weight: Weight | None = None
    certificate: Certificate | None = None
    """The server's TLS certificate; if there are several, the one that expires first."""
    asked: bool = True
    """False if the probe was not run because of a local error, such as no free port. The server's health is unknown then."""
    run_id: str = ""
    """A value that changes when the server restarts, if a restart must fail the check."""
    lacks_role: bool = False
    """With ``Failure.WRONG_ROLE``: whether the server has no role in a working cluster, as a Galera node without quorum."""
    is_desynced: bool = False
    """With ``Failure.UNAVAILABLE``: whether the server would pass, but is behind its cluster (``Cause.DESYNCED``)."""
    may_be_last_node: bool = False
    """With ``is_desynced``: whether the node knows of no other that could serve. A pool has the results of the others instead."""

    @classmethod
    def not_run(cls, reason: str) -> Result:
        """Return the result of a probe that this node could not run."""
        return cls(Failure.LOCAL_ERROR, reason, local=True, asked=False)

    def as_last_node(self) -> Result:
        """Return the result for a server that no other can replace: a desynced Galera node then passes."""
        return Result(detail=self.detail, certificate=self.certificate) if self.is_desynced else self

    @property
    def passed(self) -> bool:
        return self.failure is None

    @property
    def reason(self) -> Reason | None:
        if self.failure is None:
            return None
        failure = Reason(self.failure.value)
        return Reason(ReasonKind.OF, (failure, self.detail)) if self.detail else failure


class Probe(msgspec.Struct, frozen=True):
    """Start a probe; its ``Result`` is the next input."""


class CheckStatus(msgspec.Struct, frozen=True):
    """The check went up or down."""

    up: bool
    reason: Reason | None


class ProbeFailed(msgspec.Struct, frozen=True):
    """A probe failed without changing the check status. ``number`` counts the consecutive failures."""

    number: int
    reason: Reason | None


Effect = Probe | CheckStatus | ProbeFailed
_PROBE: Final = Probe()

UNPROVEN_UP: Final = State.UNPROVEN_UP
UNPROVEN_DOWN: Final = State.UNPROVEN_DOWN
UP: Final = State.UP
RETRYING: Final = State.RETRYING
DOWN: Final = State.DOWN
_IN_SERVICE: Final = (UP, RETRYING, UNPROVEN_UP)
_DEFINITE: Final = (Failure.WRONG_ROLE, Failure.RESTARTED)
"""Failures that are not retried, because they are no transient faults."""


class CheckMachine:
    """Schedules probes by ``timing``. ``first_at`` is the time of the first one; the caller adds the random warm-up.

    ``up`` is a status carried over from before a reload. Without one, the check starts as unproven.
    """

    def __init__(self, timing: CheckTiming, first_at: float, *, up: bool | None = None) -> None:
        self.timing = timing
        self.state = UNPROVEN_DOWN if timing.starts_down else UNPROVEN_UP
        if up is not None:
            self.state = UP if up else DOWN
        self.failures = 0
        self.passes = 0  # consecutive ones while the check is down
        self.last: Result | None = None
        self.last_at: float | None = None
        self.not_run_result: Result | None = None  # set if the latest probe was not run; ``last`` is then an earlier result
        self.since = first_at
        self.repeats_local_failures = True  # whether ``LOCAL_RETRY_S`` applies to a check that is down
        self._due: float | None = first_at

    @property
    def up(self) -> bool:
        return self.state in _IN_SERVICE

    @property
    def is_unproven(self) -> bool:
        return self.state in (UNPROVEN_UP, UNPROVEN_DOWN)

    @property
    def reason(self) -> Reason | None:
        """Why the check is failing or still down; ``None`` if it passes."""
        if self.passes:
            return Reason(ReasonKind.CHECK_RISING, (str(self.passes), str(self.timing.rise)))
        return self.last.reason if self.last else Reason(ReasonKind.NOT_CHECKED)

    def reconfigure(self, timing: CheckTiming, next_at: float) -> None:
        """Apply new settings. The status is kept until the next result; that probe starts no later than ``next_at``."""
        self.timing = timing
        self._due = next_at if self._due is None else min(self._due, next_at)

    def postpone_overdue(self, now: float) -> None:
        """Make a probe that is overdue due ``now``."""
        if self._due is not None:
            self._due = max(self._due, now)

    def restore(self, result: Result, opposite: int, now: float) -> None:
        """Continue from another process's result, and the ``opposite`` results since then. The first probe is not postponed."""
        self.state = DOWN if not result.passed else RETRYING if opposite else UP
        self.failures, self.passes = (opposite, 0) if result.passed else (0 if opposite else 1, opposite)
        self.last, self.last_at, self.since = result, now, now

    def receive(self, result: Result, now: float) -> list[Effect]:
        self.not_run_result = None if result.asked else result
        if not result.asked:
            return self._step(Symbol.NOT_RUN, now)
        self.last, self.last_at = result, now
        return self._step(Symbol.PASSED if result.passed else Symbol.FAILED, now)

    def deadline(self) -> float | None:
        """When the next probe is due; ``None`` while one runs."""
        return self._due

    def expire(self, now: float) -> list[Effect]:
        if self._due is None or self._due > now:
            return []
        self._due = None
        return self._step(Symbol.DUE, now)

    def _step(self, symbol: Symbol, now: float) -> list[Effect]:
        rule = find_rule(self.TRANSITIONS, self.state, symbol, "check")
        was_up = self.up
        effects = rule.action(self, now)
        assert self.state in rule.targets
        if self.up is not was_up:
            self.since = now
        return effects

    def _schedule(self, now: float, delay_s: float, state: State) -> None:
        self.state = state
        self._due = now + delay_s

    def _probe(self, now: float) -> list[Effect]:
        return [_PROBE]

    def _reschedule(self, now: float) -> list[Effect]:
        self._schedule(now, min(self.timing.delay_loop_s, LOCAL_RETRY_S), self.state)
        return []

    def _stay_up(self, now: float) -> list[Effect]:
        self.failures = self.passes = 0
        self._schedule(now, self.timing.delay_loop_s, UP)
        return []

    def _go_up(self, now: float) -> list[Effect]:
        self._stay_up(now)
        return [CheckStatus(up=True, reason=None)]

    def _rise(self, now: float) -> list[Effect]:
        self.failures, self.passes = 0, self.passes + 1
        if self.passes >= self.timing.rise:
            return self._go_up(now)
        self._schedule(now, self.timing.delay_loop_s, DOWN)
        return []

    def _stay_down(self, now: float) -> list[Effect]:
        self.failures, self.passes = self.failures + 1, 0
        self._schedule(now, self._down_delay_s(), DOWN)
        return [ProbeFailed(self.failures, self.reason)]

    def _go_down(self, now: float) -> list[Effect]:
        self.failures += 1
        self._schedule(now, self._down_delay_s(), DOWN)
        return [CheckStatus(up=False, reason=self.reason)]

    def _down_delay_s(self) -> float:
        """Return the delay before a failed server is probed again; shorter while this node itself has no connectivity."""
        local = self.repeats_local_failures and self.last is not None and self.last.local
        return min(self.timing.delay_loop_s, LOCAL_RETRY_S) if local else self.timing.delay_loop_s

    def _retry(self, now: float) -> list[Effect]:
        is_definite = self.last is not None and self.last.failure in _DEFINITE
        if self.failures >= self.timing.retry or is_definite:
            return self._go_down(now)
        self.failures += 1
        self._schedule(now, self.timing.delay_before_retry_s, RETRYING)
        return [ProbeFailed(self.failures, self.reason)]

    TRANSITIONS: ClassVar[Table[State, Symbol, Callable[[CheckMachine, float], list[Effect]]]] = {
        # The first result is not retried.
        (UNPROVEN_UP, Symbol.DUE): Rule(_probe, (UNPROVEN_UP,)),
        (UNPROVEN_UP, Symbol.NOT_RUN): Rule(_reschedule, (UNPROVEN_UP,)),
        (UNPROVEN_UP, Symbol.PASSED): Rule(_stay_up, (UP,)),
        (UNPROVEN_UP, Symbol.FAILED): Rule(_go_down, (DOWN,)),
        (UNPROVEN_DOWN, Symbol.DUE): Rule(_probe, (UNPROVEN_DOWN,)),
        (UNPROVEN_DOWN, Symbol.NOT_RUN): Rule(_reschedule, (UNPROVEN_DOWN,)),
        (UNPROVEN_DOWN, Symbol.PASSED): Rule(_go_up, (UP,)),
        # Reported although the status is unchanged, to trigger the alert.
        (UNPROVEN_DOWN, Symbol.FAILED): Rule(_go_down, (DOWN,)),
        (UP, Symbol.DUE): Rule(_probe, (UP,)),
        (UP, Symbol.NOT_RUN): Rule(_reschedule, (UP,)),
        (UP, Symbol.PASSED): Rule(_stay_up, (UP,)),
        (UP, Symbol.FAILED): Rule(_retry, (RETRYING, DOWN)),
        (RETRYING, Symbol.DUE): Rule(_probe, (RETRYING,)),
        (RETRYING, Symbol.NOT_RUN): Rule(_reschedule, (RETRYING,)),
        (RETRYING, Symbol.PASSED): Rule(_stay_up, (UP,)),
        (RETRYING, Symbol.FAILED): Rule(_retry, (RETRYING, DOWN)),
        (DOWN, Symbol.DUE): Rule(_probe, (DOWN,)),
        (DOWN, Symbol.NOT_RUN): Rule(_reschedule, (DOWN,)),
        (DOWN, Symbol.PASSED): Rule(_rise, (DOWN, UP)),
        (DOWN, Symbol.FAILED): Rule(_stay_down, (DOWN,)),
    }
