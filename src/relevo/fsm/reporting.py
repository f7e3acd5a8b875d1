"""How anything in the daemon says that something is wrong. There is no other way to a warning in the log.

    something is wrong from now on            Hold(Kind.PIPE_FAILS, path, "Permission denied"), and later Release(…)
    something is, and the snapshot shows it   Symptom("Lost quorum …", kind=Kind.SERVICE_DOWN)
    something was, and is over                Incident("address … was removed: putting it back", kind=Mishap.SET_RIGHT)
    nothing is wrong                          Log("(VI_1) Entering MASTER STATE")

They are effects of a node, and messages of a worker, as they are. The supervisor takes them in ``daemon.component.Daemon.say``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import msgspec

from relevo.fsm.events import Log
from relevo.model.problems import Kind, Level, Mishap
from relevo.model.reason import Reason
from relevo.severity import Severity


class Symptom(Log, frozen=True, tag=True, kw_only=True):
    """A warning in the log about a condition that needs no ``Hold``: the snapshot shows it, or another speaker holds it."""

    severity: Severity = Severity.WARNING
    kind: Kind


class Incident(Log, frozen=True, tag=True, kw_only=True):
    """A line about something that is over. It stays as an event."""

    severity: Severity = Severity.WARNING
    kind: Mishap


class Hold(msgspec.Struct, frozen=True, tag=True):
    """A condition begins, or goes on. It lasts until its ``Release``; that of a dead worker ends unless the successor repeats it.

    Of some conditions nobody sees the end: their signs just cease. Such a one ends ``lasts_s`` seconds after its last ``Hold``.
    ``ask`` is the command that tells an administrator more.
    """

    kind: Kind
    subject: str
    why: Reason | str
    level: Level = Level.WARNING
    ask: str = ""
    lasts_s: float | None = None


class Release(msgspec.Struct, frozen=True, tag=True):
    """A condition is over, if the speaker holds it. Without a ``subject`` all of the kind are, except those of ``but``."""

    kind: Kind
    subject: str = ""
    but: frozenset[str] = frozenset()


Said = Log | Symptom | Incident | Hold | Release
Say = Callable[[Said], None]


def hold_if(kind: Kind, subject: str, why: Reason | str | None, level: Level = Level.WARNING, ask: str = "") -> Hold | Release:
    """Return what to say after an attempt: the condition if there is a reason for it, else its end."""
    return Hold(kind, subject, why, level, ask) if why else Release(kind, subject)


def hold_these(kind: Kind, reasons: Mapping[str, Reason | str], ask: str = "") -> list[Hold | Release]:
    """Hold a condition for each subject in ``reasons``, and release it for every other subject."""
    return [*(Hold(kind, subject, why, ask=ask) for subject, why in reasons.items()), Release(kind, but=frozenset(reasons))]


def limited(worker: str, lacking: Sequence[str]) -> Hold | Release:
    """Return the condition of a new worker if the system refused a priority or a confinement (``lacking``), else its end."""
    return hold_if(Kind.PROCESS_LIMITED, f"process {worker}", "; ".join(lacking), ask="relevo doctor")


def own_fault(what: str, error: BaseException | str) -> Incident:
    """Return the incident for a bug of Relevo that the daemon has survived; ``what`` names the work that failed."""
    cause = error if isinstance(error, str) else f"{type(error).__name__}: {error}"
    return Incident(f"{what}: {cause}", severity=Severity.ERROR, kind=Mishap.OWN_FAULT)
