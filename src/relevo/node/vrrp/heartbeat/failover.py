"""Controls the virtual routers using the heartbeats that nodes exchange in addition to VRRP adverts (``fsm.heartbeat``).

With adverts alone, a backup cannot distinguish a dead master from filtered adverts. Heartbeats are a second channel:

    adverts   heartbeats   master's host (ARP)   a backup
    arrive    any          any                   follows VRRP
    none      arrive       any                   stays or takes over, as ``fsm.split_brain_arbitration`` decides on both sides
    none      none         no reply              takes over immediately
    none      none         replies               waits as in VRRP: the daemon may be stalled while its kernel forwards

This module decides the second row, and ``fast_takeover`` the last two. Inputs only update the known state. ``match`` derives
every decision from that state again, and passes one of three inputs to a router's state machine:

    SetVouched    this master is alive: wait for it, even without adverts (the state machine then *defers*)
    Released      stop waiting
    Outranked     step down in favour of another master

A state machine that gets none of them follows VRRP, so missing information gives the same behaviour as without heartbeats.
"""

from __future__ import annotations

import math
from typing import ClassVar, Final

from relevo.fsm import vrrp
from relevo.fsm.heartbeat import BEAT_S, LATE_S, SHORTEST_LOSS_S, Heard
from relevo.fsm.split_brain_arbitration import Precedence, outranks
from relevo.fsm.vrrp import State
from relevo.model.problems import Mishap
from relevo.model.reason import Reason, Why
from relevo.node.vrrp.context import Situation
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.garp import Announcements
from relevo.node.vrrp.heartbeat.fast_adverts import Signs
from relevo.node.vrrp.heartbeat.fast_takeover import Succession
from relevo.node.vrrp.heartbeat.partition_status import Stances
from relevo.node.vrrp.heartbeat.peers import Other, Others
from relevo.node.vrrp.heartbeat.quorum_and_fencing import Proof
from relevo.node.vrrp.heartbeat.reachability_probe import RollCall
from relevo.node.vrrp.heartbeat.sync_group_failover import GroupHandOver
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.virtual_routers import VirtualRouters
from relevo.wire.heartbeat import MAX_STANCES

GRACE_S: Final = LATE_S + 0.05
"""Time for adverts to resolve two masters: in each takeover the previous master's last heartbeat may still be in flight."""
TURN_S: Final = 0.1
"""Delay per preferred backup. The skew time would not order the backups, as each loses the master at a different time."""


