"""Reports the activity of SYN flood protection: the data plane's SYN challenge and its per-source limits.

The data plane turns the protection on and off by itself and shows its state in the table. ``FloodProtectionMonitor`` compares
each table with the previous one. Every difference becomes a ``FloodProtectionChanged``, but at most one line per minute is
logged, which summarises all services.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterable, Sequence
from itertools import starmap
from typing import Final

import msgspec

from relevo.fsm.events import Log
from relevo.fsm.reporting import ProblemLog
from relevo.model.problem_kinds import Kind
from relevo.model.service_table import ServiceState

LOG_INTERVAL_S: Final = 60.0
MAX_NAMED: Final = 3
"""Maximum number of services named in one log line."""


class FloodProtectionEvent(enum.StrEnum):
    """The start or end of a protective measure."""

    UP = "UP"
    """The SYN challenge is active for unverified clients."""
    DOWN = "DOWN"
    LIMITS = "LIMITS"
    """New connections from sources above their limits are rejected."""
    LIMITS_ENDED = "LIMITS ENDED"


Activity = tuple[str, FloodProtectionEvent]
"""The name of a service and one of its active measures."""

END_EVENTS: Final = {
    FloodProtectionEvent.UP: FloodProtectionEvent.DOWN,
    FloodProtectionEvent.LIMITS: FloodProtectionEvent.LIMITS_ENDED,
}
MESSAGES: Final = {
    FloodProtectionEvent.UP: "SYN challenge enabled for {}",
    FloodProtectionEvent.DOWN: "SYN challenge disabled for {}",
    FloodProtectionEvent.LIMITS: "rejecting sources that exceed the limits of {}",
    FloodProtectionEvent.LIMITS_ENDED: "no longer rejecting sources for {}",
}


class FloodProtectionChanged(msgspec.Struct, frozen=True, tag=True):
    """A protective measure of a virtual server has started or ended."""

    service: str
    state: FloodProtectionEvent
    reason: str = ""


class FloodProtectionMonitor:
    """Tracks automatic changes of the protection. A SYN challenge that is configured as always on is not reported."""

    def __init__(self) -> None:
        self._active: dict[Activity, str] = {}  # with the reasons
        self._logged: frozenset[Activity] = frozenset()
        self._logged_at = -math.inf

    def update(self, observed: Iterable[ServiceState], now: float) -> list[FloodProtectionChanged | Log]:
        """Return the changes since the last call."""
        previous, self._active = self._active, _active_measures(observed)
        started = [(name, state, reason) for (name, state), reason in self._active.items() if (name, state) not in previous]
        ended = [(name, END_EVENTS[state]) for name, state in previous if (name, state) not in self._active]
        return [*starmap(FloodProtectionChanged, [*started, *ended]), *self._log_changes(now)]

    def _log_changes(self, now: float) -> list[Log]:
        """Log the changes since the last log line. A measure that started and ended in between is not logged."""
        active = frozenset(self._active)
        if active == self._logged or now - self._logged_at < LOG_INTERVAL_S:
            return []
        started = active - self._logged
        ended = [(name, END_EVENTS[state]) for name, state in self._logged - active]
        self._logged, self._logged_at = active, now
        return [ProblemLog(_log_line([*started, *ended]), kind=Kind.UNDER_ATTACK)]


def _active_measures(observed: Iterable[ServiceState]) -> dict[Activity, str]:
    """Return the active measures, each with its reason."""
    events = {}
    for state in observed:
        name, protection = str(state.service.key), state.flood_protection
        if protection is None:
            continue
        if protection.up and protection.above:
            events[name, FloodProtectionEvent.UP] = f"{protection.unverified_syns_per_s} SYNs per second from unverified clients"
        if protection.limited_sources:
            events[name, FloodProtectionEvent.LIMITS] = _first_names([limited.source for limited in protection.limited_sources])
    return events


def _log_line(changes: Iterable[Activity]) -> str:
    names: dict[FloodProtectionEvent, list[str]] = {}
    for name, state in sorted(changes):
        names.setdefault(state, []).append(name)
    clauses = (MESSAGES[state].format(_first_names(names[state])) for state in FloodProtectionEvent if state in names)
    return "SYN flood protection: " + "; ".join(clauses)


def _first_names(names: Sequence[str]) -> str:
    more = len(names) - MAX_NAMED
    return ", ".join(names[:MAX_NAMED]) + (f" and {more} others" if more > 0 else "")
