"""The supervisor's registry of problems: which process has raised which, since when, and which were raised or cleared.

    VRRP process  RaiseProblem(TWO_MASTERS, "VI_1", …)  ─▶  a log line; ``active`` lists the problem
    VRRP process  RaiseProblem(TWO_MASTERS, "VI_1", …)  ─▶  no change
    VRRP process  dies                                  ─▶  its state is unknown: the problem stays for ``RESTART_GRACE_S``
    VRRP process  ClearProblem(TWO_MASTERS, "VI_1")     ─▶  a log line; ``changes`` lists its start and its end

A reporting process may be flooded or compromised, so the number of entries and the length of texts are limited, and a flapping
problem is logged once. Times are monotonic: setting the clock neither clears a problem nor changes its age.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from relevo.fsm.base import earliest
from relevo.fsm.events import Log
from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.model.active_problem import Problem
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason
from relevo.model.subject import Subject
from relevo.non_utf8 import escape_line
from relevo.severity import Severity

MAX_SUBJECTS: Final = 1000
"""Maximum number of subjects per kind and reporter. Packets can create an unlimited number."""
OVERFLOW: Final = "further problems of this kind"
"""The subject that represents all subjects above the limit."""
MAX_TEXT: Final = 400
"""Maximum length of untrusted text: a script or a mail server may return anything."""
MAX_OWNERS: Final = 1000
"""Maximum number of owners of a problem: as many instances may share a socket."""
FLAP_WINDOW_S: Final = 10.0
"""A problem that recurs within this many seconds is flapping. It is cleared only after it has been absent for as long."""
MAX_LIFETIME_S: Final = 900.0
"""Maximum lifetime of a problem after it was last raised, in seconds: three adverts at the longest interval."""
RESTART_GRACE_S: Final = 10.0
"""Seconds within which a replacement worker raises the problems of its dead predecessor again."""

Key = tuple[Kind, str]
"""A problem's kind and subject."""


class Change(NamedTuple):
    """A problem was raised or cleared."""

    problem: Problem
    raised: bool


class _Entry(msgspec.Struct):
    problem: Problem
    raised_at: float  # time of the last ``RaiseProblem``
    ends_at: float | None = None  # ``None``: until its ``ClearProblem``
    flapping: bool = False  # it was raised within ``FLAP_WINDOW_S`` of being cleared


