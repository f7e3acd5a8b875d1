"""Hands a sync group over to a backup that reaches more clients on one of the group's networks, and fewer on none.

Such a backup gets no adverts on the network that is cut. But it cannot take over by itself: it hears the master on the other
networks, and the members of a group change state together. So the master gives way, as for ``relevo failover``::

    begin     every member gets ``HandOver``, and does not preempt its successor
    finish    when beats name the successor, the member gets ``Restore``; from then on its lesser reach keeps it backup
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

from relevo.fsm import vrrp
from relevo.fsm.split_brain_arbitration import Precedence, precedence
from relevo.fsm.vrrp import State
from relevo.node.vrrp.context import Situation
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.heartbeat.partition_status import Stances
from relevo.node.vrrp.heartbeat.peers import Others
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.virtual_routers import VirtualRouters

HAND_OVER_AGAIN_S: Final = 600.0
"""Between two hand-overs of a sync group. With cuts at several nodes the group may come back, and would go round for ever."""


class GroupHandOver:
    """The hand-overs that this node has begun by itself."""

    def __init__(self, situation: Situation, routers: VirtualRouters, others: Others, stances: Stances) -> None:
        self._situation = situation
        self._routers = routers
        self._others = others
        self._stances = stances
        self._unfinished: set[str] = set()  # the names of members
        self._begun_at: dict[str, float] = {}  # by group

    def begin(self, now: float) -> list[Effect]:
        """Hand over every group for which a backup is better placed."""
        effects: list[Effect] = []
        for group in self._routers.groups.machines.values():
            members = [self._situation.routers[name] for name in group.members]
            if len(members) < 2 or any(member.machine.state is not State.MASTER for member in members):
                continue
            if now - self._begun_at.get(group.name, -math.inf) < HAND_OVER_AGAIN_S:
                continue
            verdicts = {serves for member in members for serves in self._against_backups(member)}
            if Precedence.THEIRS in verdicts and verdicts.isdisjoint((Precedence.OURS, Precedence.OPEN)):
                self._unfinished.update(group.members)
                self._begun_at[group.name] = now
                for member in members:
                    effects += self._routers.feed(member, vrrp.HandOver(), now)
        return effects

    def finish(self, router: Router, now: float) -> list[Effect]:
        """Let a member preempt again. Without beats of its successor it stays backup: it could not learn that the cut is over."""
        name, state = router.instance.name, router.machine.state
        if name not in self._unfinished or state is State.HANDING_OVER:
            return []
        if state is State.BACKUP and self._others.rival(router) is None:
            return []
        self._unfinished.remove(name)
        self._stances.outreached.add(name)  # its successor's adverts may still come
        return self._routers.feed(router, vrrp.Restore(), now)

    def _against_backups(self, master: Router) -> Iterator[Precedence]:
        """Yield who should serve, for each backup that has found a cut on the network of this master."""
        if master.instance.name not in self._others.numbers:
            yield Precedence.OPEN  # beats do not cover this router
            return
        for director, stance in self._others.of(master):
            has_found_cut = stance.misses_adverts or stance.reach is not None
            if director.is_mutual and stance.priority and has_found_cut:
                serves = precedence(self._stances.of(master), stance, hears_us=True)
                # A backup that gets the adverts is no reason to hand over, but its lesser reach is a reason against it.
                if stance.misses_adverts or serves is not Precedence.THEIRS:
                    yield serves