class SecondWay:
    """The component that acts on heartbeats. A router's competing master is the best peer that reports itself as its master."""

    INPUTS: ClassVar[tuple[type, ...]] = (Heard,)

    def __init__(self, situation: Situation, routers: VirtualRouters, announcements: Announcements) -> None:
        self._situation = situation
        self._routers = routers
        self._announcements = announcements
        self._grace_ends_at: dict[str, float] = {}  # by master that has a competing master
        self._wake_at: set[float] = set()  # when a grace period or a wait ends, and ``match`` must run again

        self.others = Others()  # the state that the peers report
        self.roll_call = RollCall(situation)  # which hosts reply to ARP
        self.proof = Proof(situation, self.roll_call, self.others.directors)  # behaviour after losing the peers
        self.signs = Signs(situation, routers, announcements, self.others)  # liveness packets when heartbeats fail
        self._stances = Stances(situation, self.others, self.roll_call, self.proof)  # the state that this node reports
        self._succession = Succession(situation, self.others, self.roll_call, self.proof, self._wake_at)
        self._group_hand_over = GroupHandOver(situation, routers, self.others, self._stances)

    def configure(self, now: float) -> list[Effect]:
        """Apply the current configuration, and warn about the routers that heartbeats do not cover."""
        configuration = self._situation.configuration
        self.others.configure(configuration)
        self.proof.configure(now)
        covered = self.others.numbers
        self._grace_ends_at = {name: at for name, at in self._grace_ends_at.items() if name in covered}
        left_out = []
        for name, router in self._situation.routers.items():
            if name in covered:
                router.machine.missed_after_s = SHORTEST_LOSS_S
            else:
                router.machine.missed_after_s = math.inf
                router.machine.vouched = None  # ``match`` skips this router, which would wait for a dead master for ever
                left_out.append(name)
        return self._warn_of_uncovered(left_out) if configuration.directors.addresses and left_out else []

    def _warn_of_uncovered(self, routers: list[str]) -> list[Effect]:
        names = f"{routers[0]} and {len(routers) - 1} more" if len(routers) > 1 else routers[0]
        limits = f"at most {MAX_STANCES} instances with a unique VRID and address, and signed instances only with directors_key"
        text = f"The master of {names} is elected by VRRP adverts only: heartbeats cover {limits}"
        return self._situation.warn_once(("beats", ""), text, Mishap.ADVICE)

    def receive(self, heard: Heard, now: float) -> list[Effect]:
        """Record an update about a peer. The next ``match`` acts on it."""
        former = self.others.hear(heard)
        if former is not None and former.is_mutual and not heard.is_mutual:
            self.signs.hurry(now)  # the peer is about to lose this node
            self.roll_call.doubt(now)
        return []

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return min(self._wake_at, default=None)

    def expire(self, now: float) -> list[Effect]:
        """Make the engine call ``match`` if a grace period or a wait is over."""
        if over := {at for at in self._wake_at if at <= now}:
            self._wake_at -= over
            self._situation.unsettled = True
        return []

    def match(self, now: float) -> list[Effect]:
        """Evaluate every router against the current state; then probe for missing information, and update the heartbeats."""
        if not self.others.numbers and not self._stances.has_published:
            return []
        routers = [self._situation.routers[name] for name in self.others.numbers]
        effects: list[Effect] = []
        for router in routers:
            self._succession.update_lost(router, now)
            effects += self._group_hand_over.finish(router, now)
            if router.machine.has_addresses:
                effects += self._judge_master(router, now)
            if not router.machine.has_addresses:  # no ``else``: it may have just stepped down
                self._grace_ends_at.pop(router.instance.name, None)
            effects += self._judge_backup(router, now)
        effects += self._group_hand_over.begin(now)
        self._stances.call_roll(routers, now)
        self.signs.match(now)
        return effects + self._stances.publish(routers)

    # -- master: decide whether to step down -------------------------------------------------------------------

    def _judge_master(self, router: Router, now: float) -> list[Effect]:
        """Compare a master with its competing master, if their adverts have not resolved the conflict within ``GRACE_S``."""
        name, rival = router.instance.name, self.others.rival(router)
        if rival is None:
            had_two_masters = self._grace_ends_at.pop(name, math.inf) <= now
            if had_two_masters:  # the neighbours may have received the other master's announcement last
                self._announcements.all(router, router.instance.garp.repeat, now)
            return []
        if name not in self._grace_ends_at:
            self._grace_ends_at[name] = now + GRACE_S
            self._wake_at.add(now + GRACE_S)
        if now < self._grace_ends_at[name]:
            return []
        return self._give_way_if_outranked(router, rival, now)

    def _give_way_if_outranked(self, router: Router, rival: Other, now: float) -> list[Effect]:
        serves, source = self._stances.who_serves(router, rival), rival.stance.source
        if router.machine.state is not State.MASTER:  # it has stepped down, and is waiting for the new master's advert
            why = Reason(Why.HANDED_OVER, (source,))
        elif serves is Precedence.THEIRS:
            why = Reason(Why.REACHES_MORE if rival.director.hears_us else Why.DEAF_MASTER, (source,))
        elif serves is Precedence.BY_PRIORITY and outranks(rival.stance, self._stances.of(router)):
            why = Reason(Why.MASTER_HIGHER, (source, str(rival.stance.priority)))
        else:
            return []
        if serves is Precedence.THEIRS:
            self._stances.outreached.add(router.instance.name)
        return self._routers.feed(router, vrrp.Outranked(source, rival.stance.priority, why), now)

    # -- backup: decide whether to wait or to take over --------------------------------------------------------

    def _judge_backup(self, router: Router, now: float) -> list[Effect]:
        """Pass the live master to a router. This runs in every state: the router may become backup before the next update."""
        name, machine, rival = router.instance.name, router.machine, self.others.rival(router)
        master, why_take_over = self._master_to_wait_for(router, rival)
        if master is None or not master.firm or machine.state is not State.BACKUP:
            self._stances.outreached.discard(name)
        needs_beats = machine.defers or name in self._stances.outreached or self.proof.fences
        if router.instance.advert_interval_s < BEAT_S and not needs_beats:
            master = None  # such adverts reveal a crash sooner than heartbeats, and the takeover must not wait for those
        has_no_master = master is None and rival is None
        if has_no_master and name in self.others.lost:
            return self._succeed(router, now)

        effects = self._vouch(router, master, now)
        if why_take_over is not None and machine.defers:
            self.roll_call.expect_clients(now)
            effects += self._release(router, why_take_over, now)
        elif has_no_master and self._master_has_given_up(router):
            why = Reason(Why.MASTER_GAVE_UP, (machine.master_address, Reason(Why.GAVE_UP_UNTOLD)))
            # Delay by one step: if the master's advert with priority 0 still arrives, that advert decides.
            effects += self._release(router, why, now, delay_s=TURN_S)
        return effects

    def _master_to_wait_for(self, router: Router, rival: Other | None) -> tuple[vrrp.Vouched | None, Reason | None]:
        """Return the live master to wait for, or else the reason to take over although a master is alive."""
        if rival is None:
            followed = self.others.followed(router)  # a third node reports its master's source, but not the priority
            return (vrrp.Vouched(followed, 0, firm=router.machine.defers) if followed else None), None
        serves, source = self._stances.who_serves(router, rival), rival.stance.source
        if serves is Precedence.OURS:
            return None, Reason(Why.REACHES_LESS, (source,))
        if serves is Precedence.BOTH:
            return None, Reason(Why.NO_SIDE_KNOWN, (source,))
        # Firm also while it is OPEN: a higher priority must not preempt until it is known which node reaches the clients.
        return vrrp.Vouched(source, rival.stance.priority, firm=serves is not Precedence.BY_PRIORITY), None

    def _master_has_given_up(self, router: Router) -> bool:
        """Whether the heartbeats of a router's last master report that it has stepped down; its final advert may have been
        lost.
        """
        machine = router.machine
        stances = (other.stance for other in self.others.of(router) if other.stance.source == machine.master_address)
        return any(machine.defers or not stance.priority for stance in stances)

    def _succeed(self, router: Router, now: float) -> list[Effect]:
        """Make a router whose master is lost wait or take over."""
        verdict = self._succession.judge(router, now)
        effects = [*verdict.fence, *self._vouch(router, verdict.wait_for, now)]
        if verdict.take_over is not None:
            effects += self._release(router, verdict.take_over, now)
        return effects

    def _vouch(self, router: Router, master: vrrp.Vouched | None, now: float) -> list[Effect]:
        return [] if master == router.machine.vouched else self._routers.feed(router, vrrp.SetVouched(master), now)

    def _release(self, router: Router, why: Reason, now: float, delay_s: float = 0.0) -> list[Effect]:
        """Let a backup take over, after a delay for each preferred backup."""
        ours = self._stances.of(router)
        better_backups = sum(not other.stance.master and outranks(other.stance, ours) for other in self.others.of(router))
        return self._routers.feed(router, vrrp.Released(TURN_S * better_backups + delay_s, why), now)
