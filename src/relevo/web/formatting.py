"""Formats the values of the dashboard: the labels and colours of states, and numbers with their units.

Labels in capitals are not translated, like the states in logs and emails. An unknown number is a dash, never 0.
"""

from __future__ import annotations

import enum
from functools import cached_property
from typing import Final

from relevo.observe.event_history import EventState

# -- states ------------------------------------------------------------------------------------------------------------


class Tone(enum.StrEnum):
    """The CSS class of a state, the worst first."""

    BAD = "bad"
    WARN = "warn"
    IDLE = "idle"
    """The object is out of use on purpose."""
    NEUTRAL = "neutral"
    GOOD = "good"

    @cached_property
    def rank(self) -> int:
        return list(Tone).index(self)


_STATES: Final = {
    Tone.BAD: (
        *("DOWN", "FAULT", "UNREACHABLE", "CRITICAL", "DUPLICATE VIP"),
        *(EventState.REFUSED, EventState.FAILED, EventState.ENDED, "had crashed", "NOT ATTACHED"),
    ),
    Tone.WARN: (
        *("WARNING", "DEGRADED", "SORRY", "KEPT", "SLOW", "RETRYING", "UNSTABLE", "FULL", "FAILING", "WITHHELD", "WITHDRAWN"),
        *("SYN CHALLENGE", "NOTICE", EventState.STOPPING, EventState.RESTARTED, EventState.NOT_IN_SYNC, EventState.CHECK_DOWN),
        EventState.FAILOVER,
    ),
    Tone.IDLE: ("BACKUP", "STANDBY", "DRAIN", "MAINT", "OTHER ROLE"),
    Tone.GOOD: (
        *("UP", "OK", "MASTER", "ACTIVE", "ANNOUNCED", "REACHABLE", "RESOLVED", "ATTACHED"),
        *(EventState.DONE, EventState.IN_SYNC, EventState.CHECK_UP),
    ),
}
_TONES: Final = {state: tone for tone, states in _STATES.items() for state in states}


def tone_of(state: str) -> Tone:
    return _TONES.get(state, Tone.NEUTRAL)


# -- numbers -----------------------------------------------------------------------------------------------------------

UNKNOWN: Final = "\N{EN DASH}"


def count(value: float | None) -> str:
    """Format a count or a rate: ``0.4``, ``12``, ``1234``, ``12.3k``."""
    if value is None:
        return UNKNOWN
    if value >= 10_000:
        return "".join(_with_prefix(value))
    if 0 < value < 0.05:
        return "<0.1"
    return f"{value:.0f}" if value >= 100 else f"{round(value, 1):g}"


def bit_rate(bits_per_s: float | None) -> str:
    return UNKNOWN if bits_per_s is None else "{} {}bit/s".format(*_with_prefix(bits_per_s))


def bandwidth(bytes_per_s: float | None) -> str:
    """Format a byte rate in bit/s, the unit of link speeds."""
    return bit_rate(None if bytes_per_s is None else 8 * bytes_per_s)


def latency(seconds: float | None) -> str:
    """Format the duration of a health check. One unit for all values makes servers easy to compare."""
    return UNKNOWN if seconds is None else f"{count(1000 * seconds)} ms"


def percent(fraction: float | None) -> str:
    if fraction is None:
        return UNKNOWN
    return "<1 %" if 0 < fraction < 0.005 else f"{100 * fraction:.0f} %"


def _with_prefix(value: float) -> tuple[str, str]:
    """Return three significant digits and a decimal prefix."""
    for prefix in ("", "k", "M", "G"):
        if value < 999.5:
            return f"{value:.3g}", prefix
        value /= 1000
    return f"{value:.0f}", "T"
