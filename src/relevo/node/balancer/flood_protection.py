"""Reports what the *shields* of virtual servers do: the data plane's defences against SYN floods and against greedy sources.

The plane raises and lowers a shield by itself, and shows its state in the table. ``ShieldWatch`` compares each table with the one
before. Every difference becomes a ``ShieldChanged``, but the log gets at most one line a minute, which sums up all services.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from relevo.fsm.events import Log
from relevo.fsm.reporting import Symptom
from relevo.model.problems import Kind
from relevo.model.service_table import ServiceState

SAID_EVERY_S: Final = 60.0
MAX_NAMED: Final = 3
"""Services that a line of the log names."""


class ShieldEvent(enum.StrEnum):
    """What a shield began or ended."""

    UP = "UP"
    """Unknown clients prove their address first."""
    DOWN = "DOWN"
    LIMITS = "LIMITS"
    """Sources above their limits get no new connections."""
    LIMITS_NOBODY = "LIMITS NOBODY"


Activity = tuple[str, ShieldEvent]
"""The name of a service, and what its shield does."""

ENDS: Final = {ShieldEvent.UP: ShieldEvent.DOWN, ShieldEvent.LIMITS: ShieldEvent.LIMITS_NOBODY}
WORDS: Final = {
    ShieldEvent.UP: "up for {}: unknown clients prove their address first",
    ShieldEvent.DOWN: "down for {}",
    ShieldEvent.LIMITS: "refuses sources above the limits of {}",
    ShieldEvent.LIMITS_NOBODY: "refuses nobody any more for {}",
}


class ShieldChanged(msgspec.Struct, frozen=True, tag=True):
    """The shield of a virtual server began or ended something."""

    service: str
    state: ShieldEvent
    reason: str = ""


class ShieldWatch:
    """Follows what shields do by themselves. A shield that is configured to be always up is not reported."""

    def __init__(self) -> None:
        self._present: dict[Activity, str] = {}  # with the reasons
        self._logged: frozenset[Activity] = frozenset()
        self._logged_at = -math.inf

    def follow(self, observed: Iterable[ServiceState], now: float) -> list[ShieldChanged | Log]:
        """Return what has changed since the last call."""
        former, self._present = self._present, _events(observed)
        effects: list[ShieldChanged | Log] = [
            ShieldChanged(name, state, reason) for (name, state), reason in self._present.items() if (name, state) not in former
        ]
        effects += [ShieldChanged(name, ENDS[state]) for name, state in former if (name, state) not in self._present]
        return effects + self._log_changes(now)

    def _log_changes(self, now: float) -> list[Log]:
        """Log what differs from the last line. An activity that began and ended in between is not logged."""
        present = frozenset(self._present)
        if present == self._logged or now - self._logged_at < SAID_EVERY_S:
            return []
        begun = present - self._logged
        ended = [(name, ENDS[state]) for name, state in self._logged - present]
        self._logged, self._logged_at = present, now
        return [Symptom(_line([*begun, *ended]), kind=Kind.UNDER_ATTACK)]


def _events(observed: Iterable[ServiceState]) -> dict[Activity, str]:
    """Return what shields do now, each with its reason."""
    events = {}
    for state in observed:
        name, shield = str(state.service.key), state.shield
        if shield is None:
            continue
        if shield.up and shield.above:
            events[name, ShieldEvent.UP] = f"{shield.strangers_per_s} SYNs a second of unknown clients"
        if shield.offenders:
            events[name, ShieldEvent.LIMITS] = _first_names([offender.source for offender in shield.offenders])
    return events


def _line(changes: Iterable[Activity]) -> str:
    names: dict[ShieldEvent, list[str]] = {}
    for name, state in sorted(changes):
        names.setdefault(state, []).append(name)
    clauses = (WORDS[state].format(_first_names(names[state])) for state in ShieldEvent if state in names)
    return "shield: " + "; ".join(clauses)


def _first_names(names: Sequence[str]) -> str:
    more = len(names) - MAX_NAMED
    return ", ".join(names[:MAX_NAMED]) + (f" and {more} others" if more > 0 else "")