class ProblemRegistry:
    """Stores problems by reporter. A problem that two reporters raise is shown once, and lasts until both have cleared it."""

    def __init__(self) -> None:
        self._entries: dict[tuple[str, Kind], dict[str, _Entry]] = {}  # by reporter and kind, then by subject
        self._ended_at: dict[Key, float] = {}  # of the last ``FLAP_WINDOW_S``
        self._changes: list[Change] = []

    def active(self, exclude: str | None = None) -> list[Problem]:
        """Return the active problems, except those of the reporter ``exclude``."""
        problems: dict[Key, Problem] = {}
        for (reporter, kind), entries in self._entries.items():
            if reporter == exclude:
                continue
            for subject, entry in entries.items():
                # The first reporter's entry wins, unless another reports the problem as critical.
                if (kind, subject) not in problems or entry.problem.level is Level.CRITICAL:
                    problems[kind, subject] = entry.problem
        return list(problems.values())

    def changes(self) -> list[Change]:
        """Return the problems that were raised or cleared since the last call, in order."""
        changes, self._changes = self._changes, []
        return changes

    def receive(self, reporter: str, message: RaiseProblem | ClearProblem, now: float) -> list[Log]:
        """Process a reporter's message; return the log lines. A ``ClearProblem`` without a subject applies to its whole kind."""
        entries = self._entries.setdefault((reporter, message.kind), {})
        message = replace(message, subject=_one_line(message.subject))
        if isinstance(message, RaiseProblem):
            return self._raise(entries, message, now)
        subjects = [message.subject] if message.subject else [subject for subject in entries if subject not in message.keep]
        return [line for subject in subjects if subject in entries for line in self._clear(entries, subject, now)]

    def expire_orphans(self, reporter: str, started_at: float, now: float) -> None:
        """Expire the problems of a reporter's previous process soon, unless the one started at ``started_at`` raises them."""
        for (owner, _), entries in self._entries.items():
            for entry in entries.values():
                if owner == reporter and entry.raised_at < started_at:
                    entry.ends_at = now + RESTART_GRACE_S

    def deadline(self) -> float | None:
        return earliest(entry.ends_at for entries in self._entries.values() for entry in entries.values())

    def expire(self, now: float) -> list[Log]:
        """Clear the problems that were not raised again within their lifetime."""
        self._ended_at = {key: at for key, at in self._ended_at.items() if now - at < FLAP_WINDOW_S}
        lines = []
        for entries in self._entries.values():
            for subject, entry in list(entries.items()):
                if entry.ends_at is not None and entry.ends_at <= now:
                    lines += self._end(entries, subject, now)
        return lines

    def _raise(self, entries: dict[str, _Entry], message: RaiseProblem, now: float) -> list[Log]:
        if message.subject not in entries and len(entries) >= MAX_SUBJECTS:
            # No reporter clears this entry, and the problems that it represents may still be active while the others are.
            message = RaiseProblem(message.kind, OVERFLOW, message.reason, message.level, expires_after_s=MAX_LIFETIME_S)
        entry = entries.get(message.subject)
        problem = _problem(message, now if entry is None else entry.problem.since_at)
        lines = []
        if entry is None:
            ended_at = self._ended_at.pop((message.kind, message.subject), None)
            lines = self._change(problem, raised=True)
            flapping = ended_at is not None and now - ended_at < FLAP_WINDOW_S
            entry = entries[message.subject] = _Entry(problem, now, flapping=flapping)
        elif entry.problem.level is Level.WARNING and problem.level is Level.CRITICAL:  # such as a certificate that expired
            lines = self._report(problem, raised=True)
        entry.problem, entry.raised_at, entry.ends_at = problem, now, None
        if message.expires_after_s is not None:
            shortest_s = FLAP_WINDOW_S if entry.flapping else 0.0
            entry.ends_at = now + min(MAX_LIFETIME_S, max(shortest_s, message.expires_after_s))  # this order never yields NaN
        return lines

    def _clear(self, entries: dict[str, _Entry], subject: str, now: float) -> list[Log]:
        entry = entries[subject]
        if not entry.flapping:
            return self._end(entries, subject, now)
        # A flapping problem must not look healthy between two failures. A repeated clear does not postpone the end.
        if entry.ends_at is None or entry.ends_at > now + FLAP_WINDOW_S:
            entry.ends_at = now + FLAP_WINDOW_S
        return []

    def _end(self, entries: dict[str, _Entry], subject: str, now: float) -> list[Log]:
        problem = entries.pop(subject).problem
        self._ended_at[problem.kind, subject] = now
        return self._change(problem, raised=False)

    def _change(self, problem: Problem, *, raised: bool) -> list[Log]:
        """Record that a problem was raised or cleared, unless another reporter has it too."""
        if any(kind is problem.kind and problem.subject in entries for (_, kind), entries in self._entries.items()):
            return []
        return self._report(problem, raised=raised)

    def _report(self, problem: Problem, *, raised: bool) -> list[Log]:
        self._changes.append(Change(problem, raised))
        if raised:
            return [Log(str(problem), Severity.ERROR if problem.level is Level.CRITICAL else Severity.WARNING)]
        return [Log(f"Problem cleared: {replace(problem, reason='')}", Severity.NOTICE)]


def _problem(message: RaiseProblem, since_at: float | None) -> Problem:
    """Return the problem for a ``RaiseProblem``. A compromised worker can neither report "ok" nor forge log lines or commands."""
    level = Level.CRITICAL if message.level is Level.CRITICAL else Level.WARNING
    text = str(message.reason)
    reason = message.reason if isinstance(message.reason, Reason) and _one_line(text) == text else _one_line(text)
    command = _one_line(message.suggested_command) if message.suggested_command.startswith("relevo ") else ""
    owners = tuple(Subject(owner.kind, _one_line(owner.name), _one_line(owner.service)) for owner in message.owners[:MAX_OWNERS])
    return Problem.of(level, message.kind, message.subject, reason, since_at=since_at, suggested_command=command, owners=owners)


def _one_line(text: str) -> str:
    return escape_line(text[:MAX_TEXT])[:MAX_TEXT]
