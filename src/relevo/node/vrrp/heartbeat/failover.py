"""Applies the heartbeat decision to the instances: gathers the evidence, and executes the action of ``decision.decide``.

``evaluate`` derives everything from the current state again, whenever the engine reconciles. A state machine that gets no input
from here follows VRRP, so missing information gives the same behaviour as without heartbeats.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection
from typing import ClassVar, Final

from msgspec.structs import replace

from relevo.fsm.base import NextUpdate, earliest
from relevo.fsm.evidence import tolerated_carrier_loss_s, tolerated_silence_s
from relevo.fsm.fault_kinds import Fault, FaultKind
from relevo.fsm.heartbeat import (
    DOUBTED_AFTER,
    ECHO_TOLERANCE_S,
    LOST_AFTER_S,
    POLL_INTERVAL_S,
    SHORTEST_LOSS_S,
    Liveness,
    PeerLiveness,
)
from relevo.fsm.preemption import Preemption
from relevo.fsm.reporting import set_problems
from relevo.fsm.vrrp.states_and_inputs import AdvertReceived, EarlyTakeover
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.reason import Reason, ReasonKind
from relevo.model.subject import SubjectKind, owners
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.arp_prober import ArpProber
from relevo.node.vrrp.effects import Effect, PublishInstanceStatus, SecondMasterEnded
from relevo.node.vrrp.garp import GarpScheduler
from relevo.node.vrrp.heartbeat.client_network import ClientNetwork
from relevo.node.vrrp.heartbeat.decision import Action, decide
from relevo.node.vrrp.heartbeat.established_master import EstablishedMaster
from relevo.node.vrrp.heartbeat.evidence import EvidenceCollector
from relevo.node.vrrp.heartbeat.fencing import Fencing
from relevo.node.vrrp.heartbeat.last_candidate import LastCandidate, has_given_up, select_successor
from relevo.node.vrrp.heartbeat.peer_instances import Key, PeerInstance, covered_instances, published_priority
from relevo.node.vrrp.heartbeat.quorum import Quorum
from relevo.node.vrrp.inputs import Fenced, Stalled
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.virtual_routers import VirtualRouters
from relevo.wire.heartbeat import MAX_INSTANCES, InstanceStatus
from relevo.wire.vrrp import PRIORITY_STOP, Advert

FRESH_STATUS_S: Final = (DOUBTED_AFTER + 2) * POLL_INTERVAL_S
"""Seconds after a stall within which each peer either replies to a poll with its current status, or is doubted."""
QUEUED_GARP_S: Final = 1.0
"""Seconds for which a peer's gratuitous ARP may wait in a queue, and so arrive after the announcement that corrects it."""


