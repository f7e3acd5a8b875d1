"""One ``vrrp_script``: when its command runs, and when its verdict changes (keepalived.conf(5), "vrrp_script").

::

    rise 2, fall 3     result    ok  fail  fail  fail  ok    ok
                       verdict   UP  UP    UP    DOWN  DOWN  UP

The first result decides alone, but with ``init_fail`` the script counts as failed until it has succeeded ``rise`` times. The
command starts every ``interval_s``; one that is still running then is not started a second time.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import ClassVar

import msgspec

from relevo.fsm.base import Rule, Table, find_rule
from relevo.model.trackers import VrrpScript


class State(enum.StrEnum):
    """Verdict on the script; UNKNOWN before the first result."""

    UNKNOWN = "unknown"
    UP = "up"
    DOWN = "down"


class Symbol(enum.StrEnum):
    """Results of a run."""

    PASSED = "passed"
    FAILED = "failed"


class Verdict(msgspec.Struct, frozen=True):
    """The script went up or down; ``reason`` is empty after a success."""

    up: bool
    reason: str


UNKNOWN, UP, DOWN = State


class ScriptMachine:
    """Schedules and judges the runs of ``script``. ``due`` is when the next run starts; a run in progress delays it."""

    def __init__(self, script: VrrpScript, now: float) -> None:
        self.script = script
        self.state = DOWN if script.init_fail else UNKNOWN
        self.due = now
        self.running = False
        self.reason = ""
        self.last_at: float | None = None
        self._proven = script.init_fail  # whether one result is not enough to change the verdict
        self._streak = 0  # results in a row against the verdict

    @property
    def up(self) -> bool | None:
        """The verdict, ``None`` before there is one."""
        return None if self.state is UNKNOWN else self.state is UP

    def reconfigure(self, script: VrrpScript, now: float) -> None:
        """Take a reload: the command is due at once, as in keepalived, since whoever reloads may have changed what it looks at.

        The verdict stays until the next result, which decides alone if it is that of another command.
        """
        former, self.script, self.due = self.script, script, now
        if former.script != script.script:  # the caller ends the run of the former command
            self.running, self._proven = False, False

    def deadline(self) -> float | None:
        """Return when the next run starts; ``None`` while one is in progress."""
        return None if self.running else self.due

    def start(self, now: float) -> None:
        """Record that a run starts."""
        self.running = True
        self.due = now + self.script.interval_s

    def receive(self, reason: str, now: float) -> Verdict | None:
        """Process the result of the run; ``reason`` says why it failed, empty after a success. Return a change."""
        self.running = False
        self.last_at = now
        self.reason = reason
        symbol = Symbol.FAILED if reason else Symbol.PASSED
        rule = find_rule(self.TRANSITIONS, self.state, symbol, self.script.name)
        verdict = rule.action(self, symbol)
        assert self.state in rule.targets
        self._proven = True
        return verdict

    def _stay(self, symbol: Symbol) -> None:
        self._streak = 0

    def _count(self, symbol: Symbol) -> Verdict | None:
        self._streak += 1
        needed = self.script.fall if symbol is Symbol.FAILED else self.script.rise
        if self._proven and self._streak < needed:
            return None
        return self._go_down(symbol) if symbol is Symbol.FAILED else self._go_up(symbol)

    def _go_up(self, symbol: Symbol) -> Verdict:
        self.state, self._streak = UP, 0
        return Verdict(up=True, reason="")

    def _go_down(self, symbol: Symbol) -> Verdict:
        self.state, self._streak = DOWN, 0
        return Verdict(up=False, reason=self.reason)

    TRANSITIONS: ClassVar[Table[State, Symbol, Callable[[ScriptMachine, Symbol], Verdict | None]]] = {
        (UNKNOWN, Symbol.PASSED): Rule(_go_up, (UP,)),
        (UNKNOWN, Symbol.FAILED): Rule(_go_down, (DOWN,)),
        (UP, Symbol.PASSED): Rule(_stay, (UP,)),
        (UP, Symbol.FAILED): Rule(_count, (UP, DOWN)),
        (DOWN, Symbol.PASSED): Rule(_count, (UP, DOWN)),
        (DOWN, Symbol.FAILED): Rule(_stay, (DOWN,)),
    }
