"""Fails a sync group over to a backup that reaches more clients on one of the group's networks, and fewer on none.

Such a backup receives no adverts on the partitioned network. It cannot take over by itself, because it receives the master's
adverts on the other networks, and the members of a group change state together. The master therefore steps down, as for ``relevo
failover``::

    begin     every member gets ``BeginFailover``, and does not preempt the new master
    finish    when heartbeats name the new master, the member gets ``AllowPreemption``; its lower reach then keeps it backup
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

from relevo.fsm import vrrp
from relevo.fsm.split_brain_arbitration import Precedence, precedence
from relevo.fsm.vrrp import State
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.heartbeat.partition_status import PartitionStatus
from relevo.node.vrrp.heartbeat.peers import HeartbeatPeers
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.virtual_routers import VirtualRouters

MIN_FAILOVER_INTERVAL_S: Final = 600.0
"""Minimum time between two failovers of a sync group. With partitions at several nodes it could circulate for ever."""


class SyncGroupFailover:
    """The planned failovers that this node has started automatically."""

    def __init__(
        self, context: VrrpContext, routers: VirtualRouters, peers: HeartbeatPeers, partition_status: PartitionStatus
    ) -> None:
        self._context = context
        self._routers = routers
        self._peers = peers
        self._status = partition_status
        self._unfinished: set[str] = set()  # the names of members
        self._started_at: dict[str, float] = {}  # by group

    def begin(self, now: float) -> list[Effect]:
        """Fail over every group for which a backup has better reachability."""
        effects: list[Effect] = []
        for group in self._routers.groups.machines.values():
            members = [self._context.routers[name] for name in group.members]
            if len(members) < 2 or any(member.machine.state is not State.MASTER for member in members):
                continue
            if now - self._started_at.get(group.name, -math.inf) < MIN_FAILOVER_INTERVAL_S:
                continue
            results = {winner for member in members for winner in self._arbitrate_with_backups(member)}
            if Precedence.THEIRS in results and results.isdisjoint((Precedence.OURS, Precedence.PENDING)):
                self._unfinished.update(group.members)
                self._started_at[group.name] = now
                for member in members:
                    effects += self._routers.feed(member, vrrp.BeginFailover(), now)
        return effects

    def finish(self, router: Router, now: float) -> list[Effect]:
        """Let a member preempt again. Without the new master's heartbeats it stays backup: it could not detect the recovery."""
        name, state = router.instance.name, router.machine.state
        if name not in self._unfinished or state is State.HANDING_OVER:
            return []
        if state is State.BACKUP and self._peers.competing_master(router) is None:
            return []
        self._unfinished.remove(name)
        self._status.yielded_by_reach.add(name)  # the new master's adverts may still arrive
        return self._routers.feed(router, vrrp.AllowPreemption(), now)

    def _arbitrate_with_backups(self, master: Router) -> Iterator[Precedence]:
        """Yield the arbitration result for each backup that has detected a partition on this master's network."""
        if master.instance.name not in self._peers.numbers:
            yield Precedence.PENDING  # heartbeats do not cover this router
            return
        for peer, status in self._peers.instances_of(master):
            detects_partition = status.misses_adverts or status.reach is not None
            if peer.is_bidirectional and status.priority and detects_partition:
                winner = precedence(self._status.status_of(master), status, peer_receives_us=True)
                # A backup that receives the adverts never triggers a failover, but its lower reach can prevent one.
                if status.misses_adverts or winner is not Precedence.THEIRS:
                    yield winner
