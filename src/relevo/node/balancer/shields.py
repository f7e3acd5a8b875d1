"""What a node tells of its shields: each that goes up or down, and a line of the log a minute at the most."""

from __future__ import annotations

import enum
import math
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from relevo.machines.events import Log
from relevo.machines.said import Symptom
from relevo.model.problems import Kind
from relevo.model.table import ServiceState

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
    """Follows what shields do by themselves. One that is always up is as configured, and no news."""

    def __init__(self) -> None:
        self._present: dict[tuple[str, ShieldEvent], str] = {}
        self._said: frozenset[tuple[str, ShieldEvent]] = frozenset()
        self._said_at = -math.inf

    def follow(self, observed: Iterable[ServiceState], now: float) -> list[ShieldChanged | Log]:
        """Return what has changed since the last call."""
        former, self._present = self._present, _events(observed)
        effects: list[ShieldChanged | Log] = [
            ShieldChanged(name, state, reason) for (name, state), reason in self._present.items() if (name, state) not in former
        ]
        effects += [ShieldChanged(name, ENDS[state]) for name, state in former if (name, state) not in self._present]
        # The line compares with the last line, and not with the last look: what came and went in between is not in the log.
        present = frozenset(self._present)
        if present != self._said and now - self._said_at >= SAID_EVERY_S:
            changes = [*(present - self._said), *((name, ENDS[state]) for name, state in self._said - present)]
            effects.append(Symptom(_line(changes), kind=Kind.UNDER_ATTACK))
            self._said, self._said_at = present, now
        return effects


def _events(observed: Iterable[ServiceState]) -> dict[tuple[str, ShieldEvent], str]:
    """Return what shields do now, each with its reason."""
    events = {}
    for state in observed:
        name, shield = str(state.service.key), state.shield
        if shield is None:
            continue
        if shield.up and shield.above:
            events[name, ShieldEvent.UP] = f"{shield.strangers_per_s} SYNs a second of unknown clients"
        if shield.offenders:
            events[name, ShieldEvent.LIMITS] = _some([offender.source for offender in shield.offenders])
    return events


def _line(changes: Iterable[tuple[str, ShieldEvent]]) -> str:
    names: dict[ShieldEvent, list[str]] = {}
    for name, state in sorted(changes):
        names.setdefault(state, []).append(name)
    return f"shield: {'; '.join(WORDS[state].format(_some(names[state])) for state in ShieldEvent if state in names)}"


def _some(names: Sequence[str]) -> str:
    more = len(names) - MAX_NAMED
    return ", ".join(names[:MAX_NAMED]) + (f" and {more} others" if more > 0 else "")
