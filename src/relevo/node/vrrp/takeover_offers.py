"""Moves the VIPs from a master that has failed or is in maintenance to a peer that can serve them.

Backups send no adverts, so a master cannot know whether there is such a peer. It therefore stays master, with the last-resort
priority, and repeatedly offers the VIPs: it sends priority 0, and no advert for the longest skew time. Every VRRP implementation
takes over after priority 0, even with ``nopreempt``. A backup that is failing too lets the offer pass.
"""

from __future__ import annotations

from typing import ClassVar, Final

from relevo.fsm.reporting import ProblemLog
from relevo.fsm.vrrp.states_and_inputs import OfferTakeover
from relevo.model.extensions import Extension
from relevo.model.problem_kinds import Kind
from relevo.model.vrrp import PRIORITY_LAST_RESORT, PRIORITY_OWNER
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.inputs import PlaneFailing
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.virtual_routers import VirtualRouters
from relevo.wire.heartbeat import InstanceStatus

OFFER_INTERVAL_S: Final = 5.0
"""Interval between offers. A peer may start or recover at any time, and with ``nopreempt`` it needs an offer to take over."""


class TakeoverOffers:
    INPUTS: ClassVar[tuple[type, ...]] = (PlaneFailing,)

    def __init__(self, context: VrrpContext, routers: VirtualRouters, failing: PlaneFailing) -> None:
        self.failing = failing
        self._context = context
        self._routers = routers
        self._offering: set[str] = set()
        self._offer_at: float | None = None
        self._no_better_peer: set[str] = set()  # in maintenance, and the last offer went to a peer of last resort

    def receive(self, observed: PlaneFailing, now: float) -> list[Effect]:
        self.failing = observed
        return self.configure(now)

    def configure(self, now: float) -> list[Effect]:
        """Mark the affected routers, before their priorities are evaluated."""
        routers, effects = self._context.routers, list[Effect]()
        failing = self.failing.instances if Extension.PLANE_FAILOVER in self._context.extensions else frozenset()
        for name, router in routers.items():
            machine, members = router.machine, self._routers.groups.members_with(name)
            # An address owner cannot release its own address, and a sync group moves only as a whole.
            is_affected = not failing.isdisjoint(members) and all(
                routers[member].instance.priority != PRIORITY_OWNER for member in members
            )
            has_failed = is_affected and self.failing.has_failed
            if has_failed and not machine.plane_failed:
                text = f"({name}) The data plane has failed: leaving the VIPs to any peer that can forward"
                effects.append(ProblemLog(text, kind=Kind.PLANE_FAILED))
            machine.preemption.plane_failing, machine.plane_failed = is_affected, has_failed
        self._offering = set()
        self.evaluate(now)
        return effects

    def evaluate(self, now: float) -> None:
        """Make an offer at once if a further router cannot serve."""
        previous = self._offering
        self._offering = set()
        for name, router in self._context.routers.items():
            machine = router.machine
            if not machine.preemption.in_maintenance:
                self._no_better_peer.discard(name)
            elif name in previous and machine.state is VrrpState.BACKUP and machine.master_priority == PRIORITY_LAST_RESORT:
                self._no_better_peer.add(name)
            if machine.cannot_serve or self._leaves_for_maintenance(router):
                self._offering.add(name)
        if not self._offering:
            self._offer_at = None
        elif self._offering - previous:
            self._offer_at = now

    def _leaves_for_maintenance(self, router: Router) -> bool:
        """Whether a master in maintenance offers the VIPs. Two such nodes must not pass them back and forth."""
        if router.machine.state is not VrrpState.MASTER or not router.machine.preemption.in_maintenance:
            return False
        if statuses := self._context.live_statuses(router):
            return any(map(_can_relieve, statuses))
        return router.instance.name not in self._no_better_peer

    def deadline(self) -> float | None:
        return self._offer_at

    def expire(self, now: float) -> list[Effect]:
        if self._offer_at is None or now < self._offer_at:
            return []
        self._offer_at = now + OFFER_INTERVAL_S
        routers, effects = self._context.routers, list[Effect]()
        for name, router in routers.items():
            if name in self._offering:  # a backup takes over all members of a group at once, so all wait equally long
                wait_s = max(routers[member].machine.failover_wait_s() for member in self._routers.groups.members_with(name))
                effects += self._routers.feed(router, OfferTakeover(wait_s), now)
        return effects


def _can_relieve(status: InstanceStatus) -> bool:
    return status.priority > PRIORITY_LAST_RESORT and status.can_serve is not False
