"""What every router is told after a change: the socket that it needs, its faults, its priority, and whether it may start.

Nobody keeps a list of what depends on what. After a change everything is judged anew from the situation as it is, and a router
that is as it was hears nothing. Groups come before their members: a fault of one is a fault of all.
"""

from __future__ import annotations

from relevo.machines import sync_group, vrrp
from relevo.machines.events import Log
from relevo.machines.faults import GROUP_FAULT, Fault
from relevo.machines.said import Symptom
from relevo.machines.vrrp import State
from relevo.model.problems import Kind
from relevo.model.reason import Reason, Why
from relevo.node.director.effects import Effect, InstanceNoticed
from relevo.node.director.groups import judge
from relevo.node.director.network import with_static_last
from relevo.node.director.router import Router
from relevo.node.director.situation import Situation
from relevo.node.director.virtual_routers import VirtualRouters


class Standings:
    """Compares each router with its ``Standing`` now, and tells its machine what is different."""

    def __init__(self, situation: Situation, virtual_routers: VirtualRouters) -> None:
        self._situation = situation
        self._routers = virtual_routers

    def match_ports(self) -> list[Effect]:
        """Open and close sockets, so that each router has the one that it needs now."""
        situation, effects = self._situation, list[Effect]()
        world, virtual = with_static_last(situation.world, situation.configuration.static), situation.virtual()
        for router in situation.routers.values():
            waits = router.port.fault is not None and router.port.retry_at is not None
            needless = situation.stopping and router.spec is None
            effects += router.match_port(None if waits or needless else router.wanted_spec(world, virtual))
        return effects

    def judge(self, now: float) -> list[Effect]:
        """Update the faults and priority of every router and the FAULT state of every group, and start who may start."""
        situation, effects = self._situation, list[Effect]()
        world, virtual = with_static_last(situation.world, situation.configuration.static), situation.virtual()
        standings = {
            name: router.standing(world, virtual, situation.sources, situation.links)
            for name, router in situation.routers.items()
        }
        failed = self._routers.groups.failed(standings)
        for name, group in self._routers.groups.machines.items():
            before = group.state
            if not situation.stopping:
                effects += self._routers.carry_orders(group, judge(group, bool(failed[name]), now), now)
            if group.state is not before:
                effects += self._routers.unite(group, now)  # members that joined meanwhile may be master
        for name, router in situation.routers.items():
            faults = standings[name].faults + ((GROUP_FAULT,) if self._routers.groups.others_failed(name, failed) else ())
            effects += self._match_machine(router, faults, standings[name].priority, now)
        return [*effects, *(self._stop_groups(now) if situation.stopping else self._start(now))]

    def _match_machine(self, router: Router, faults: tuple[Fault, ...], priority: int, now: float) -> list[Effect]:
        """Tell a machine its priority and faults, if they are others than before."""
        machine, name, effects = router.machine, router.instance.name, list[Effect]()
        if machine.priority != priority:
            if machine.state is not State.INIT:
                if router.instance.notify_priority_changes and machine.state in (State.MASTER, State.BACKUP):
                    effects.append(InstanceNoticed(name, f"{machine.state}_PRIORITY", priority))
                effects.append(Log(f"({name}) Changing effective priority from {machine.priority} to {priority}"))
            effects += self._routers.feed(router, vrrp.SetPriority(priority), now)
        if machine.faults != faults:
            effects += (Symptom(f"({name}) {fault}", kind=Kind.INSTANCE_FAULT) for fault in faults if fault not in machine.faults)
            effects += [Log(f"({name}) no longer: {fault}") for fault in machine.faults if fault not in faults]
            effects += self._routers.feed(router, vrrp.SetFaults(faults), now)
        return effects

    def _start(self, now: float) -> list[Effect]:
        """Start the routers that have a socket or a fault, and that need not wait for a tracker."""
        effects: list[Effect] = []
        starting = {name: router for name, router in self._situation.routers.items() if router.machine.state is State.INIT}
        awaited = {
            name: self._situation.sources.awaited(router.instance)
            for name, router in starting.items()
            if name not in self._routers.resume  # it is master already, and a backup would take over while it waits
        }
        for name, router in starting.items():
            tracker = self._routers.groups.awaited(name, awaited)
            if tracker and tracker != router.awaited:
                router.machine.reason = Reason(Why.AWAITS_TRACKER, (tracker,))
                effects.append(Log(f"({name}) {router.machine.reason}"))
            router.awaited = tracker
            if not tracker and (router.opened or router.machine.faults):
                effects += self._routers.feed(router, vrrp.Start(resume=name in self._routers.resume), now)
                self._routers.resume -= {name}
        return effects

    def _stop_groups(self, now: float) -> list[Effect]:
        """Report the groups as stopped of which no member runs."""
        routers = self._situation.routers
        ended = [
            group
            for group in self._routers.groups.machines.values()
            if all(routers[name].machine.state is State.INIT for name in group.members)
        ]
        return [effect for group in ended for effect in self._routers.report(group, sync_group.Symbol.STOP, "", now)]
