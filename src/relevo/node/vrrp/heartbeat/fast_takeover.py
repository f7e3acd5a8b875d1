"""Decides whether a backup may take over from a master whose heartbeats have stopped, and whether to fence it first.

A master *seems gone* if it received this node's heartbeats to the end, has sent no advert since, and its host either does not
reply to ARP or reports that the daemon's ports are closed. A node that cannot reach its witness trusts none of that, because it
may be the isolated one.

    the lost master     without ``fence_script``             with it
    seems gone          immediate takeover                   fencing, then takeover when the script has succeeded
    may be alive        VRRP's master-down time applies      fencing when adverts and heartbeats are missing for that time

``failover`` passes the ``Verdict`` to the router's state machine. ``quorum_and_fencing`` runs the script and stores its result.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from relevo.fsm.vrrp import State, Vouched
from relevo.model.reason import Reason, Why
from relevo.node.vrrp.context import Situation
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.heartbeat.peers import Other, Others
from relevo.node.vrrp.heartbeat.quorum_and_fencing import Proof
from relevo.node.vrrp.heartbeat.reachability_probe import RollCall
from relevo.node.vrrp.router import Router


class Verdict(NamedTuple):
    """The master to ``wait_for``, or the reason to ``take_over``; with neither, VRRP decides. ``fence`` runs the script."""

    wait_for: Vouched | None = None
    take_over: Reason | None = None
    fence: Sequence[Effect] = ()


class Succession:
    """Evaluates the masters in ``others.lost``. It adds to ``wake_at`` the times at which it must be called again."""

    def __init__(self, situation: Situation, others: Others, roll_call: RollCall, proof: Proof, wake_at: set[float]) -> None:
        self._situation = situation
        self._others = others
        self._roll_call = roll_call
        self._proof = proof
        self._wake_at = wake_at

    def update_lost(self, router: Router, now: float) -> None:
        """Forget a lost master that this router will not replace. With fencing, list one again whose adverts have returned."""
        name, machine = router.instance.name, router.machine
        if (lost := self._others.lost.get(name)) is not None:
            follows_another = lost.is_outlived_by_adverts(router) and router.advert_source != lost.stance.source
            # A node in FAULT cannot take over now. After it has recovered, it must not take over without the script.
            may_succeed = not machine.has_addresses if self._proof.fences else machine.state is State.BACKUP
            if follows_another or not may_succeed:
                del self._others.lost[name]
        elif self._proof.fences and (master := self._others.unheard_master(router, now)):
            self._others.lost[name] = master
            self._proof.forget(master.director.address)  # if it was powered off, it is back

    def judge(self, router: Router, now: float) -> Verdict:
        """Decide for a router whose master is lost and that has no other known master."""
        lost = self._others.lost[router.instance.name]
        if router.machine.state is not State.BACKUP:  # a node that cannot serve does not fence
            return Verdict(wait_for=_firmly(lost))
        if self._proof.fences:
            return self._judge_with_fencing(router, lost, now)
        if lost.is_deaf:
            # Its heartbeats stopped when its ARP entry for this node expired. Its adverts may continue: it cannot be preempted.
            return self._succeed(router, lost, now) if router.machine.defers else Verdict(wait_for=_firmly(lost))
        return self._succeed(router, lost, now) if self._seems_gone(router, lost) else Verdict()

    def _judge_with_fencing(self, router: Router, lost: Other, now: float) -> Verdict:
        director = lost.director
        if lost.still_advertises(router) and not lost.is_deaf:
            # Only heartbeats are blocked. Adverts carry its priority and allow preemption; when they stop, this router defers.
            return Verdict(wait_for=Vouched(lost.stance.source, 0))
        # Otherwise this node may have been dropping incoming packets, and may still be.
        has_listened = router.machine.since <= director.silent_since
        is_due = (has_listened and self._seems_gone(router, lost)) or self._is_overdue(router, lost, now)
        if self._proof.is_fenced(director.address):
            return self._succeed(router, lost, now)
        if is_due and not self._others.hears_adverts_of(director, self._situation.routers):
            return Verdict(wait_for=_firmly(lost), fence=self._proof.fence(director.address))
        return Verdict(wait_for=_firmly(lost))

    def _seems_gone(self, router: Router, lost: Other) -> bool:
        # A master that stopped receiving this node's heartbeats sent its fast adverts long ago, so their absence means nothing.
        if not lost.director.hears_us or lost.is_outlived_by_adverts(router):
            return False
        witnesses = self._roll_call.witnesses((router.instance.interface,))
        if witnesses and not self._roll_call.answers(witnesses):
            return False
        return lost.director.refused or self._roll_call.answers(self._roll_call.hosts_of(router.instance, lost.stance)) is False

    def _is_overdue(self, router: Router, lost: Other, now: float) -> bool:
        """Whether both channels have been silent for the master-down time. Adverts may have stopped long before heartbeats."""
        due = lost.director.silent_since + router.machine.master_down_s()
        if router.machine.defers and now < due:
            self._wake_at.add(due)
        return router.machine.defers and now >= due

    def _succeed(self, router: Router, lost: Other, now: float) -> Verdict:
        del self._others.lost[router.instance.name]
        silence = f"{now - lost.director.silent_since:.3g} s"
        return Verdict(take_over=Reason(Why.MASTER_SILENT, (lost.stance.source, silence, Reason(Why.SILENT_UNTOLD))))


def _firmly(master: Other) -> Vouched:
    """Return the instruction to wait for a master regardless of its priority."""
    return Vouched(master.stance.source, master.stance.priority, firm=True)
