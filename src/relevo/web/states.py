"""The labels and colours of states. Labels in capitals are not translated, like the states in logs and emails."""

from __future__ import annotations

import enum
from typing import Final

from relevo.observe.event_history import EventState


class Tone(enum.StrEnum):
    """The CSS class of a state, the worst first."""

    BAD = "bad"
    WARN = "warn"
    IDLE = "idle"
    """The object is out of use on purpose."""
    NEUTRAL = "neutral"
    GOOD = "good"

    @property
    def rank(self) -> int:
        return _RANKS[self]


_RANKS: Final = {tone: rank for rank, tone in enumerate(Tone)}

_STATES: Final = {
    Tone.BAD: (
        *("DOWN", "FAULT", "UNREACHABLE", "CRITICAL", "DUPLICATE VIP"),
        *(EventState.REFUSED, EventState.FAILED, EventState.ENDED, "had crashed"),
    ),
    Tone.WARN: (
        *("WARNING", "DEGRADED", "SORRY", "KEPT", "SLOW", "RETRYING", "UNSTABLE", "FULL", "FAILING", "WITHHELD", "WITHDRAWN"),
        *("SYN CHALLENGE", "NOTICE", EventState.STOPPING, EventState.RESTARTED, EventState.NOT_IN_SYNC, EventState.CHECK_DOWN),
        EventState.FAILOVER,
    ),
    Tone.IDLE: ("BACKUP", "STANDBY", "DRAIN", "MAINT"),
    Tone.GOOD: (
        *("UP", "OK", "MASTER", "ACTIVE", "ANNOUNCED", "REACHABLE", "RESOLVED"),
        *(EventState.DONE, EventState.IN_SYNC, EventState.CHECK_UP),
    ),
}
_TONES: Final = {state: tone for tone, states in _STATES.items() for state in states}


def tone_of(state: str) -> Tone:
    return _TONES.get(state, Tone.NEUTRAL)
