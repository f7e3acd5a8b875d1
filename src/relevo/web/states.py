"""The labels and colours of states. Labels in capitals are not translated, like the states in logs and emails."""

from __future__ import annotations

import enum
from typing import Final

from relevo.observe.event_history import EXPLAINED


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

EVENT_LABELS: Final = {
    EXPLAINED: "CAUSE FOUND",
    "HEARD": "REACHABLE",
    "SILENT": "UNREACHABLE",
    "CONTESTED": "DUPLICATE VIP",
    "OVER": "RESOLVED",
    "PAST": "NOTICE",
    "had died": "had crashed",
}
"""Labels for the event states whose stored names, on which programs rely, are not self-explanatory."""

_STATES: Final = {
    Tone.BAD: (
        *("DOWN", "FAULT", "UNREACHABLE", "CRITICAL", "REFUSING", "DUPLICATE VIP"),
        *("refused", "failed", "ended", "had crashed"),
    ),
    Tone.WARN: (
        *("WARNING", "DEGRADED", "SORRY", "KEPT", "SLOW", "RETRYING", "UNSTABLE", "FULL", "FAILING", "WITHHELD", "WITHDRAWN"),
        *("SYN CHALLENGE", "NOTICE", "stopping", "restarted", "not in sync", "check down"),
    ),
    Tone.IDLE: ("BACKUP", "STANDBY", "DRAIN", "MAINT"),
    Tone.GOOD: ("UP", "OK", "MASTER", "ACTIVE", "ANNOUNCED", "REACHABLE", "RESOLVED", "done", "in sync", "check up"),
}
_TONES: Final = {state: tone for tone, states in _STATES.items() for state in states}


def tone_of(state: str) -> Tone:
    return _TONES.get(state, Tone.NEUTRAL)
