"""Controls the virtual routers using the heartbeats that nodes exchange in addition to VRRP adverts (``fsm.heartbeat``).

With adverts alone, a backup cannot distinguish a dead master from filtered adverts. Heartbeats are a second channel:

    adverts   heartbeats   master's host (ARP)   a backup
    arrive    any          any                   follows VRRP
    none      arrive       any                   stays or takes over, as ``fsm.split_brain_arbitration`` decides on both sides
    none      none         no reply              takes over immediately
    none      none         replies               waits as in VRRP: the daemon may be stalled while its kernel forwards

This module decides the second row, and ``fast_takeover`` the last two. Inputs only update the known state. ``evaluate`` derives
every decision from that state again, and passes one of three inputs to a router's state machine:

    SetConfirmedMaster    this master is alive: wait for it, even without adverts (the state machine then *defers*)
    EarlyTakeover         stop waiting
    PreferredMaster       step down in favour of another master

A state machine that gets none of them follows VRRP, so missing information gives the same behaviour as without heartbeats.
"""

from __future__ import annotations

import math
from typing import ClassVar, Final

from relevo.fsm import vrrp
from relevo.fsm.heartbeat import ECHO_TOLERANCE_S, HEARTBEAT_INTERVAL_S, SHORTEST_LOSS_S, PeerLiveness
from relevo.fsm.split_brain_arbitration import Precedence, outranks
from relevo.fsm.vrrp import State
from relevo.model.problem_kinds import IncidentKind
from relevo.model.reason import Reason, Why
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.garp import GarpScheduler
from relevo.node.vrrp.heartbeat.fast_adverts import FastAdverts
from relevo.node.vrrp.heartbeat.fast_takeover import FastTakeover
from relevo.node.vrrp.heartbeat.partition_status import PartitionStatus
from relevo.node.vrrp.heartbeat.peers import HeartbeatPeers, PeerInstance
from relevo.node.vrrp.heartbeat.quorum_and_fencing import QuorumAndFencing
from relevo.node.vrrp.heartbeat.reachability_probe import ReachabilityProber
from relevo.node.vrrp.heartbeat.sync_group_failover import SyncGroupFailover
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.virtual_routers import VirtualRouters
from relevo.wire.heartbeat import MAX_INSTANCES

GRACE_S: Final = ECHO_TOLERANCE_S + 0.05
"""Time for adverts to resolve two masters: in each takeover the previous master's last heartbeat may still be in flight."""
TAKEOVER_STAGGER_S: Final = 0.1
"""Delay per preferred backup. The skew time would not order the backups, as each loses the master at a different time."""


