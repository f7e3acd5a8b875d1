"""One ``vrrp_script``: when its command or check runs, and when its status changes (keepalived.conf(5), "vrrp_script").

::

    rise 2, fall 3     result    ok  fail  fail  fail  ok    ok
                       status    UP  UP    UP    DOWN  DOWN  UP

The first result applies immediately, but with ``init_fail`` the script is considered failed until it has succeeded ``rise``
times. The command starts every ``interval_s``, unless the previous run is still in progress.

With ``tolerates_suspicion``, timeouts and errors are judged by their duration instead of their number (``fsm.evidence``).
"""

from __future__ import annotations

import enum
import math
from collections.abc import Callable
from typing import ClassVar, Final

from relevo.fsm.base import Rule, Table, find_rule
from relevo.fsm.evidence import SLOW_RESPONSE_S, TOLERATED_S, Evidence
from relevo.model.reason import Reason
from relevo.model.trackers import VrrpScript


class State(enum.StrEnum):
    """The status of the script; UNKNOWN before the first result."""

    UNKNOWN = "unknown"
    UP = "up"
    DOWN = "down"


class Symbol(enum.StrEnum):
    PASSED = "passed"
    FAILED = "failed"


TIMER_SLACK_S: Final = 0.01
"""The timers of two runs may together fire this much early, which must not cost a third run."""

UNKNOWN: Final = State.UNKNOWN
UP: Final = State.UP
DOWN: Final = State.DOWN


class ScriptMachine:
    """Schedules and evaluates the runs of ``script``. ``due`` is when the next run starts; a run in progress delays it."""

    def __init__(self, script: VrrpScript, now: float) -> None:
        self.script = script
        self.state = DOWN if script.init_fail else UNKNOWN
        self.due = now
        self.running = False
        self.reason: Reason | str = ""
        self.last_at: float | None = None
        self.started_at = now  # of the last run
        self.evidence: Evidence | None = None  # of the last result, if that is a failure
        self.failing_since = now  # with ``evidence``: the start of the first of the consecutive failed runs
        self._use_thresholds = script.init_fail  # whether ``rise`` and ``fall`` apply to the next result
        self._result_started_at = -math.inf
        self._streak = 0  # consecutive results that contradict the status

    @property
    def up(self) -> bool | None:
        """The status; ``None`` before the first result."""
        return None if self.state is UNKNOWN else self.state is UP

    @property
    def is_falling(self) -> bool:
        """Whether it is up, but its last run has failed."""
        return self.state is UP and self._streak > 0

    def is_steady_since(self, time: float) -> bool:
        """Whether the last result is of a run that started at or after ``time``, and agrees with the status."""
        return self._result_started_at >= time and not self._streak

    @property
    def limit_s(self) -> float:
        """The time after which a run fails."""
        script = self.script
        return max(script.timeout_s, SLOW_RESPONSE_S) if script.tolerates_suspicion else script.timeout_s

    @property
    def suspicion_s(self) -> float:
        """How long the current failure is tolerated; 0 if there is none, or if it is proven."""
        if self.evidence is None:
            return 0.0
        script, tolerated_s = self.script, TOLERATED_S[self.evidence]
        if script.tolerates_suspicion:
            return tolerated_s
        run_s = script.timeout_s if self.evidence is Evidence.TIMEOUT else script.interval_s
        return min(tolerated_s, script.fall * run_s)

    def reconfigure(self, script: VrrpScript, now: float) -> None:
        """Apply a reload. As in keepalived, the command is due immediately, because what it checks may have changed too.

        The status is kept until the next result. If the command has changed, its first success applies without ``rise``.
        ``fall`` still applies, because a reload often coincides with a restart of the checked service.
        """
        previous, self.script, self.due = self.script, script, now
        if previous.test != script.test:  # the caller terminates the previous command
            self.running, self._use_thresholds, self._streak = False, self.state is UP, 0
            self.last_at = self.evidence = None

    def deadline(self) -> float | None:
        """Return when the next run starts; ``None`` while one is in progress."""
        return None if self.running else self.due

    def start(self, now: float) -> None:
        self.running, self.started_at = True, now
        self.due = now + self.script.interval_s

    def postpone(self, until: float) -> None:
        self.due = max(self.due, until)

    def skip(self) -> None:
        """End a run that has no result."""
        self.running = False

    def receive(self, reason: Reason | str, now: float, evidence: Evidence = Evidence.PROOF) -> bool:
        """Process the result of a run; ``reason`` is the failure, or empty on success. Return whether the status changed."""
        self.running = False
        self.last_at, self._result_started_at = now, self.started_at
        self.reason = reason
        if self.evidence is None:
            self.failing_since = self.started_at
        self.evidence = evidence if reason else None
        symbol = Symbol.FAILED if reason else Symbol.PASSED
        rule = find_rule(self.TRANSITIONS, self.state, symbol, self.script.name)
        previous = self.state
        rule.action(self)
        assert self.state in rule.targets
        self._use_thresholds = True
        return self.state is not previous

    def _stay(self) -> None:
        self._streak = 0

    def _count_failure(self) -> None:
        self._streak += 1
        if not self._use_thresholds or self._has_fallen():
            self._go_down()

    def _count_success(self) -> None:
        self._streak += 1
        if not self._use_thresholds or self._streak >= self.script.rise:
            self._go_up()

    def _has_fallen(self) -> bool:
        if self.evidence is Evidence.PROOF or not self.script.tolerates_suspicion:
            return self._streak >= self.script.fall
        if self._streak == 1:  # a pause of this node can make one run last for any time
            return False
        # A timeout shows a failure until the end of its run, and an error only at some moment of it.
        assert self.last_at is not None
        failed_at = self.last_at + TIMER_SLACK_S if self.evidence is Evidence.TIMEOUT else self.started_at
        return failed_at - self.failing_since >= self.suspicion_s

    def _go_up(self) -> None:
        self.state, self._streak = UP, 0

    def _go_down(self) -> None:
        self.state, self._streak = DOWN, 0

    TRANSITIONS: ClassVar[Table[State, Symbol, Callable[[ScriptMachine], None]]] = {
        (UNKNOWN, Symbol.PASSED): Rule(_go_up, (UP,)),
        (UNKNOWN, Symbol.FAILED): Rule(_go_down, (DOWN,)),
        (UP, Symbol.PASSED): Rule(_stay, (UP,)),
        (UP, Symbol.FAILED): Rule(_count_failure, (UP, DOWN)),
        (DOWN, Symbol.PASSED): Rule(_count_success, (UP, DOWN)),
        (DOWN, Symbol.FAILED): Rule(_stay, (DOWN,)),
    }
