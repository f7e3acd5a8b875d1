"""The types with which any part of the daemon reports a fault. They are the only way to log a warning.

    a lasting problem, such as a FIFO that cannot be opened      ``Hold``, and later ``Release``
    a problem that the snapshot shows, such as a lost quorum     ``Symptom``
    a one-off error, such as a VIP that had to be restored       ``Incident``
    normal operation, such as "Entering MASTER STATE"            ``Log``

They serve both as node effects and as worker messages. The supervisor processes them in ``daemon.component.Daemon.say``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import msgspec

from relevo.fsm.events import Log
from relevo.model.problems import Kind, Level, Mishap
from relevo.model.reason import Reason
from relevo.severity import Severity


class Symptom(Log, frozen=True, tag=True, kw_only=True):
    """A logged warning about a problem that needs no ``Hold``: it is derived from the snapshot, or raised elsewhere."""

    severity: Severity = Severity.WARNING
    kind: Kind


class Incident(Log, frozen=True, tag=True, kw_only=True):
    """A log line about a one-off error. It is also stored as an event."""

    severity: Severity = Severity.WARNING
    kind: Mishap


class Hold(msgspec.Struct, frozen=True, tag=True):
    """Raise or renew a problem. It lasts until its ``Release``, or until its worker dies and the replacement does not raise it.

    Some problems have no observable end: their symptoms just stop. These expire ``lasts_s`` seconds after the last ``Hold``.
    ``ask`` is a command that gives the administrator more details.
    """

    kind: Kind
    subject: str
    why: Reason | str
    level: Level = Level.WARNING
    ask: str = ""
    lasts_s: float | None = None


class Release(msgspec.Struct, frozen=True, tag=True):
    """Clear a problem that the sender raised. Without a ``subject``, clear all of this kind except the subjects in ``but``."""

    kind: Kind
    subject: str = ""
    but: frozenset[str] = frozenset()


Said = Log | Symptom | Incident | Hold | Release
Say = Callable[[Said], None]


def hold_if(kind: Kind, subject: str, why: Reason | str | None, level: Level = Level.WARNING, ask: str = "") -> Hold | Release:
    """Return the report for an attempt: raise the problem if ``why`` is set, and clear it otherwise."""
    return Hold(kind, subject, why, level, ask) if why else Release(kind, subject)


def hold_these(kind: Kind, reasons: Mapping[str, Reason | str], ask: str = "") -> list[Hold | Release]:
    """Raise a problem for each subject in ``reasons``, and clear it for every other subject."""
    return [*(Hold(kind, subject, why, ask=ask) for subject, why in reasons.items()), Release(kind, but=frozenset(reasons))]


def limited(worker: str, lacking: Sequence[str]) -> Hold | Release:
    """Raise a problem if the system denied a new worker a priority or a sandbox setting (``lacking``); otherwise clear it."""
    return hold_if(Kind.PROCESS_LIMITED, f"process {worker}", "; ".join(lacking), ask="relevo doctor")


def own_fault(what: str, error: BaseException | str) -> Incident:
    """Return the incident for a bug in Relevo that the daemon survived; ``what`` names the operation that failed."""
    cause = error if isinstance(error, str) else f"{type(error).__name__}: {error}"
    return Incident(f"{what}: {cause}", severity=Severity.ERROR, kind=Mishap.OWN_FAULT)