class HeartbeatFailover:
    INPUTS: ClassVar[tuple[type, ...]] = (PeerLiveness, Fenced, Stalled)

    def __init__(self, context: VrrpContext, routers: VirtualRouters, announcements: GarpScheduler, prober: ArpProber) -> None:
        self._context = context
        self._routers = routers
        self._announcements = announcements
        self._update = NextUpdate()
        self.network = ClientNetwork(context, prober)
        self.quorum = Quorum(context, self.network, self._update)
        self.fencing = Fencing(context, self.network, self._update)
        self.evidence = EvidenceCollector(context, routers.groups, self.network, self._update)
        self._last_candidate = LastCandidate(context, routers, self._update)
        self._established = EstablishedMaster(context, self.network, self.evidence, self._update)
        self._fast_adverts = FastAdverts(context)
        self._bidirectional: dict[str, float] = {}  # since when, by peer
        # By instance whose wait was shortened: when VRRP alone would take over, and whether the master is unreachable.
        self._vrrp_takeovers: dict[str, tuple[float, bool]] = {}
        self._is_enabled = False
        self._stale_until = -math.inf  # until then, the peers' statuses may predate a stall of this node
        # From the last evaluation:
        self._advertising: list[PeerInstance] = []  # the masters whose adverts arrive
        self._followed: dict[Key, tuple[PeerInstance, float]] = {}  # with the time of the next substitute advert
        self._masters: set[Key] = set()
        self._awaited: set[Key] = set()  # the silent masters from which no backup may take over yet
        self._stepped_down_for: set[Key] = set()  # the peers to which isolated instances have left their VIPs, until they recover
        self._resigned: set[Key] = set()  # the masters whose advert with priority 0 was lost, until they are backup
        self._possible_masters: set[Key] = set()  # those that may hold the VIPs of a local master
        self._still_cut_off: dict[Key, InstanceStatus] = {}  # former possible masters whose neighbours cannot be reached yet
        self._published: tuple[InstanceStatus, ...] = ()
        self._problems: dict[str, Reason] = {}
        self._problem_ends_at: dict[str, float] = {}  # for the problems that have no evidence at the moment

    @property
    def _numbers(self) -> dict[str, int]:
        return self._context.heartbeat_numbers

    def configure(self, now: float) -> list[Effect]:
        """Apply the current configuration, and warn about the instances that heartbeats do not cover."""
        configuration = self._context.configuration
        self._context.heartbeat_numbers = covered_instances(configuration)
        self.quorum.configure(now)
        for name, router in self._context.routers.items():
            router.machine.has_heartbeats = name in self._numbers
            router.machine.tolerates_carrier_loss = tolerated_carrier_loss_s(router.instance, configuration.directors) > 0
        uncovered = [name for name in self._context.routers if name not in self._numbers]
        if not (configuration.directors.addresses and uncovered):
            return []
        names = f"{uncovered[0]} and {len(uncovered) - 1} more" if len(uncovered) > 1 else uncovered[0]
        limits = f"at most {MAX_INSTANCES} instances with a unique VRID and address, and signed instances only with directors_key"
        text = f"The master of {names} is elected by VRRP adverts only: heartbeats cover {limits}"
        return self._context.warn_once(("heartbeats", ""), text, IncidentKind.ADVICE)

    def receive(self, observed: PeerLiveness | Fenced | Stalled, now: float) -> list[Effect]:
        if isinstance(observed, Fenced):
            self.fencing.record_result(observed, now)
        elif isinstance(observed, Stalled):
            self.fencing.stalled_at = now
            self._last_candidate.restart()
            self.network.probes.restart(now)
            if observed.seconds > SHORTEST_LOSS_S and self.evidence.others:  # a peer may have taken over and stepped down unseen
                self._possible_masters.update(other.key for other in self.evidence.others)
                self._context.needs_reconcile = True
                self._stale_until = now + FRESH_STATUS_S
        elif observed.is_bidirectional:
            self._bidirectional.setdefault(observed.address, now)
        elif observed.address in self._bidirectional:
            del self._bidirectional[observed.address]
            self._fast_adverts.start(self._numbers, now)
            self.network.probes.restart(now)
        return []

    @property
    def is_waiting(self) -> bool:
        """Whether a timer runs that may change a decision of this node or, through its published status, of a peer."""
        return self._update.at is not None

    def deadline(self) -> float | None:
        overdue = (other.overdue_at for other in self._advertising)
        substitutes = (at for _, at in self._followed.values())
        return earliest((self._update.at, self.evidence.expiry.at, self._fast_adverts.send_at, *overdue, *substitutes))

    def expire(self, now: float) -> list[Effect]:
        effects = self._fast_adverts.expire(now)
        is_due = any(at is not None and at <= now for at in (self._update.at, self.evidence.expiry.at))
        adverts_ended = any(other.overdue_at <= now for other in self._advertising)
        if is_due or adverts_ended or any(now < other.overdue_at for other, _ in self._followed.values()):
            self._context.needs_reconcile = True
            return effects + self.evaluate(now)
        return effects + self._send_substitute_adverts(now)

    def evaluate(self, now: float) -> list[Effect]:
        self._update.at = None
        was_enabled, self._is_enabled = self._is_enabled, bool(self._context.configuration.directors.addresses)
        if not (self._is_enabled or was_enabled):  # one more evaluation withdraws everything
            return []
        others = self.evidence.update(self._numbers, now)
        partitioned, unreachable = [*self.evidence.partitioned.values()], [*self.evidence.unreachable.values()]
        fences = self._context.configuration.directors.fence is not None
        needs_witness = self.quorum.lacks_majority or (fences and bool(unreachable))
        self._established.update(now)
        unconfirmed = self._established.interfaces_to_probe()
        effects = self.network.investigate(partitioned, unreachable, unconfirmed, now, needs_witness=needs_witness)
        self._established.set_priorities(self._routers.standby, now)
        chosen: dict[Action, list[PeerInstance]] = {action: [] for action in Action}
        fenced = self.fencing.fenced_peers(others)
        for other in others:
            chosen[decide(self.evidence.about(other, now, is_fenced=other.peer.address in fenced))].append(other)

        self._set_faults(chosen[Action.STEP_DOWN], now)
        effects += self._resume_without_peer(chosen[Action.STEP_DOWN], others, now)
        effects += self._follow(chosen[Action.FOLLOW], now) + self._pass_on_resignations(others, now)
        effects += self._hold_backups(chosen[Action.FENCE], chosen[Action.WAIT], others, now)
        overdue = [other for other in chosen[Action.VRRP] if other.key in self.evidence.unreachable and _is_released(other)]
        for other in (*chosen[Action.TAKE_OVER], *overdue):
            effects += self._routers.feed(other.router, _early_takeover(other, now), now)
            self._record_shortened_wait(other, other.peer.unreachable_since)
        effects += self._take_over_alone(now)

        self._advertising = [other for other in others if other.is_master and now < other.overdue_at]
        effects += self._correct_arp_caches(others, now)
        self._repeat_early_announcements(now)
        return effects + self._publish(now)

    def _take_over_alone(self, now: float) -> list[Effect]:
        backups = [router for router in self._context.routers.values() if router.machine.state is VrrpState.BACKUP]
        effects = self._last_candidate.evaluate(self.evidence.by_instance, now)
        for router in backups:
            if router.machine.state is VrrpState.MASTER:
                self._vrrp_takeovers[router.instance.name] = now + router.machine.master_down_s(), False
        return effects

    def _set_faults(self, isolated_from: list[PeerInstance], now: float) -> None:
        self.evidence.isolated = {other.router.instance.name for other in isolated_from}
        faults = dict.fromkeys(self._context.routers, self.quorum.faults) if self.quorum.evaluate(now) else {}
        for other in isolated_from:
            faults.setdefault(other.router.instance.name, (Fault(FaultKind.ISOLATED, other.router.instance.interface),))
        if faults != self._context.faults:
            self._context.faults = faults
            self._update.at = now  # the routers get their faults in the next step

    def _resume_without_peer(self, isolated_from: list[PeerInstance], others: list[PeerInstance], now: float) -> list[Effect]:
        """Take over quickly if the peer to which this node has left its VIPs fails.

        With VRRP alone, the isolated node would have stayed master. After stepping down, it would return from FAULT as a backup
        and wait for the whole master-down time, so heartbeats would prolong the outage. Priority 0 leaves only the skew time.
        """
        failed = [other for other in others if other.key in self._stepped_down_for and not other.peer.is_alive]
        recovering = [other for other in failed if other.router.machine.state is VrrpState.FAULT]
        self._stepped_down_for = {other.key for other in (*isolated_from, *recovering)}
        recovered = (other for other in failed if other.router.machine.state is VrrpState.BACKUP)
        return [effect for other in recovered for effect in self._substitute_advert(other, PRIORITY_STOP, now)]

    def _hold_backups(
        self, to_fence: list[PeerInstance], tolerated: list[PeerInstance], others: list[PeerInstance], now: float
    ) -> list[Effect]:
        """Prevent a takeover from masters until they are fenced, or while their silence is tolerated.

        The first heartbeat of a master that returns counts as an advert. It ends the wait, and the master-down timer could
        otherwise fire before the next advert arrives.
        """
        fencing, tolerating = {other.key[0] for other in to_fence}, {other.key[0] for other in tolerated}
        silent = {name for name, _ in self.evidence.unreachable}
        competitors = Counter(other.key[0] for other in others if _competes(other, is_master_silent=other.key[0] in silent))
        for name, router in self._context.routers.items():
            router.machine.awaits_fencing = name in fencing
            router.machine.tolerates_silence = name in tolerating
            router.machine.preferred_backups = competitors[name]

        effects: list[Effect] = []
        for other in others:
            has_returned = other.key in self._awaited and other.peer.is_alive and other.is_master
            if has_returned and other.router.machine.state is VrrpState.BACKUP:
                effects += self._substitute_advert(other, other.status.priority, now)
        unreachable = [other for other in to_fence if other.key in self.evidence.unreachable]
        self._awaited = {other.key for other in (*unreachable, *tolerated) if other.peer.liveness is Liveness.LOST}
        return effects + self.fencing.update(unreachable, others, now)

    def _follow(self, masters: list[PeerInstance], now: float) -> list[Effect]:
        """Substitute adverts for these masters from now on. A changed status is passed on immediately."""
        due_at = {(key, other.status): at for key, (other, at) in self._followed.items()}
        self._followed = {other.key: (other, due_at.get((other.key, other.status), now)) for other in masters}
        return self._send_substitute_adverts(now)

    def _send_substitute_adverts(self, now: float) -> list[Effect]:
        """Pass the followed masters' heartbeats to the state machines, at the interval of the missing adverts."""
        effects: list[Effect] = []
        for key, (other, at) in self._followed.items():
            if at <= now < self._stale_until:
                self._followed[key] = other, self._stale_until
            elif at <= now:
                self._followed[key] = other, now + other.router.machine.master_interval_s
                effects += self._substitute_advert(other, other.status.priority, now)
        return effects

    def _pass_on_resignations(self, others: list[PeerInstance], now: float) -> list[Effect]:
        """Substitute the advert with priority 0 of a master that has stepped down.

        A master often steps down because its link has failed, and then that advert is lost. The backup would wait for the whole
        master-down time, although a heartbeat on another link has already shown that no node has the VIPs.
        """
        were_master, self._masters = self._masters, {other.key for other in others if other.peer.is_alive and other.is_master}
        effects: list[Effect] = []
        for other in others:
            machine = other.router.machine
            has_resigned = other.key in were_master and other.status.priority == PRIORITY_STOP
            is_known = other.has_resigned and now < other.overdue_at
            has_restarted = machine.is_overdue and not other.status.master  # it has returned as a backup before it was fenced
            # Another master would reply to a real advert with priority 0, but it does not receive this one.
            is_followed = machine.state is VrrpState.BACKUP and machine.master_address in ("", other.status.source)
            # This backup's own link may have lost the advert. It must not overtake another backup that has received it.
            backups = (each for each in self.evidence.alive(machine.instance.name) if each is not other and each.status.priority)
            may_be_first = other.shares_path or not any(backups)
            if other.peer.is_on_time and is_followed and ((has_resigned and not is_known and may_be_first) or has_restarted):
                effects += self._substitute_advert(other, PRIORITY_STOP, now)
                self._resigned.add(other.key)
                self._record_shortened_wait(other, other.advert_at)
            elif other.key in self._resigned and other.status.priority:
                self._resigned.remove(other.key)
                if machine.state is VrrpState.MASTER and not other.status.master:  # the first announcement may have been lost too
                    self._announcements.announce_all(other.router, machine.instance.garp.lower_prio_repeat, now)
        return effects

    def _substitute_advert(self, other: PeerInstance, priority: int, now: float) -> list[Effect]:
        router, instance = other.router, other.router.instance
        if router.ignores_adverts:
            return []
        addresses = tuple(virtual.address for virtual in instance.addresses)
        advert = Advert(instance.version, instance.virtual_router_id, priority, router.machine.master_interval_s, addresses)
        return self._routers.feed(router, AdvertReceived(advert, other.status.source, from_heartbeat=True), now)

    def _record_shortened_wait(self, other: PeerInstance, since: float) -> None:
        self._vrrp_takeovers[other.router.instance.name] = since + other.router.machine.master_down_s(), not other.peer.is_alive

    def _repeat_early_announcements(self, now: float) -> None:
        """Announce the VIPs again when VRRP alone would have: a fault that drops adverts may also drop the first round.

        An unreachable master may still be serving, if this node sends but cannot receive. The announcement therefore accompanies
        the last advert before that time. The master replies to it with its own announcement, and so keeps its clients.
        """
        pending, self._vrrp_takeovers = self._vrrp_takeovers, {}
        for name, (at, is_unreachable) in pending.items():
            if at <= now or (router := self._context.routers.get(name)) is None:
                continue
            if router.machine.state is VrrpState.MASTER:
                early_s = (at - router.machine.since) % router.instance.advert_interval_s if is_unreachable else 0.0
                self._announcements.announce_all(router, router.instance.garp.repeat, at - early_s)
            else:
                self._vrrp_takeovers[name] = at, is_unreachable

    def _correct_arp_caches(self, others: list[PeerInstance], now: float) -> list[Effect]:
        """Announce the VIPs when a peer that may have taken over is no longer master.

        A peer that lost contact with this master takes over, and its gratuitous ARP draws the clients to it. VRRP corrects that
        only when this master receives the peer's advert. If the peer steps down first, none arrives, and the clients keep sending
        to a node without the VIPs until their ARP entries expire. The peer's heartbeat status replaces that advert here.
        """
        were_possible, were_cut_off = self._possible_masters, self._still_cut_off
        self._possible_masters, self._still_cut_off = set(), {}
        effects: list[Effect] = []
        for other in (other for other in others if other.router.machine.state is VrrpState.MASTER):
            was_possible = other.key in were_possible
            rivals = [each for each in self.evidence.by_instance[other.key[0]] if each.status.master and each.is_preferred]
            if self._may_be_master(other, now, was_possible=was_possible, has_rivals=bool(rivals)):
                self._possible_masters.add(other.key)
            elif was_possible or other.key in were_cut_off:
                if self.evidence.is_cut_off(other, now):
                    self._still_cut_off[other.key] = other.status
                # A new status, such as the end of its isolation, may be the first sign that the network has been repaired.
                is_due = was_possible or self._still_cut_off.get(other.key) != were_cut_off[other.key]
                if is_due and not any(each.peer.is_alive for each in rivals):  # a preferred master keeps its clients
                    for at in (now, now + QUEUED_GARP_S):
                        self._announcements.announce_all(other.router, other.router.instance.garp.lower_prio_repeat, at)
                    effects.append(SecondMasterEnded(other.router.instance.name))
        return effects

    def _may_be_master(self, other: PeerInstance, now: float, *, was_possible: bool, has_rivals: bool) -> bool:
        if not other.peer.is_alive:
            return was_possible or other.peer.liveness is Liveness.LOST
        if not was_possible:  # just after this node's takeover, the status of the previous master lags
            replaced_at = min(other.overdue_at, other.router.machine.since + ECHO_TOLERANCE_S)
            return other.status.master and self._update.has_passed(replaced_at, now)
        # After an outage, the heartbeats of a preferred master may return later than this peer's.
        returned_at = self._bidirectional.get(other.peer.address, math.inf) + SHORTEST_LOSS_S if has_rivals else -math.inf
        return other.status.master or not self._update.has_passed(max(self._stale_until, returned_at), now)

    # -- reports to the peers and to the operator --------------------------------------------------------------

    def _publish(self, now: float) -> list[Effect]:
        """Update the status in the heartbeats, and raise a problem for missing adverts, which are otherwise invisible."""
        statuses, problems = [], {}
        ends_at, self._problem_ends_at = self._problem_ends_at, {}
        peer_count = len(self._context.configuration.directors.addresses) - 1
        for name, number in self._numbers.items():
            router = self._context.routers[name]
            machine = router.machine
            alive = self.evidence.alive(name)
            missed = [other for other in alive if self.evidence.has_timed_out(other, now)]
            successor = select_successor(router, self.evidence.by_instance[name], peer_count)
            # The successor's heartbeat, with which it is master, may arrive before its first advert.
            machine.successor = machine.successor or successor
            status = InstanceStatus(
                number,
                machine.own_address,
                published_priority(machine) if machine.state in (VrrpState.MASTER, VrrpState.BACKUP) else PRIORITY_STOP,
                master=machine.state is VrrpState.MASTER,
                misses_adverts=bool(missed),
                master_source=next((other.status.source for other in alive if other.is_master), ""),
                has_given_up=has_given_up(router),
                can_serve=_can_serve(machine.preemption),
                suspicion_s=router.suspicion_s,
                may_fail_again=router.may_fail_again,
                has_role=router.has_role,
                is_promoted=router.is_promoted,
                successor=successor,
            )
            if counterpart := next((other for other in (*missed, *alive) if other.key in self.evidence.partitioned), None):
                reach = self.network.reach.get(machine.instance.interface)
                connected = self.evidence.is_connected(counterpart, now)
                status = replace(status, counterpart=counterpart.status.source, reach=reach, counterpart_reachable=connected)
            if machine.own_address:
                statuses.append(status)
            if reason := _problem(machine.state, missed, [other for other in alive if other.status.misses_adverts]):
                problems[name] = reason
            elif name in self._problems and not self._update.has_passed(end := ends_at.get(name, now + LOST_AFTER_S), now):
                problems[name], self._problem_ends_at[name] = self._problems[name], end  # late heartbeats interrupt the evidence
        effects: list[Effect] = []
        if tuple(statuses) != self._published:
            self._published = tuple(statuses)
            effects.append(PublishInstanceStatus(self._published))
        if problems != self._problems:
            self._problems = problems
            effects += set_problems(
                Kind.ADVERTS_BLOCKED, problems, owners={name: owners(SubjectKind.INSTANCE, name) for name in problems}
            )
        return effects


