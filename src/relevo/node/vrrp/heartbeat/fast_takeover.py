"""Decides whether a backup may take over from a master whose heartbeats have stopped, and whether to fence it first.

A master *seems gone* if it received this node's heartbeats to the end, has sent no advert since, and its host either does not
reply to ARP or reports that the daemon's ports are closed. A node that cannot reach its witness trusts none of that, because it
may be the isolated one.

    the lost master     without ``fence_script``             with it
    seems gone          immediate takeover                   fencing, then takeover when the script has succeeded
    may be alive        VRRP's master-down time applies      fencing when adverts and heartbeats are missing for that time

``failover`` passes the ``TakeoverDecision`` to the router's state machine. ``quorum_and_fencing`` runs the script and stores its
result.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from relevo.fsm.vrrp import ConfirmedMaster, State
from relevo.model.reason import Reason, Why
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.heartbeat.peers import HeartbeatPeers, PeerInstance
from relevo.node.vrrp.heartbeat.quorum_and_fencing import QuorumAndFencing
from relevo.node.vrrp.heartbeat.reachability_probe import ReachabilityProber
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext


class TakeoverDecision(NamedTuple):
    """The master to ``wait_for``, or the reason to ``take_over``; with neither, VRRP decides. ``fence`` runs the script."""

    wait_for: ConfirmedMaster | None = None
    take_over: Reason | None = None
    fence: Sequence[Effect] = ()


class FastTakeover:
    """Evaluates the masters in ``peers.lost``. It adds to ``wake_at`` the times at which it must be called again."""

    def __init__(
        self,
        context: VrrpContext,
        peers: HeartbeatPeers,
        prober: ReachabilityProber,
        quorum: QuorumAndFencing,
        wake_at: set[float],
    ) -> None:
        self._context = context
        self._peers = peers
        self._prober = prober
        self._quorum = quorum
        self._wake_at = wake_at

    def update_lost(self, router: Router, now: float) -> None:
        """Forget a lost master that this router will not replace. With fencing, list one again whose adverts have returned."""
        name, machine = router.instance.name, router.machine
        if (lost := self._peers.lost.get(name)) is not None:
            follows_another = lost.has_later_adverts(router) and router.advert_source != lost.status.source
            # A node in FAULT cannot take over now. After it has recovered, it must not take over without the script.
            may_take_over = not machine.has_addresses if self._quorum.fencing_enabled else machine.state is State.BACKUP
            if follows_another or not may_take_over:
                del self._peers.lost[name]
        elif self._quorum.fencing_enabled and (master := self._peers.master_without_heartbeats(router, now)):
            self._peers.lost[name] = master
            self._quorum.forget(master.peer.address)  # if it was powered off, it is back

    def decide(self, router: Router, now: float) -> TakeoverDecision:
        """Decide for a router whose master is lost and that has no other known master."""
        lost = self._peers.lost[router.instance.name]
        if router.machine.state is not State.BACKUP:  # a node that cannot serve does not fence
            return TakeoverDecision(wait_for=_wait_unconditionally(lost))
        if self._quorum.fencing_enabled:
            return self._decide_with_fencing(router, lost, now)
        if lost.drops_incoming:
            # Its heartbeats stopped when its ARP entry for this node expired. Its adverts may continue: it cannot be preempted.
            if router.machine.defers:
                return self._take_over(router, lost, now)
            return TakeoverDecision(wait_for=_wait_unconditionally(lost))
        return self._take_over(router, lost, now) if self._seems_gone(router, lost) else TakeoverDecision()

    def _decide_with_fencing(self, router: Router, lost: PeerInstance, now: float) -> TakeoverDecision:
        peer = lost.peer
        if lost.still_advertises(router) and not lost.drops_incoming:
            # Only heartbeats are blocked. Adverts carry its priority and allow preemption; when they stop, this router defers.
            return TakeoverDecision(wait_for=ConfirmedMaster(lost.status.source, 0))
        # Otherwise this node may have been dropping incoming packets, and may still be.
        was_receiving = router.machine.since <= peer.silent_since
        is_due = (was_receiving and self._seems_gone(router, lost)) or self._is_overdue(router, lost, now)
        if self._quorum.is_fenced(peer.address):
            return self._take_over(router, lost, now)
        if is_due and not self._peers.receives_adverts_from(peer, self._context.routers):
            return TakeoverDecision(wait_for=_wait_unconditionally(lost), fence=self._quorum.fence(peer.address))
        return TakeoverDecision(wait_for=_wait_unconditionally(lost))

    def _seems_gone(self, router: Router, lost: PeerInstance) -> bool:
        # A master that stopped receiving this node's heartbeats sent its fast adverts long ago, so their absence means nothing.
        if not lost.peer.hears_us or lost.has_later_adverts(router):
            return False
        witnesses = self._prober.witnesses((router.instance.interface,))
        if witnesses and not self._prober.any_reachable(witnesses):
            return False
        return lost.peer.refused or self._prober.any_reachable(self._prober.hosts_of(router.instance, lost.status)) is False

    def _is_overdue(self, router: Router, lost: PeerInstance, now: float) -> bool:
        """Whether both channels have been silent for the master-down time. Adverts may have stopped long before heartbeats."""
        due = lost.peer.silent_since + router.machine.master_down_s()
        if router.machine.defers and now < due:
            self._wake_at.add(due)
        return router.machine.defers and now >= due

    def _take_over(self, router: Router, lost: PeerInstance, now: float) -> TakeoverDecision:
        del self._peers.lost[router.instance.name]
        silence = f"{now - lost.peer.silent_since:.3g} s"
        why = Reason(Why.MASTER_TIMED_OUT, (lost.status.source, silence, Reason(Why.TIMEOUT_CAUSE_UNKNOWN)))
        return TakeoverDecision(take_over=why)


def _wait_unconditionally(master: PeerInstance) -> ConfirmedMaster:
    """Return the instruction to wait for a master regardless of its priority."""
    return ConfirmedMaster(master.status.source, master.status.priority, firm=True)
