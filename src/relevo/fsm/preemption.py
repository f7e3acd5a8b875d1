"""Whether a backup may preempt a master of lower priority, and what it waits for.

A backup preempts by ignoring the master's adverts, until its master-down timer fires (RFC 9568 §6.4.2). While there is a reason
to wait, an advert of lower priority restarts that timer as any other does. So nothing here delays the takeover from a master that
is silent.

The first reason counts, in this order: ``nopreempt``, a planned hand-over, a data plane that is not ready, connections that are
not here yet (``preempt_when_synced``), a lower master that has not been there for ``preempt_delay``.

With ``preempt_failing_master`` a node whose tracker fails has the priority of the last resort, and ``nopreempt`` does not spare
such a master. Only the backup knows whether it is any better off: where both fail they are equals, and nothing moves.
"""

from __future__ import annotations

import enum

import msgspec

from relevo.model import VrrpInstance
from relevo.model.vrrp import PRIORITY_LAST_RESORT


class Waiting(enum.StrEnum):
    """Why a backup does not preempt. The values are names in status and metrics; they do not change."""

    NOPREEMPT = "nopreempt"
    HANDED_OVER = "handed_over"
    PLANE = "data_plane"
    SYNC = "connections"
    DELAY = "preempt_delay"


class Verdict(msgspec.Struct, frozen=True):
    """``waiting`` is ``None`` if the backup may preempt; ``message`` is a log line, empty if nothing changed."""

    waiting: Waiting | None
    message: str = ""


class Preemption:
    """The rule of one virtual router. ``synced`` and ``plane_ready`` are observations; a hand-over sets ``suppressed``."""

    def __init__(self, instance: VrrpInstance) -> None:
        self.instance = instance
        self.suppressed = False
        self.synced = False
        self.plane_ready = True
        self.waiting: Waiting | None = None
        self.lower_since: float | None = None  # when ``preempt_delay`` began
        self._sync_since: float | None = None  # when the wait for connections began

    def reset(self) -> None:
        """Restart the delays: there is no lower master any more."""
        self.waiting, self.lower_since, self._sync_since = None, None, None

    def end_delay(self) -> None:
        """Have a delay that runs begin anew later: something else is in the way now."""
        if self.waiting is Waiting.DELAY:
            self.reset()

    def consider(self, master: str, priority: int, now: float) -> Verdict:
        """Decide about an advert of lower ``priority`` that was received from ``master``."""
        before = self.waiting
        self.waiting = self._judge(priority, now)
        if self.waiting is None or self.waiting is before:
            return Verdict(self.waiting)
        return Verdict(self.waiting, self._message(self.waiting, master))

    def _judge(self, priority: int, now: float) -> Waiting | None:
        if not (self.instance.preempt or (self.instance.preempt_failing_master and priority == PRIORITY_LAST_RESORT)):
            self.reset()  # short failures do not add up to a delay
            return Waiting.NOPREEMPT
        if self.suppressed:
            return Waiting.HANDED_OVER
        if not self.plane_ready:
            return Waiting.PLANE
        if self._waits_for_connections(now):
            return Waiting.SYNC
        if self.lower_since is None:  # the delay begins when nothing else is in the way
            self.lower_since = now
        return Waiting.DELAY if now < self.lower_since + self.instance.preempt_delay_s else None

    def _waits_for_connections(self, now: float) -> bool:
        limit_s = self.instance.preempt_when_synced_s
        if not limit_s or self.synced:
            return False
        if self._sync_since is None:
            self._sync_since = now
        return now < self._sync_since + limit_s  # a master that cannot send its connections must not stay for ever

    def _message(self, waiting: Waiting, master: str) -> str:
        name, instance = self.instance.name, self.instance
        match waiting:
            case Waiting.PLANE:
                return f"({name}) waits for its data plane before it takes over from {master}"
            case Waiting.SYNC:
                return f"({name}) waits for the connections of {master}, at most {instance.preempt_when_synced_s:g} secs"
            case Waiting.DELAY:
                return f"({name}) start preempt delay ({instance.preempt_delay_s:g} secs)"
            case _:
                return ""
