"""Fails a sync group over to a backup that reaches more clients on one of the group's networks, and fewer on none.

Such a backup receives no adverts on the partitioned network. It cannot take over by itself, because it receives the master's
adverts on the other networks, and the members of a group change state together. The master therefore steps down, as for ``relevo
failover``::

    begin     every member gets ``HandOver``, and does not preempt the new master
    finish    when heartbeats name the new master, the member gets ``Restore``; its lower reach then keeps it backup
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
"""Minimum time between two failovers of a sync group. With partitions at several nodes it could circulate for ever."""


class GroupHandOver:
    """The planned failovers that this node has started automatically."""

    def __init__(self, situation: Situation, routers: VirtualRouters, others: Others, stances: Stances) -> None:
        self._situation = situation
        self._routers = routers
        self._others = others
        self._stances = stances
        self._unfinished: set[str] = set()  # the names of members
        self._begun_at: dict[str, float] = {}  # by group

    def begin(self, now: float) -> list[Effect]:
        """Fail over every group for which a backup has better reachability."""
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
        """Let a member preempt again. Without the new master's heartbeats it stays backup: it could not detect the recovery."""
        name, state = router.instance.name, router.machine.state
        if name not in self._unfinished or state is State.HANDING_OVER:
            return []
        if state is State.BACKUP and self._others.rival(router) is None:
            return []
        self._unfinished.remove(name)
        self._stances.outreached.add(name)  # the new master's adverts may still arrive
        return self._routers.feed(router, vrrp.Restore(), now)

    def _against_backups(self, master: Router) -> Iterator[Precedence]:
        """Yield the arbitration result for each backup that has detected a partition on this master's network."""
        if master.instance.name not in self._others.numbers:
            yield Precedence.OPEN  # heartbeats do not cover this router
            return
        for director, stance in self._others.of(master):
            has_found_cut = stance.misses_adverts or stance.reach is not None
            if director.is_mutual and stance.priority and has_found_cut:
                serves = precedence(self._stances.of(master), stance, hears_us=True)
                # A backup that receives the adverts never triggers a failover, but its lower reach can prevent one.
                if stance.misses_adverts or serves is not Precedence.THEIRS:
                    yield serves
