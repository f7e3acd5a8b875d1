"""Re-evaluates every virtual router after a change: the socket that it needs, its faults and priority, and whether it may start.

No dependencies are tracked. After any change everything is recomputed from the current context, and a state machine gets an input
only if its result differs. Sync groups are evaluated before their members, because a fault of one member is a fault of all.
"""

from __future__ import annotations

from collections.abc import Mapping

from relevo.fsm import sync_group
from relevo.fsm.events import Log
from relevo.fsm.fault_kinds import GROUP_FAULT, Fault, FaultKind
from relevo.fsm.reporting import ProblemLog
from relevo.fsm.tracker_weights import TrackingResult
from relevo.fsm.vrrp.states_and_inputs import SetFaults, SetPriority, Start
from relevo.model import VrrpInstance
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason, ReasonKind
from relevo.model.vrrp import PRIORITY_LAST_RESORT, PRIORITY_OWNER
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import Effect, InstanceNoticed
from relevo.node.vrrp.reconcile_addresses import with_static_last
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.sync_groups import update_group_state
from relevo.node.vrrp.virtual_routers import VirtualRouters


class InstanceEvaluator:
    """Updates each router's state machine with its current ``TrackingResult``."""

    def __init__(self, context: VrrpContext, virtual_routers: VirtualRouters) -> None:
        self._context = context
        self._routers = virtual_routers

    def reconcile_sockets(self) -> list[Effect]:
        """Open and close sockets, so that each router has the one that it needs now."""
        context = self._context
        network, virtual = with_static_last(context.network, context.configuration.static), context.vips
        effects: list[Effect] = []
        for router in context.routers.values():
            # It has failed: do not retry immediately.
            backing_off = router.socket_backoff.fault is not None and router.socket_backoff.retry_at is not None
            too_late = context.stopping and router.spec is None  # a stopping node opens no new socket
            effects += router.reconcile_socket(None if backing_off or too_late else router.desired_socket(network, virtual))
            effects += router.send_delayed()
        return effects

    def evaluate(self, now: float) -> list[Effect]:
        """Update the FAULT state of every group, and the faults and priority of every router; start those that are ready."""
        context = self._context
        network, virtual = with_static_last(context.network, context.configuration.static), context.vips
        states = {
            name: router.evaluate(network, virtual, context.tracker_values, context.links, context.faults.get(name, ()))
            for name, router in context.routers.items()
        }
        for name, state in states.items():
            if state.faults:
                self._routers.cancel_resume(name)
        failed = self._routers.groups.failed(states)
        effects: list[Effect] = []
        for name, group in self._routers.groups.machines.items():
            effects += self._update_group(group, now, has_fault=bool(failed[name]))
        for name, router in context.routers.items():
            faults = states[name].faults
            if self._routers.groups.others_failed(name, failed):
                faults += (GROUP_FAULT,)
            router.machine.preemption.pending_tracker = context.tracker_values.first_without_result(router.instance.tracked)
            router.machine.preemption.refused_tracker = context.tracker_values.first_refused(router.instance.tracked)
            router.machine.preemption.in_maintenance = name in self._routers.standby.in_maintenance
            router.machine.preemption.awaits_checks = name in self._routers.standby.awaiting_checks
            router.machine.preemption.is_outdated = name in self._routers.standby.outdated
            router.machine.preemption.lacks_provider = name in self._routers.standby.without_provider
            router.machine.preemption.has_obstacle = name in self._routers.standby.obstructed
            effects += self._update_machine(router, faults, self._priority(router.instance, states), now)
        # Last: a state machine must have its faults before it starts, or it would be BACKUP for a moment.
        effects += self._stop_groups(now) if context.stopping else self._start(now)
        return effects

    def _update_group(self, group: sync_group.SyncGroupMachine, now: float, *, has_fault: bool) -> list[Effect]:
        if self._context.stopping or self._waits(group):
            return []
        before = group.state
        transitions = update_group_state(group, now, has_fault=has_fault)[-1:]  # one that starts in FAULT was never BACKUP
        if group.state is VrrpState.BACKUP and self._routers.resume.issuperset(group.members):
            transitions = []  # it is about to resume as master, so ``notify_backup`` must not run
        effects = self._routers.execute_commands(group, transitions, now)
        if group.state is not before:
            effects += self._routers.synchronise_group(group, now)  # members that joined meanwhile may be master
        return effects

    def _waits(self, group: sync_group.SyncGroupMachine) -> bool:
        """Whether a new group waits with its members: no script must run for a state that none of them has."""
        if any(map(self._routers.stalled.is_listening, group.members)):
            return True
        if group.state is not VrrpState.INIT or not self._routers.resume.isdisjoint(group.members):
            return False
        routers = [self._context.routers[name] for name in group.members]
        starting = all(router.machine.state is VrrpState.INIT for router in routers)
        return starting and any(self._context.tracker_values.pending_tracker(router.instance) for router in routers)

    def _priority(self, instance: VrrpInstance, states: Mapping[str, TrackingResult]) -> int:
        """Return the priority to advertise. The priority is the only field in which an advert can signal a failure."""
        may_yield = instance.preempt_failing_master and instance.priority != PRIORITY_OWNER
        tracker_fails = may_yield and self._routers.groups.is_failing(instance.name, states)
        machine = self._context.routers[instance.name].machine
        if tracker_fails or machine.cannot_serve or machine.preemption.in_maintenance:
            return PRIORITY_LAST_RESORT
        return states[instance.name].priority

    def _update_machine(self, router: Router, faults: tuple[Fault, ...], priority: int, now: float) -> list[Effect]:
        """Pass the priority and faults to a state machine if they have changed, and log the change."""
        machine, name = router.machine, router.instance.name
        effects: list[Effect] = []
        if machine.priority != priority:
            if machine.state is not VrrpState.INIT:  # the initial priority is not a change
                if router.instance.notify_priority_changes and machine.state in (VrrpState.MASTER, VrrpState.BACKUP):
                    effects.append(InstanceNoticed(name, f"{machine.state}_PRIORITY", priority))
                effects.append(Log(f"({name}) Changing effective priority from {machine.priority} to {priority}"))
            effects += self._routers.feed(router, SetPriority(priority), now)
        if machine.faults != faults:
            effects += (_log_line(name, fault) for fault in faults if fault not in machine.faults)
            effects += [Log(f"({name}) Fault cleared: {fault}") for fault in machine.faults if fault not in faults]
            effects += self._routers.feed(router, SetFaults(faults), now)
        return effects

    def _start(self, now: float) -> list[Effect]:
        """Start the routers that have a socket or a fault, and that need not wait for a tracker or for a peer's advert."""
        effects: list[Effect] = []
        starting = {name: router for name, router in self._context.routers.items() if router.machine.state is VrrpState.INIT}
        pending = {
            name: self._context.tracker_values.pending_tracker(router.instance)
            for name, router in starting.items()
            if name not in self._routers.resume  # a resuming master must not wait: a backup would take over meanwhile
        }
        for name, router in starting.items():
            if self._routers.stalled.is_listening(name):
                continue
            tracker = self._routers.groups.pending_tracker(name, pending)
            if tracker and tracker != router.pending_tracker:  # once for each tracker: this runs after every change
                router.machine.reason = Reason(ReasonKind.AWAITS_TRACKER, (tracker,))
                effects.append(Log(f"({name}) {router.machine.reason}"))
            router.pending_tracker = tracker
            if not tracker and (router.opened or router.machine.faults):
                effects += self._routers.feed(router, Start(resume=name in self._routers.resume), now)
                self._routers.resume -= {name}
        return effects

    def _stop_groups(self, now: float) -> list[Effect]:
        """Stop the groups whose members have all stopped."""
        routers = self._context.routers
        effects: list[Effect] = []
        for group in self._routers.groups.machines.values():
            if all(routers[name].machine.state is VrrpState.INIT for name in group.members):
                effects += self._routers.report(group, sync_group.Symbol.STOP, "", now)
        return effects


def _log_line(name: str, fault: Fault) -> Log:
    text = f"({name}) {fault}"
    return Log(text) if fault.kind is FaultKind.ROLE_MISSING else ProblemLog(text, kind=Kind.INSTANCE_FAULT)
