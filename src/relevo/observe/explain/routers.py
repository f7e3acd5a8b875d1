"""Explains the state of a VRRP instance or a BGP route.

    BACKUP for 2 min 5 s: preempted by 192.0.2.1 (priority 150).        state and reason
    Its priority is 80 = 100 -20 (check_nginx).                         tracker contributions
    The master is 192.0.2.1, with priority 150.                         current master and takeover conditions
    If the master stops advertising, this node takes over 3.69 s after the last advert.

These are followed by any dropped adverts, and by the effects and the findings of the trackers.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from relevo.model.snapshot import BgpRouteSnapshot, InstanceSnapshot, Snapshot, TrackerSnapshot
from relevo.model.tracker_kinds import PassesOn, TrackerKind
from relevo.model.vrrp_state import VrrpState
from relevo.observe.explain.sentence import RECENT_S, Sentence
from relevo.observe.wording import format_duration

WAITING: Final = {
    "nopreempt": "It does not preempt the lower-priority master because nopreempt is set.",
    "handed_over": "It does not preempt because of a planned failover; run relevo failover {name} --back to allow preemption.",
    "data_plane": "Preemption is delayed until the data plane is ready.",
    "local_service": "Preemption is delayed until the local service passes its check.",
    "connections": "Preemption is delayed until all of the master's connections are synchronised.",
    "preempt_delay": "Preemption is delayed by preempt_delay.",
    "outdated_configuration": "Preemption is delayed until this node has the newer configuration of the master.",
    "address_provider": "Preemption is delayed until the provider answers this node.",
    "cannot_forward": "Preemption is delayed until this node can forward its clients.",
    "checks": "Preemption is delayed until this node's first health checks have passed.",
    "tracker": "Preemption is delayed until every tracker has a result.",
}
"""Why a backup does not preempt a master of lower priority, by ``InstanceSnapshot.waiting``."""


def instance(router: InstanceSnapshot, snapshot: Snapshot) -> Iterator[Sentence]:
    """Explain the state of a virtual router. The state and its reason are always the first sentence."""
    now = snapshot.taken_at
    yield Sentence(
        "{state} for {time}: {reason}.",
        state=router.state,
        time=format_duration(now - router.since_at),
        reason=router.why or router.reason,
    )
    if router.took_over_at is not None and router.took_over != router.why:
        yield Sentence(
            "It last took over {time} ago: {reason}.", time=format_duration(now - router.took_over_at), reason=router.took_over
        )
    if router.not_set:
        yield Sentence("Not set in the kernel: {entries}.", entries=", ".join(router.not_set))
    if attachment := snapshot.attachments.get(router.name):
        yield Sentence("State of the VIPs at the provider: {state}.", state=attachment)
    yield _priority(router)
    yield from _next_transition(router, snapshot)
    yield from _dropped(router, now)
    for tracker in router.trackers:
        if tracker.fault or tracker.value is None:
            yield _tracked(tracker)
        if tracker.finding:
            yield Sentence("track_{kind} {name}: {finding}.", kind=tracker.kind, name=tracker.name, finding=tracker.finding)


def _priority(router: InstanceSnapshot) -> Sentence:
    if router.in_maintenance:
        return Sentence("It is in maintenance, with priority 1, until relevo failover --back.")
    if router.is_last_resort:
        return Sentence("Its priority is lowered to 1 during a local failure, so that a healthy node takes over.")
    contributions = [f"{tracker.contribution:+d} ({tracker.name})" for tracker in router.trackers if tracker.contribution]
    if not contributions:
        return Sentence("Its priority is {priority}.", priority=router.priority)
    total = " ".join([str(router.base_priority), *contributions])
    return Sentence("Its priority is {priority} = {sum}.", priority=router.priority, sum=total)


def _next_transition(router: InstanceSnapshot, snapshot: Snapshot) -> Iterator[Sentence]:
    """Describe the conditions for the instance's next state change."""
    match router.state:
        case VrrpState.MASTER:
            yield Sentence("It stays master until it fails or receives an advert with a higher priority.")
            yield _takeover_by_a_peer(router, snapshot)
        case VrrpState.BACKUP if router.master_address:
            master, priority = router.master_address, router.master_priority
            yield Sentence("The master is {master}, with priority {priority}.", master=master, priority=priority)
            if router.waiting in WAITING:
                yield Sentence(WAITING[router.waiting], name=router.name)
            elif router.priority > router.master_priority:  # its adverts no longer reset the timer (RFC 9568 §6.4.2)
                yield Sentence("This node will take over shortly because its priority is higher.")
            yield from _takeover_by_this_node(router)
        case VrrpState.BACKUP:
            down = _seconds(router.master_down_s)
            yield Sentence("No master has been detected yet; this node takes over after {time} without an advert.", time=down)
        case VrrpState.FAULT:
            if router.is_standby:
                yield Sentence("This is normal for a node without the role. It takes the VIPs when it gets the role.")
            else:
                faults = router.why or router.reason
                yield Sentence("It rejoins the election when the fault clears: {faults}.", faults=faults)
            if router.master_address:
                master, priority = router.master_address, router.master_priority
                yield Sentence("The master is {master}, with priority {priority}.", master=master, priority=priority)