def _early_takeover(master: PeerInstance, now: float) -> EarlyTakeover:
    instance, silence_s = master.router.instance, now - master.peer.unreachable_since
    was_tolerated = instance.tolerates_silence and silence_s >= tolerated_silence_s(instance)
    silence = Reason(ReasonKind.TOLERATED_SILENCE, (f"{silence_s:.3g} s",)) if was_tolerated else f"{silence_s:.3g} s"
    reason = Reason(ReasonKind.MASTER_TIMED_OUT, (master.status.source, silence, Reason(ReasonKind.TIMEOUT_CAUSE_UNKNOWN)))
    return EarlyTakeover(reason, silence_s)


def _competes(other: PeerInstance, *, is_master_silent: bool) -> bool:
    """Whether a peer is a preferred backup that the skew time does not order. The detection time contains no skew time."""
    if not other.peer.is_alive or other.status.master or not other.is_preferred:
        return False
    return is_master_silent or other.status.priority == other.router.machine.priority


def _is_released(other: PeerInstance) -> bool:
    """Whether the master-down timer has fired during a wait that has now ended."""
    machine = other.router.machine
    return machine.is_overdue and not (machine.awaits_fencing or machine.tolerates_silence)


def _can_serve(preemption: Preemption) -> bool:
    is_waiting = preemption.awaits_checks or preemption.lacks_provider or preemption.pending_tracker
    return preemption.can_serve and not (is_waiting or preemption.suppressed)


