"""Re-evaluates every virtual router after a change: the socket that it needs, its faults and priority, and whether it may start.

No dependencies are tracked. After any change everything is recomputed from the current context, and a state machine gets an input
only if its result differs. Sync groups are evaluated before their members, because a fault of one member is a fault of all.
"""

from __future__ import annotations

from collections.abc import Mapping

from relevo.fsm import sync_group, vrrp
from relevo.fsm.events import Log
from relevo.fsm.faults import GROUP_FAULT, Fault
from relevo.fsm.reporting import Symptom
from relevo.fsm.tracker import Standing
from relevo.fsm.vrrp import State
from relevo.model import VrrpInstance
from relevo.model.problems import Kind
from relevo.model.reason import Reason, Why
from relevo.model.vrrp import PRIORITY_LAST_RESORT, PRIORITY_OWNER
from relevo.node.vrrp.context import Situation
from relevo.node.vrrp.effects import Effect, InstanceNoticed
from relevo.node.vrrp.groups import judge
from relevo.node.vrrp.reconcile_addresses import with_static_last
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.virtual_routers import VirtualRouters


class Standings:
    """Updates each router's state machine with its current ``Standing``."""

    def __init__(self, situation: Situation, virtual_routers: VirtualRouters) -> None:
        self._situation = situation
        self._routers = virtual_routers

    def match_ports(self) -> list[Effect]:
        """Open and close sockets, so that each router has the one that it needs now."""
        situation = self._situation
        world, virtual = with_static_last(situation.world, situation.configuration.static), situation.virtual()
        effects: list[Effect] = []
        for router in situation.routers.values():
            # It has failed: do not retry immediately.
            backing_off = router.port.fault is not None and router.port.retry_at is not None
            too_late = situation.stopping and router.spec is None  # a stopping node opens no new socket
            effects += router.match_port(None if backing_off or too_late else router.wanted_spec(world, virtual))
        return effects

    def judge(self, now: float) -> list[Effect]:
        """Update the FAULT state of every group, and the faults and priority of every router; start those that are ready."""
        situation = self._situation
        world, virtual = with_static_last(situation.world, situation.configuration.static), situation.virtual()
        standings = {
            name: router.standing(world, virtual, situation.sources, situation.links, situation.faults)
            for name, router in situation.routers.items()
        }
        failed = self._routers.groups.failed(standings)
        effects: list[Effect] = []
        for name, group in self._routers.groups.machines.items():
            effects += self._match_group(group, now, has_fault=bool(failed[name]))
        for name, router in situation.routers.items():
            faults = standings[name].faults
            if self._routers.groups.others_failed(name, failed):
                faults += (GROUP_FAULT,)
            effects += self._match_machine(router, faults, self._priority(router.instance, standings), now)
        # Last: a state machine must have its faults before it starts, or it would be BACKUP for a moment.
        effects += self._stop_groups(now) if situation.stopping else self._start(now)
        return effects

    def _match_group(self, group: sync_group.SyncGroupMachine, now: float, *, has_fault: bool) -> list[Effect]:
        if self._situation.stopping or self._waits(group):
            return []
        before = group.state
        transitions = judge(group, now, has_fault=has_fault)[-1:]  # one that starts in FAULT was never BACKUP
        effects = self._routers.carry_orders(group, transitions, now)
        if group.state is not before:
            effects += self._routers.unite(group, now)  # members that joined meanwhile may be master
        return effects

    def _waits(self, group: sync_group.SyncGroupMachine) -> bool:
        """Whether a new group waits with its members for a tracker: no script must run for a state that none of them has."""
        if group.state is not State.INIT or not self._routers.resume.isdisjoint(group.members):
            return False
        routers = [self._situation.routers[name] for name in group.members]
        starting = all(router.machine.state is State.INIT for router in routers)
        return starting and any(self._situation.sources.awaited(router.instance) for router in routers)

    def _priority(self, instance: VrrpInstance, standings: Mapping[str, Standing]) -> int:
        """Return the priority to advertise. The priority is the only field in which an advert can signal a failure."""
        may_yield = instance.preempt_failing_master and instance.priority != PRIORITY_OWNER
        if may_yield and self._routers.groups.is_failing(instance.name, standings):
            return PRIORITY_LAST_RESORT
        return standings[instance.name].priority

    def _match_machine(self, router: Router, faults: tuple[Fault, ...], priority: int, now: float) -> list[Effect]:
        """Pass the priority and faults to a state machine if they have changed, and log the change."""
        machine, name = router.machine, router.instance.name
        effects: list[Effect] = []
        if machine.priority != priority:
            if machine.state is not State.INIT:  # the initial priority is not a change
                if router.instance.notify_priority_changes and machine.state in (State.MASTER, State.BACKUP):
                    effects.append(InstanceNoticed(name, f"{machine.state}_PRIORITY", priority))
                effects.append(Log(f"({name}) Changing effective priority from {machine.priority} to {priority}"))
            effects += self._routers.feed(router, vrrp.SetPriority(priority), now)
        if machine.faults != faults:
            effects += (Symptom(f"({name}) {fault}", kind=Kind.INSTANCE_FAULT) for fault in faults if fault not in machine.faults)
            effects += [Log(f"({name}) Fault cleared: {fault}") for fault in machine.faults if fault not in faults]
            effects += self._routers.feed(router, vrrp.SetFaults(faults), now)
        return effects

    def _start(self, now: float) -> list[Effect]:
        """Start the routers that have a socket or a fault, and that need not wait for a tracker."""
        effects: list[Effect] = []
        starting = {name: router for name, router in self._situation.routers.items() if router.machine.state is State.INIT}
        awaited = {
            name: self._situation.sources.awaited(router.instance)
            for name, router in starting.items()
            if name not in self._routers.resume  # a resuming master must not wait: a backup would take over meanwhile
        }
        for name, router in starting.items():
            tracker = self._routers.groups.awaited(name, awaited)
            if tracker and tracker != router.awaited:  # once for each tracker: this runs after every change
                router.machine.reason = Reason(Why.AWAITS_TRACKER, (tracker,))
                effects.append(Log(f"({name}) {router.machine.reason}"))
            router.awaited = tracker
            if not tracker and (router.opened or router.machine.faults):
                effects += self._routers.feed(router, vrrp.Start(resume=name in self._routers.resume), now)
                self._routers.resume -= {name}
        return effects

    def _stop_groups(self, now: float) -> list[Effect]:
        """Stop the groups whose members have all stopped."""
        routers = self._situation.routers
        effects: list[Effect] = []
        for group in self._routers.groups.machines.values():
            if all(routers[name].machine.state is State.INIT for name in group.members):
                effects += self._routers.report(group, sync_group.Symbol.STOP, "", now)
        return effects