class HeartbeatFailover:
    """The component that acts on heartbeats. A router's competing master is the best peer that reports itself as its master."""

    INPUTS: ClassVar[tuple[type, ...]] = (PeerLiveness,)

    def __init__(self, context: VrrpContext, routers: VirtualRouters, announcements: GarpScheduler) -> None:
        self._context = context
        self._routers = routers
        self._announcements = announcements
        self._grace_ends_at: dict[str, float] = {}  # by master that has a competing master
        self._wake_at: set[float] = set()  # when a grace period or a wait ends, and ``evaluate`` must run again

        self.peers = HeartbeatPeers()  # the state that the peers report
        self.prober = ReachabilityProber(context)  # which hosts reply to ARP
        self.quorum = QuorumAndFencing(context, self.prober, self.peers.by_address)  # behaviour after losing the peers
        self.fast_adverts = FastAdverts(context, routers, announcements, self.peers)  # liveness packets when heartbeats fail
        self._status = PartitionStatus(context, self.peers, self.prober, self.quorum)  # the state that this node reports
        self._takeover = FastTakeover(context, self.peers, self.prober, self.quorum, self._wake_at)
        self._group_failover = SyncGroupFailover(context, routers, self.peers, self._status)

    def configure(self, now: float) -> list[Effect]:
        """Apply the current configuration, and warn about the routers that heartbeats do not cover."""
        configuration = self._context.configuration
        self.peers.configure(configuration)
        self.quorum.configure(now)
        covered = self.peers.numbers
        self._grace_ends_at = {name: at for name, at in self._grace_ends_at.items() if name in covered}
        uncovered = []
        for name, router in self._context.routers.items():
            if name in covered:
                router.machine.stall_detected_after_s = SHORTEST_LOSS_S
            else:
                router.machine.stall_detected_after_s = math.inf
                router.machine.confirmed_master = None  # ``evaluate`` skips it: it must not wait for a dead master for ever
                uncovered.append(name)
        return self._warn_of_uncovered(uncovered) if configuration.directors.addresses and uncovered else []

    def _warn_of_uncovered(self, routers: list[str]) -> list[Effect]:
        names = f"{routers[0]} and {len(routers) - 1} more" if len(routers) > 1 else routers[0]
        limits = f"at most {MAX_INSTANCES} instances with a unique VRID and address, and signed instances only with directors_key"
        text = f"The master of {names} is elected by VRRP adverts only: heartbeats cover {limits}"
        return self._context.warn_once(("beats", ""), text, IncidentKind.ADVICE)

    def receive(self, observed: PeerLiveness, now: float) -> list[Effect]:
        """Record an update about a peer. The next ``evaluate`` acts on it."""
        previous = self.peers.receive(observed)
        if previous is not None and previous.is_bidirectional and not observed.is_bidirectional:
            self.fast_adverts.start(now)  # the peer is about to lose this node
            self.prober.reprobe(now)
        return []

    def deadline(self) -> float | None:
        return min(self._wake_at, default=None)

    def expire(self, now: float) -> list[Effect]:
        """Make the engine call ``evaluate`` if a grace period or a wait is over."""
        if over := {at for at in self._wake_at if at <= now}:
            self._wake_at -= over
            self._context.needs_reconcile = True
        return []

    def evaluate(self, now: float) -> list[Effect]:
        """Evaluate every router against the current state; then probe for missing information, and update the heartbeats."""
        if not self.peers.numbers and not self._status.has_published:
            return []
        routers = [self._context.routers[name] for name in self.peers.numbers]
        effects: list[Effect] = []
        for router in routers:
            self._takeover.update_lost(router, now)
            effects += self._group_failover.finish(router, now)
            if router.machine.has_addresses:
                effects += self._evaluate_master(router, now)
            if not router.machine.has_addresses:  # no ``else``: it may have just stepped down
                self._grace_ends_at.pop(router.instance.name, None)
            effects += self._evaluate_backup(router, now)
        effects += self._group_failover.begin(now)
        self._status.update_probes(routers, now)
        self.fast_adverts.schedule_announcement(now)
        return effects + self._status.publish(routers)

    # -- master: decide whether to step down -------------------------------------------------------------------

    def _evaluate_master(self, router: Router, now: float) -> list[Effect]:
        """Compare a master with its competing master, if their adverts have not resolved the conflict within ``GRACE_S``."""
        name, competitor = router.instance.name, self.peers.competing_master(router)
        if competitor is None:
            had_two_masters = self._grace_ends_at.pop(name, math.inf) <= now
            if had_two_masters:  # the neighbours may have received the other master's announcement last
                self._announcements.announce_all(router, router.instance.garp.repeat, now)
            return []
        if name not in self._grace_ends_at:
            self._grace_ends_at[name] = now + GRACE_S
            self._wake_at.add(now + GRACE_S)
        if now < self._grace_ends_at[name]:
            return []
        return self._step_down_if_outranked(router, competitor, now)

    def _step_down_if_outranked(self, router: Router, competitor: PeerInstance, now: float) -> list[Effect]:
        winner, source = self._status.arbitrate(router, competitor), competitor.status.source
        if router.machine.state is not State.MASTER:  # it has stepped down, and is waiting for the new master's advert
            why = Reason(Why.HANDED_OVER, (source,))
        elif winner is Precedence.THEIRS:
            why = Reason(Why.BETTER_CONNECTIVITY if competitor.peer.hears_us else Why.ONE_WAY_MASTER, (source,))
        elif winner is Precedence.BY_PRIORITY and outranks(competitor.status, self._status.status_of(router)):
            why = Reason(Why.MASTER_HIGHER, (source, str(competitor.status.priority)))
        else:
            return []
        if winner is Precedence.THEIRS:
            self._status.yielded_by_reach.add(router.instance.name)
        return self._routers.feed(router, vrrp.PreferredMaster(source, competitor.status.priority, why), now)

    # -- backup: decide whether to wait or to take over --------------------------------------------------------

    def _evaluate_backup(self, router: Router, now: float) -> list[Effect]:
        """Pass the live master to a router. This runs in every state: the router may become backup before the next update."""
        name, machine, competitor = router.instance.name, router.machine, self.peers.competing_master(router)
        master, why_take_over = self._master_to_wait_for(router, competitor)
        if master is None or not master.firm or machine.state is not State.BACKUP:
            self._status.yielded_by_reach.discard(name)
        needs_heartbeats = machine.defers or name in self._status.yielded_by_reach or self.quorum.fencing_enabled
        if router.instance.advert_interval_s < HEARTBEAT_INTERVAL_S and not needs_heartbeats:
            master = None  # such adverts reveal a crash sooner than heartbeats, and the takeover must not wait for those
        has_no_master = master is None and competitor is None
        if has_no_master and name in self.peers.lost:
            return self._handle_lost_master(router, now)

        effects = self._set_live_master(router, master, now)
        if why_take_over is not None and machine.defers:
            self.prober.expect_clients(now)
            effects += self._allow_takeover(router, why_take_over, now)
        elif has_no_master and self._master_has_stepped_down(router):
            why = Reason(Why.MASTER_STEPPED_DOWN, (machine.master_address, Reason(Why.STEP_DOWN_CAUSE_UNKNOWN)))
            # Delay by one step: if the master's advert with priority 0 still arrives, that advert decides.
            effects += self._allow_takeover(router, why, now, delay_s=TAKEOVER_STAGGER_S)
        return effects

    def _master_to_wait_for(
        self, router: Router, competitor: PeerInstance | None
    ) -> tuple[vrrp.ConfirmedMaster | None, Reason | None]:
        """Return the live master to wait for, or else the reason to take over although a master is alive."""
        if competitor is None:
            followed = self.peers.master_of_third_node(router)  # a third node reports its master's source, but not the priority
            return (vrrp.ConfirmedMaster(followed, 0, firm=router.machine.defers) if followed else None), None
        winner, source = self._status.arbitrate(router, competitor), competitor.status.source
        if winner is Precedence.OURS:
            return None, Reason(Why.WORSE_CONNECTIVITY, (source,))
        if winner is Precedence.BOTH:
            return None, Reason(Why.CONNECTIVITY_UNKNOWN, (source,))
        # Firm also while it is PENDING: a higher priority must not preempt until it is known which node reaches the clients.
        return vrrp.ConfirmedMaster(source, competitor.status.priority, firm=winner is not Precedence.BY_PRIORITY), None

    def _master_has_stepped_down(self, router: Router) -> bool:
        """Whether the last master's heartbeats report that it has stepped down; its final advert may have been lost."""
        machine = router.machine
        statuses = (peer.status for peer in self.peers.instances_of(router) if peer.status.source == machine.master_address)
        return any(machine.defers or not status.priority for status in statuses)

    def _handle_lost_master(self, router: Router, now: float) -> list[Effect]:
        """Make a router whose master is lost wait or take over."""
        decision = self._takeover.decide(router, now)
        effects = [*decision.fence, *self._set_live_master(router, decision.wait_for, now)]
        if decision.take_over is not None:
            effects += self._allow_takeover(router, decision.take_over, now)
        return effects

    def _set_live_master(self, router: Router, master: vrrp.ConfirmedMaster | None, now: float) -> list[Effect]:
        unchanged = master == router.machine.confirmed_master
        return [] if unchanged else self._routers.feed(router, vrrp.SetConfirmedMaster(master), now)

    def _allow_takeover(self, router: Router, why: Reason, now: float, delay_s: float = 0.0) -> list[Effect]:
        """Let a backup take over, after a delay for each preferred backup."""
        ours = self._status.status_of(router)
        better_backups = sum(not peer.status.master and outranks(peer.status, ours) for peer in self.peers.instances_of(router))
        return self._routers.feed(router, vrrp.EarlyTakeover(TAKEOVER_STAGGER_S * better_backups + delay_s, why), now)