def _seconds(seconds: float) -> str:
    return f"{seconds:.3g} s"


def _takeover_by_a_peer(router: InstanceSnapshot, snapshot: Snapshot) -> Sentence:
    """Describe what follows a crash of this master. A takeover is promised only if no sign suggests that the peers are down."""
    if any(tracker.passes_on == PassesOn.ONE_NODE for tracker in router.trackers):
        return Sentence("Another node takes over only when it has the role.")
    if router.no_successor:
        return Sentence("No peer can take over now: {reason}.", reason=router.no_successor)
    balancer, time = snapshot.balancer, _seconds(router.takeover_s or router.master_down_s)
    if balancer.unreachable_directors and not balancer.directors[1:]:
        peers = ", ".join(peer.name or peer.address for peer in balancer.unreachable_directors)
        return Sentence("It is unknown whether a backup would take over, because no hellos arrive from {peers}.", peers=peers)
    if router.takeover_by == "heartbeats":
        return Sentence("If this node crashes, a backup detects that by heartbeats and takes over within {time}.", time=time)
    if router.takeover_by == "fencing":
        return Sentence(
            "If this node crashes, a backup runs fence_script within {time}, and takes over if it succeeds.", time=time
        )
    if router.takeover_s in (None, router.master_down_s):
        return Sentence("If it stops advertising, a backup with the same settings takes over after {time}.", time=time)
    return Sentence("If it stops advertising, the backup with the highest priority takes over after {time}.", time=time)


def _takeover_by_this_node(router: InstanceSnapshot) -> Iterator[Sentence]:
    time, down = _seconds(router.takeover_s or router.master_down_s), _seconds(router.master_down_s)
    if router.takeover_by == "heartbeats":
        yield Sentence("If the master crashes, this node detects that by heartbeats and takes over within {time}.", time=time)
        yield Sentence("If only the master's daemon hangs, VRRP's master-down time of {time} applies.", time=down)
    elif router.takeover_by == "fencing":
        yield Sentence(
            "If the master crashes, this node runs fence_script within {time}, and takes over if it succeeds.", time=time
        )
    else:
        yield Sentence("If the master stops advertising, this node takes over {time} after the last advert.", time=down)


def _dropped(router: InstanceSnapshot, now: float) -> Iterator[Sentence]:
    """Report another node whose adverts are rejected: each of the two nodes then treats the other as down."""
    last = router.dropped
    if last is not None and now - last.at <= max(router.master_down_s, RECENT_S):  # the sender may still be active
        yield Sentence(
            "Adverts from {source} are being dropped, most recently {time} ago: {reason}.",
            source=last.source,
            time=format_duration(now - last.at),
            reason=last.reason,
        )
        yield Sentence("The sender may also be master; compare the two configurations with relevo pair.")


def _tracked(tracker: TrackerSnapshot) -> Sentence:
    """Explain a tracker that has no result or causes a fault."""
    values = {"kind": tracker.kind, "name": tracker.name}
    if tracker.value is None:
        return Sentence("track_{kind} {name} has no result and is ignored.", **values)
    if tracker.kind == TrackerKind.FILE:
        return Sentence("track_{kind} {name} has the value {number}, which causes FAULT state.", number=tracker.value, **values)
    if tracker.reverse:
        return Sentence("track_{kind} {name} is up, which causes FAULT state.", **values)
    return Sentence("track_{kind} {name} is down, which causes FAULT state.", **values)


def route(announced: BgpRouteSnapshot, now: float) -> Iterator[Sentence]:
    state = "ANNOUNCED" if announced.announced else "WITHHELD"
    yield Sentence("{state} for {time}.", state=state, time=format_duration(now - announced.since_at))
    if not announced.announced:
        yield Sentence("It will be announced when this condition clears: {reason}.", reason=announced.detail)
    elif not announced.neighbours:
        yield Sentence("It has not been exported to any BGP neighbour yet.")
    else:
        neighbours, prefix = ", ".join(announced.neighbours), announced.prefix
        yield Sentence("{prefix} is announced to {neighbours}.", neighbours=neighbours, prefix=prefix)
