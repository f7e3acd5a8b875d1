"""The supervisor's list of conditions: which process holds which, since when, and which have begun or ended.

    director  Hold(TWO_MASTERS, "VI_1", …)  ─▶  a line for the log; ``present`` has it
    director  Hold(TWO_MASTERS, "VI_1", …)  ─▶  nothing new
    director  dies                          ─▶  it stays for ``SUCCESSOR_S``: nobody knows that it is over
    director  Release(TWO_MASTERS, "VI_1")  ─▶  a line for the log; ``changes`` has its beginning and its end

A holder may be flooded or compromised, so the number of entries and the length of texts are limited, and a condition that flaps
is logged once. Times are monotonic: setting the clock ends no condition, and makes none older.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from relevo.fsm.base import earliest
from relevo.fsm.events import Log
from relevo.fsm.reporting import Hold, Release
from relevo.model.condition import Condition
from relevo.model.problems import Kind, Level
from relevo.model.reason import Reason
from relevo.non_utf8 import in_one_line
from relevo.severity import Severity

MAX_HELD: Final = 1000
"""Subjects of one kind that a holder has at a time. Packets can make them without end."""
OVERFLOW: Final = "more than can be kept"
"""The subject that stands for all the others."""
MAX_TEXT: Final = 400
"""Characters of somebody else's words: a script or a mail server may say anything."""
SETTLE_S: Final = 10.0
"""A condition that comes back within so many seconds is flapping. It is over only when it has stayed away for as long."""
LONGEST_S: Final = 900.0
"""Seconds that a condition lasts at most after its last sign: three adverts of the longest interval."""
SUCCESSOR_S: Final = 10.0
"""Seconds in which a worker that replaces a dead one finds out again what that one held."""

Key = tuple[Kind, str]
"""A condition's kind and subject."""


class Change(NamedTuple):
    """A condition has begun, or ended."""

    condition: Condition
    begun: bool


class _Entry(msgspec.Struct):
    condition: Condition
    held_at: float  # the last ``Hold``
    ends_at: float | None = None  # ``None``: with its ``Release``
    flapping: bool = False  # it began within ``SETTLE_S`` of its last end


