"""The types with which any part of the daemon reports a fault. They are the only way to log a warning.

    a lasting problem, such as a FIFO that cannot be opened      ``RaiseProblem``, and later ``ClearProblem``
    a problem that the snapshot shows, such as a lost quorum     ``ProblemLog``
    a one-off error, such as a VIP that had to be restored       ``Incident``
    normal operation, such as "Entering MASTER STATE"            ``Log``

They serve both as node effects and as worker messages. The supervisor processes them in ``daemon.component.Daemon.report``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import msgspec

from relevo.fsm.events import Log
from relevo.fsm.tracebacks import describe_exception, traceback_lines
from relevo.model.active_problem import process_label
from relevo.model.problem_kinds import IncidentKind, Kind, Level
from relevo.model.reason import Reason
from relevo.model.subject import Owners
from relevo.severity import Severity


class ProblemLog(Log, frozen=True, tag=True, kw_only=True):
    """A logged warning about a problem that needs no ``RaiseProblem``: it is derived from the snapshot, or raised elsewhere."""

    severity: Severity = Severity.WARNING
    kind: Kind


class Incident(Log, frozen=True, tag=True, kw_only=True):
    """A log line about a one-off error. It is also stored as an event."""

    severity: Severity = Severity.WARNING
    kind: IncidentKind
    traceback: tuple[str, ...] = ()
    """The location of an internal error. The supervisor logs it only at its first occurrence."""


class RaiseProblem(msgspec.Struct, frozen=True, tag=True):
    """Raise or renew a problem. It lasts until its ``ClearProblem``, or until a restarted worker does not raise it again.

    Some problems have no observable end: their symptoms just stop. These expire ``expires_after_s`` seconds after the last
    ``RaiseProblem``. ``suggested_command`` gives the administrator more details. ``owners`` are the objects whose status must
    show the problem; only a problem of the whole node has none.
    """

    kind: Kind
    subject: str
    reason: Reason | str
    level: Level = Level.WARNING
    suggested_command: str = ""
    expires_after_s: float | None = None
    owners: Owners = ()


class ClearProblem(msgspec.Struct, frozen=True, tag=True):
    """Clear a problem that the sender raised. Without a ``subject``, clear all of this kind except the subjects in ``keep``."""

    kind: Kind
    subject: str = ""
    keep: frozenset[str] = frozenset()


Reportable = Log | ProblemLog | Incident | RaiseProblem | ClearProblem
Reporter = Callable[[Reportable], None]


def raise_or_clear(
    kind: Kind,
    subject: str,
    reason: Reason | str | None,
    level: Level = Level.WARNING,
    suggested_command: str = "",
    owners: Owners = (),
) -> RaiseProblem | ClearProblem:
    """Return the report for an attempt: raise the problem if ``reason`` is set, and clear it otherwise."""
    return RaiseProblem(kind, subject, reason, level, suggested_command, owners=owners) if reason else ClearProblem(kind, subject)


def set_problems(
    kind: Kind, reasons: Mapping[str, Reason | str], suggested_command: str = "", owners: Mapping[str, Owners] | None = None
) -> list[RaiseProblem | ClearProblem]:
    """Raise a problem for each subject in ``reasons``, and clear it for every other subject. ``owners`` are by subject."""
    return [
        *(
            RaiseProblem(kind, subject, reason, suggested_command=suggested_command, owners=owners[subject] if owners else ())
            for subject, reason in reasons.items()
        ),
        ClearProblem(kind, keep=frozenset(reasons)),
    ]


def process_limits_report(worker: str, denied: Sequence[str]) -> RaiseProblem | ClearProblem:
    """Raise a problem if the system denied a new worker a priority or a sandbox setting (``denied``); otherwise clear it."""
    return raise_or_clear(Kind.PROCESS_LIMITED, process_label(worker), "; ".join(denied), suggested_command="relevo doctor")


def internal_error(operation: str, error: BaseException | str) -> Incident:
    """Return the incident for a bug in Relevo that the daemon survived; ``operation`` names the operation that failed."""
    if isinstance(error, str):
        return Incident(f"{operation}: {error}", severity=Severity.ERROR, kind=IncidentKind.INTERNAL_ERROR)
    text = f"{operation}: internal error: {describe_exception(error)}"
    return Incident(text, severity=Severity.ERROR, kind=IncidentKind.INTERNAL_ERROR, traceback=traceback_lines(error))