def _problem(state: VrrpState, missed: list[PeerInstance], missing_ours: list[PeerInstance]) -> Reason | None:
    if state is VrrpState.BACKUP and missed:
        return Reason(ReasonKind.ADVERTS_MISSING, (missed[0].status.source,))
    if state is VrrpState.MASTER and (other := next(iter(missed + missing_ours), None)):
        return Reason(ReasonKind.BOTH_SERVE if other.is_master else ReasonKind.ADVERTS_NOT_DELIVERED, (other.status.source,))
    return None


# -- extra adverts -----------------------------------------------------------------------------------------------------

DURATION_S: Final = 0.5
"""The adverts continue until a backup that detected the failure one heartbeat later has also decided."""
INTERVAL_S: Final = 0.025


class FastAdverts:
    """Sends extra adverts when heartbeats fail, so that a backup can distinguish that from a dead master in time."""

    def __init__(self, context: VrrpContext) -> None:
        self._context = context
        self._names: Collection[str] = ()
        self._until = 0.0
        self.send_at: float | None = None

    def start(self, names: Collection[str], now: float) -> None:
        self._names, self.send_at, self._until = names, now, now + DURATION_S

    def expire(self, now: float) -> list[Effect]:
        if self.send_at is None or self.send_at > now:
            return []
        self.send_at = now + INTERVAL_S if now < self._until else None
        routers = filter(None, map(self._context.routers.get, self._names))
        masters = (router for router in routers if router.machine.state is VrrpState.MASTER)
        return [packet for router in masters for packet in router.send(router.machine.master_advert_priority)]
