"""The conditions of a node: who holds which, since when, and what has begun or ended since somebody asked.

    director  Hold(TWO_MASTERS, "VI_1", …)  ─▶  a line for the log; ``present`` has it
    director  Hold(TWO_MASTERS, "VI_1", …)  ─▶  nothing new
    director  dies                          ─▶  it stays for a while: nobody knows that it is over
    director  Release(TWO_MASTERS, "VI_1")  ─▶  a line for the log; ``changes`` has its beginning and its end

Whatever holders say, and however often, the ledger stays small and the log quiet. Times are monotonic: a clock that is set ends
no condition, and makes none older.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from relevo.machines.events import Log
from relevo.machines.machine import earliest
from relevo.machines.said import Hold, Release
from relevo.model.condition import Condition
from relevo.model.problems import Kind, Level
from relevo.model.reason import Reason
from relevo.octets import in_one_line
from relevo.severity import Severity

MAX_HELD: Final = 1000
"""Subjects of one kind that a holder has at a time. Packets can make them without end."""
OVERFLOW: Final = "more than can be kept"
"""The subject that stands for all the others."""
MAX_TEXT: Final = 400
"""Characters of somebody else's words: a script or a mail server may say anything."""
SETTLE_S: Final = 10.0
"""A condition that comes back within so many seconds is unsteady. It is over only when it has stayed away for as long."""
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
    said_at: float  # the last ``Hold``
    ends: float | None = None  # ``None``: with its ``Release``
    unsteady: bool = False  # it began within ``SETTLE_S`` of its last end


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

    def receive(self, holder: str, said: Hold | Release, now: float) -> list[Log]:
        """Take what a holder says; return the lines for the log."""
        entries = self._held.setdefault((holder, said.kind), {})
        said = replace(said, subject=_line(said.subject))
        if isinstance(said, Hold):
            return self._hold(entries, said, now)
        subjects = [said.subject] if said.subject else [subject for subject in entries if subject not in said.but]
        return [line for subject in subjects if subject in entries for line in self._release(entries, subject, now)]

    def orphan(self, holder: str, born: float, now: float) -> None:
        """Let what a holder said before its present process was ``born`` end soon, unless that one says the same."""
        for (whose, _), entries in self._held.items():
            for entry in entries.values():
                if whose == holder and entry.said_at < born:
                    entry.ends = now + SUCCESSOR_S

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest(entry.ends for entries in self._held.values() for entry in entries.values())

    def expire(self, now: float) -> list[Log]:
        """End the conditions of which nothing has been heard for their time."""
        self._ended_at = {key: at for key, at in self._ended_at.items() if now - at < SETTLE_S}
        lines = []
        for entries in self._held.values():
            for subject in [subject for subject, entry in entries.items() if entry.ends is not None and entry.ends <= now]:
                lines += self._end(entries, subject, now)
        return lines

    def _hold(self, entries: dict[str, _Entry], said: Hold, now: float) -> list[Log]:
        if said.subject not in entries and len(entries) >= MAX_HELD:
            # Nobody releases this one, and what it stands for is not known to be over while the rest is there.
            said = Hold(said.kind, OVERFLOW, said.why, said.level, lasts_s=LONGEST_S)
        entry = entries.get(said.subject)
        condition = _condition(said, now if entry is None else entry.condition.since_at)
        lines = []
        if entry is None:
            ended_at = self._ended_at.pop((said.kind, said.subject), None)
            lines = self._change(condition, begun=True)
            entry = entries[said.subject] = _Entry(condition, now, unsteady=ended_at is not None and now - ended_at < SETTLE_S)
        elif entry.condition.level is Level.WARNING and condition.level is Level.CRITICAL:  # a certificate that has ended now
            lines = self._tell(condition, begun=True)
        entry.condition, entry.said_at, entry.ends = condition, now, None
        if said.lasts_s is not None:
            shortest_s = SETTLE_S if entry.unsteady else 0.0
            entry.ends = now + min(LONGEST_S, max(shortest_s, said.lasts_s))  # in this order no NaN comes out
        return lines

    def _release(self, entries: dict[str, _Entry], subject: str, now: float) -> list[Log]:
        entry = entries[subject]
        if not entry.unsteady:
            return self._end(entries, subject, now)
        # Between two of its failures nobody must be told that all is well. A repeated release does not put the end off.
        if entry.ends is None or entry.ends > now + SETTLE_S:
            entry.ends = now + SETTLE_S
        return []

    def _end(self, entries: dict[str, _Entry], subject: str, now: float) -> list[Log]:
        condition = entries.pop(subject).condition
        self._ended_at[condition.kind, subject] = now
        return self._change(condition, begun=False)

    def _change(self, condition: Condition, *, begun: bool) -> list[Log]:
        """Note the beginning or the end of a condition, unless somebody else holds it."""
        if any(kind is condition.kind and condition.subject in entries for (_, kind), entries in self._held.items()):
            return []
        return self._tell(condition, begun=begun)

    def _tell(self, condition: Condition, *, begun: bool) -> list[Log]:
        self._changes.append(Change(condition, begun))
        if begun:
            return [Log(str(condition), Severity.ERROR if condition.level is Level.CRITICAL else Severity.WARNING)]
        return [Log(f"no longer: {replace(condition, reason='')}", Severity.NOTICE)]


def _condition(said: Hold, since_at: float | None) -> Condition:
    """Return the condition of a ``Hold``. It may be of a worker that has been broken into: that makes nothing look well."""
    level = Level.CRITICAL if said.level is Level.CRITICAL else Level.WARNING
    words = str(said.why)
    why = said.why if isinstance(said.why, Reason) and _line(words) == words else _line(words)
    ask = _line(said.ask) if said.ask.startswith("relevo ") else ""
    return Condition.of(level, said.kind, said.subject, why, since_at=since_at, ask=ask)


def _line(text: str) -> str:
    return in_one_line(text[:MAX_TEXT])[:MAX_TEXT]
