"""Decides whether a backup may preempt a master of lower priority, or why it must wait.

A backup preempts by ignoring the master's adverts until its master-down timer fires (RFC 9568 §6.4.2). While there is a reason to
wait, a lower-priority advert restarts that timer like any other advert. So nothing here delays the takeover from a master that
has stopped sending adverts.

The first reason that applies wins: ``nopreempt``, a planned failover, a data plane that is not ready or is failing, a failing
local service, incomplete connection sync, a ``preempt_delay`` that has not elapsed, an outdated configuration, a provider that
does not answer, a host that cannot forward, the first health checks after a start, and a tracker that has no result yet. An
instance in maintenance has the lowest priority, so it never preempts.

A script that Relevo refuses to run never has a result. This node may be failing, so it preempts only a master that shows a
failure of its own by lowering its priority.

With ``preempt_failing_master``, a node whose tracker fails advertises the last-resort priority, and is preempted even with
``nopreempt``. The backup makes this decision, because only it has its own tracker state: if both nodes fail, their priorities are
equal and there is no takeover.
"""

from __future__ import annotations

import enum

from relevo.model import VrrpInstance
from relevo.model.vrrp import DEFAULT_SYNC_WAIT_S, PRIORITY_LAST_RESORT


class PreemptionWait(enum.StrEnum):
    """Why a backup does not preempt. The values appear in status and metrics, and must not change."""

    NOPREEMPT = "nopreempt"
    HANDED_OVER = "handed_over"
    DATA_PLANE = "data_plane"
    LOCAL_SERVICE = "local_service"
    CONNECTIONS = "connections"
    PREEMPT_DELAY = "preempt_delay"
    TRACKER = "tracker"
    CHECKS = "checks"
    ADDRESS_PROVIDER = "address_provider"
    OUTDATED_CONFIGURATION = "outdated_configuration"
    CANNOT_FORWARD = "cannot_forward"


class Preemption:
    """The preemption state of one instance. A failover sets ``suppressed``, and the caller sets the other conditions."""

    def __init__(self, instance: VrrpInstance) -> None:
        self.instance = instance
        self.suppressed = False
        self.in_maintenance = False
        self.awaits_checks = False
        self.is_outdated = False
        self.lacks_provider = False
        self.has_obstacle = False
        self.may_be_outdated = False  # it has a role, but was not seen as a replica before
        self.synced = False
        self.plane_ready = True
        self.plane_failing = False
        self.service_failing = False  # a script with ``passes_on all_nodes`` fails, or has recovered too recently
        self.pending_tracker = ""  # a tracker without a result, which may still lower the priority
        self.refused_tracker = ""
        self._master = ""
        self._highest_priority = 0  # that this master has advertised
        self.waiting: PreemptionWait | None = None  # ``None`` if the backup may preempt
        self.lower_since: float | None = None  # when ``preempt_delay`` began
        self._sync_since: float | None = None  # when the wait for connection sync began

    @property
    def can_forward(self) -> bool:
        return self.plane_ready and not self.plane_failing

    @property
    def can_serve(self) -> bool:
        return self.can_forward and not self.service_failing

    def reset(self) -> None:
        """Restart the delays, because there is no lower-priority master any more."""
        self.waiting, self.lower_since, self._sync_since = None, None, None

    def record_priority(self, master: str, priority: int) -> None:
        if master != self._master or priority > self._highest_priority:
            self._master = master
            self._highest_priority = priority

    def evaluate(self, master: str, priority: int, now: float) -> str:
        """Update ``waiting`` for an advert of lower ``priority`` from ``master``; return a log line if it has a new reason."""
        self.record_priority(master, priority)
        before = self.waiting
        self.waiting = self._wait_reason(priority, now)
        return "" if self.waiting is before else self._message(master)

    def _wait_reason(self, priority: int, now: float) -> PreemptionWait | None:
        if not (self.instance.preempt or (self.instance.preempt_failing_master and priority == PRIORITY_LAST_RESORT)):
            self.reset()  # short failures do not add up to a delay
            return PreemptionWait.NOPREEMPT
        if self.suppressed:
            return PreemptionWait.HANDED_OVER
        if not self.can_forward:
            return PreemptionWait.DATA_PLANE
        if self.service_failing:
            return PreemptionWait.LOCAL_SERVICE
        master_fails = priority < self._highest_priority or priority == PRIORITY_LAST_RESORT
        needs_sync = self.instance.preempt_when_synced_s or (self.instance.has_keyed_sync and not master_fails)
        if needs_sync and self._waits_for_sync(now):
            return PreemptionWait.CONNECTIONS
        if self.lower_since is None:  # the delay begins when none of the reasons above applies
            self.lower_since = now
        if now < self.lower_since + self.instance.preempt_delay_s:
            return PreemptionWait.PREEMPT_DELAY
        if not master_fails and (reason := self._reason_to_keep_working_master()):
            return reason
        return PreemptionWait.TRACKER if self.pending_tracker else None

    def _reason_to_keep_working_master(self) -> PreemptionWait | None:
        if self.is_outdated:
            return PreemptionWait.OUTDATED_CONFIGURATION
        if self.lacks_provider:
            return PreemptionWait.ADDRESS_PROVIDER
        if self.has_obstacle:
            return PreemptionWait.CANNOT_FORWARD
        if self.awaits_checks:
            return PreemptionWait.CHECKS
        return PreemptionWait.TRACKER if self.refused_tracker or self.may_be_outdated else None

    @property
    def _sync_limit_s(self) -> float:
        """A master that cannot sync its connections must not block preemption forever."""
        return self.instance.preempt_when_synced_s or DEFAULT_SYNC_WAIT_S

    def _waits_for_sync(self, now: float) -> bool:
        if self.synced:
            return False
        if self._sync_since is None:
            self._sync_since = now
        return now < self._sync_since + self._sync_limit_s

    def _message(self, master: str) -> str:
        name, instance = self.instance.name, self.instance
        match self.waiting:
            case PreemptionWait.DATA_PLANE:
                return f"({name}) Waiting for the data plane before preempting {master}"
            case PreemptionWait.CONNECTIONS:
                return f"({name}) Waiting up to {self._sync_limit_s:g} secs for connection sync from {master} before preempting"
            case PreemptionWait.CHECKS:
                return f"({name}) Waiting for the first health checks to pass before preempting {master}"
            case PreemptionWait.OUTDATED_CONFIGURATION:
                return f"({name}) Not preempting {master}, because its configuration is newer than that of this node"
            case PreemptionWait.ADDRESS_PROVIDER:
                return f"({name}) Waiting for an answer of the provider before preempting {master}"
            case PreemptionWait.CANNOT_FORWARD:
                return f"({name}) Not preempting {master}, because this node cannot forward the clients of a virtual server"
            case PreemptionWait.PREEMPT_DELAY:
                return f"({name}) start preempt delay ({instance.preempt_delay_s:g} secs)"
            case PreemptionWait.TRACKER if self.refused_tracker:
                return f"({name}) Not preempting {master}, because {self.refused_tracker} cannot run"
            case PreemptionWait.TRACKER if self.may_be_outdated:
                return f"({name}) Not preempting {master}, because the primary on this node may have outdated data"
            case PreemptionWait.TRACKER:
                return f"({name}) Waiting for the first result of {self.pending_tracker} before preempting {master}"
            case _:
                return ""
