"""How anything in the daemon says that something is wrong. There is no other way to a warning in the log.

    something is wrong from now on            Hold(Kind.PIPE_FAILS, path, "Permission denied"), and later Release(…)
    something is, and the snapshot shows it   Symptom("Lost quorum …", kind=Kind.SERVICE_DOWN)
    something was, and is over                Incident("address … was removed: putting it back", kind=Mishap.SET_RIGHT)
    nothing is wrong                          Log("(VI_1) Entering MASTER STATE")

They are effects of a node, and messages of a worker, as they are. The supervisor takes them in ``daemon.part.Daemon.say``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import msgspec

from relevo.machines.events import Log
from relevo.model.problems import Kind, Level, Mishap
from relevo.model.reason import Reason
from relevo.severity import Severity


class Symptom(Log, frozen=True, tag=True, kw_only=True):
    """A line about a condition that needs no ``Hold`` here: ``observe.verdict`` reads it from the state, or another holds it."""

    severity: Severity = Severity.WARNING
    kind: Kind


class Incident(Log, frozen=True, tag=True, kw_only=True):
    """A line about something that is over. It stays as an event."""

    severity: Severity = Severity.WARNING
    kind: Mishap


class Hold(msgspec.Struct, frozen=True, tag=True):
    """A condition begins, or goes on: until its ``Release``, or until the successor of a dead worker does not say it again.

    Some are known by signs alone, which simply cease. Such a one ends ``lasts_s`` seconds after it was said last.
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
    """Return what to say after a look at all that may have a condition: these subjects have it for these reasons, no others."""
    return [*(Hold(kind, subject, why, ask=ask) for subject, why in reasons.items()), Release(kind, but=frozenset(reasons))]


def limited(worker: str, lacking: Sequence[str]) -> Hold | Release:
    """Return what a new worker says of that which the system has refused to give it, or to take from it."""
    return hold_if(Kind.PROCESS_LIMITED, f"process {worker}", "; ".join(lacking), ask="relevo doctor")


def own_fault(what: str, error: BaseException | str) -> Incident:
    """Return what to say of a fault of this program, which it has outlived."""
    cause = error if isinstance(error, str) else f"{type(error).__name__}: {error}"
    return Incident(f"{what}: {cause}", severity=Severity.ERROR, kind=Mishap.OWN_FAULT)