class Ledger:
    """Keeps conditions by their holders. Two may hold the same one: it is shown once, and lasts until both have let go."""

    def __init__(self) -> None:
        self._held: dict[tuple[str, Kind], dict[str, _Entry]] = {}  # by holder and kind, then by subject
        self._ended_at: dict[Key, float] = {}  # of the last ``SETTLE_S``
        self._changes: list[Change] = []

    def present(self, but: str | None = None) -> list[Condition]:
        """Return the conditions that last, without those of the holder ``but``."""
        conditions: dict[Key, Condition] = {}
        for (holder, kind), entries in self._held.items():
            if holder == but:
                continue
            for subject, entry in entries.items():
                # Of two holders the first counts, unless the other knows that clients feel it.
                if (kind, subject) not in conditions or entry.condition.level is Level.CRITICAL:
                    conditions[kind, subject] = entry.condition
        return list(conditions.values())

    def changes(self) -> list[Change]:
        """Return the conditions that have begun or ended since the last call, in their order."""
        changes, self._changes = self._changes, []
        return changes

    def receive(self, holder: str, message: Hold | Release, now: float) -> list[Log]:
        """Process a holder's message; return the lines for the log. A ``Release`` without a subject is for its whole kind."""
        entries = self._held.setdefault((holder, message.kind), {})
        message = replace(message, subject=_line(message.subject))
        if isinstance(message, Hold):
            return self._hold(entries, message, now)
        subjects = [message.subject] if message.subject else [subject for subject in entries if subject not in message.but]
        return [line for subject in subjects if subject in entries for line in self._release(entries, subject, now)]

    def orphan(self, holder: str, started_at: float, now: float) -> None:
        """Let the conditions of a holder's former process end soon, unless the process that began ``started_at`` holds them."""
        for (owner, _), entries in self._held.items():
            for entry in entries.values():
                if owner == holder and entry.held_at < started_at:
                    entry.ends_at = now + SUCCESSOR_S

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest(entry.ends_at for entries in self._held.values() for entry in entries.values())

    def expire(self, now: float) -> list[Log]:
        """End the conditions of which nothing has been heard for their time."""
        self._ended_at = {key: at for key, at in self._ended_at.items() if now - at < SETTLE_S}
        lines = []
        for entries in self._held.values():
            for subject, entry in list(entries.items()):
                if entry.ends_at is not None and entry.ends_at <= now:
                    lines += self._end(entries, subject, now)
        return lines

    def _hold(self, entries: dict[str, _Entry], hold: Hold, now: float) -> list[Log]:
        if hold.subject not in entries and len(entries) >= MAX_HELD:
            # Nobody releases this one, and what it stands for is not known to be over while the rest is there.
            hold = Hold(hold.kind, OVERFLOW, hold.why, hold.level, lasts_s=LONGEST_S)
        entry = entries.get(hold.subject)
        condition = _condition(hold, now if entry is None else entry.condition.since_at)
        lines = []
        if entry is None:
            ended_at = self._ended_at.pop((hold.kind, hold.subject), None)
            lines = self._change(condition, begun=True)
            entry = entries[hold.subject] = _Entry(condition, now, flapping=ended_at is not None and now - ended_at < SETTLE_S)
        elif entry.condition.level is Level.WARNING and condition.level is Level.CRITICAL:  # a certificate that has ended now
            lines = self._announce(condition, begun=True)
        entry.condition, entry.held_at, entry.ends_at = condition, now, None
        if hold.lasts_s is not None:
            shortest_s = SETTLE_S if entry.flapping else 0.0
            entry.ends_at = now + min(LONGEST_S, max(shortest_s, hold.lasts_s))  # in this order no NaN comes out
        return lines

    def _release(self, entries: dict[str, _Entry], subject: str, now: float) -> list[Log]:
        entry = entries[subject]
        if not entry.flapping:
            return self._end(entries, subject, now)
        # Between two of its failures nobody must be told that all is well. A repeated release does not put the end off.
        if entry.ends_at is None or entry.ends_at > now + SETTLE_S:
            entry.ends_at = now + SETTLE_S
        return []

    def _end(self, entries: dict[str, _Entry], subject: str, now: float) -> list[Log]:
        condition = entries.pop(subject).condition
        self._ended_at[condition.kind, subject] = now
        return self._change(condition, begun=False)

    def _change(self, condition: Condition, *, begun: bool) -> list[Log]:
        """Note the beginning or the end of a condition, unless somebody else holds it."""
        if any(kind is condition.kind and condition.subject in entries for (_, kind), entries in self._held.items()):
            return []
        return self._announce(condition, begun=begun)

    def _announce(self, condition: Condition, *, begun: bool) -> list[Log]:
        self._changes.append(Change(condition, begun))
        if begun:
            return [Log(str(condition), Severity.ERROR if condition.level is Level.CRITICAL else Severity.WARNING)]
        return [Log(f"no longer: {replace(condition, reason='')}", Severity.NOTICE)]


def _condition(hold: Hold, since_at: float | None) -> Condition:
    """Return the condition of a ``Hold``. A compromised worker can neither claim "ok", nor forge lines or commands."""
    level = Level.CRITICAL if hold.level is Level.CRITICAL else Level.WARNING
    words = str(hold.why)
    why = hold.why if isinstance(hold.why, Reason) and _line(words) == words else _line(words)
    ask = _line(hold.ask) if hold.ask.startswith("relevo ") else ""
    return Condition.of(level, hold.kind, hold.subject, why, since_at=since_at, ask=ask)


def _line(text: str) -> str:
    return in_one_line(text[:MAX_TEXT])[:MAX_TEXT]
