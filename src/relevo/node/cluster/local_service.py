"""Summarises the local service that a node's VIPs follow, for the status, the health rules and the hellos."""

from __future__ import annotations

from typing import Final

from relevo.fsm.fault_kinds import FaultKind
from relevo.model.problem_kinds import Kind
from relevo.model.readiness import MAX_NAME, Attachment, LocalService, LocalServiceState
from relevo.model.reason import Reason, ReasonKind, join_reasons
from relevo.model.server_states import Failure
from relevo.model.snapshot import InstanceSnapshot, Snapshot, TrackerSnapshot
from relevo.model.tracker_kinds import PassesOn, TrackerKind
from relevo.model.vrrp_state import VrrpState
from relevo.non_utf8 import truncate

MAX_REASON: Final = 100
"""Maximum size in bytes of a text that is sent in hellos."""
_WORST_FIRST: Final = list(LocalServiceState)
_SERVICES: Final = (TrackerKind.SCRIPT, TrackerKind.PROCESS)


def local_service(snapshot: Snapshot) -> LocalService | None:
    """Return the tracked script or process with the worst state; ``None`` if there is none."""
    trackers = (tracker for instance in snapshot.vrrp.instances for tracker in instance.trackers)
    services = [tracker for tracker in trackers if tracker.kind in _SERVICES]
    if not services:
        return None
    worst = min(services, key=lambda tracker: _WORST_FIRST.index(state_of(tracker)))
    state = state_of(worst)
    reason = "" if state is LocalServiceState.UP else _cause(worst)
    lacks_role = any(instance.is_standby for instance in snapshot.vrrp.instances)
    return LocalService(truncate(worst.name, MAX_NAME), state.value, truncate(reason, MAX_REASON), lacks_role)


def state_of(tracker: TrackerSnapshot) -> LocalServiceState:
    if tracker.value is None or (tracker.finding and tracker.finding.kind == ReasonKind.NOT_RUN):
        return LocalServiceState.UNKNOWN
    if tracker.has_other_role:
        return LocalServiceState.OTHER_ROLE
    return LocalServiceState.UP if bool(tracker.value) != tracker.reverse else LocalServiceState.DOWN


def _cause(tracker: TrackerSnapshot) -> str:
    """Return the finding without the description of the command or check, for which a line has no room."""
    if not tracker.finding:
        return ""
    if tracker.finding.kind not in (ReasonKind.RUN_FAILED, ReasonKind.CHECK_FAILED):
        return str(tracker.finding)
    match tracker.finding.values[-1]:
        case Reason(ReasonKind.OF, (Reason(Failure.WRONG_ROLE), detail)):
            return str(detail)
        case failure:
            return str(failure)


def failed_services(instance: InstanceSnapshot, passes_on: PassesOn) -> Reason | None:
    """Return the failures of the scripts with this setting, each with its finding. Another role is no failure."""
    failures = []
    for tracker in instance.trackers:
        if tracker.passes_on != passes_on or tracker.has_other_role:
            continue
        is_role_unknown = passes_on is PassesOn.ONE_NODE and tracker.value is None and bool(tracker.finding)
        if tracker.value == 0 or is_role_unknown:
            failure = Reason((FaultKind.ROLE_UNKNOWN if is_role_unknown else FaultKind.SCRIPT_FAILED).value, (tracker.name,))
            failures.append(Reason(ReasonKind.OF, (failure, tracker.finding)) if tracker.finding else failure)
    return join_reasons(failures) if failures else None


def takeover_obstacle(snapshot: Snapshot) -> str:
    """Return why this node could not serve the VIPs of one of its instances; empty if it could, or only has another role."""
    for instance in snapshot.vrrp.instances:
        reason = failed_services(instance, PassesOn.ALL_NODES) or failed_services(instance, PassesOn.ONE_NODE)
        if reason:
            return truncate(str(reason), MAX_REASON)
        if instance.state == VrrpState.FAULT and not instance.is_standby:
            return truncate(f"{instance.name} is in FAULT state: {instance.reason}", MAX_REASON)
        for tracker in instance.trackers:
            if tracker.kind in _SERVICES and tracker.value == 0 and not (tracker.reverse or tracker.passes_on or tracker.fault):
                return truncate(f"{tracker.name} is down", MAX_REASON)
        if instance.state != VrrpState.MASTER and snapshot.attachments.get(instance.name) == Attachment.UNKNOWN:
            return truncate(f"{instance.name} cannot query its provider", MAX_REASON)
    unserved = (str(problem) for problem in snapshot.raised_problems if problem.kind is Kind.CANNOT_SERVE)
    return truncate(next(unserved, ""), MAX_REASON)
