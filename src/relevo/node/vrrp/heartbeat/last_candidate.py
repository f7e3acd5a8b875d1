"""Lets a backup take over at once when the master has given the VIPs up, and no other backup could win an election.

A peer has given up if its heartbeats say so, or if it has been silent on all paths for the whole master-down time. In a stop or
a planned failover, the master itself names the winner of the election as its *successor*.

Invariants:

1. Two nodes never both take over this way. A node waits for ``PUBLISHED_S`` after it has become able to serve, and by then its
   peers know that it is a candidate. Of several candidates, only the preferred one proceeds. A successor need not wait: only
   one is named, and no other backup proceeds while a master that has not given up is known.
2. A router that is not among the peers keeps its VIPs: any recent advert from it leaves the decision to VRRP.
3. The notify scripts of a master that has released the VIPs start a skew time before those of the next master, as with VRRP.
"""

from __future__ import annotations

from typing import Final

from relevo.fsm.base import NextUpdate
from relevo.fsm.fault_kinds import GROUP_FAULT, TRACKER_FAULTS
from relevo.fsm.heartbeat import ECHO_TOLERANCE_S, POLL_INTERVAL_S, Liveness
from relevo.fsm.vrrp.states_and_inputs import ImmediateTakeover
from relevo.model.reason import Reason, ReasonKind
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.heartbeat.peer_instances import Key, PeerInstance
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.virtual_routers import VirtualRouters
from relevo.wire.vrrp import PRIORITY_STOP, address_rank

PUBLISHED_S: Final = ECHO_TOLERANCE_S + 0.05
"""Longer than the round trip of a heartbeat that is on time."""
OFFER_S: Final = 0.05
"""A master that gives up also sends an offer. If that arrived after the takeover, it would look like a split brain."""


def has_given_up(router: Router) -> bool:
    """Return the value of that field in this node's heartbeats."""
    machine = router.machine
    if machine.state is VrrpState.FAULT:
        return True
    return machine.service_failed and machine.state in (VrrpState.MASTER, VrrpState.BACKUP)


def select_successor(router: Router, others: list[PeerInstance], peer_count: int) -> str:
    """Return the source of the backup that wins the election (RFC 9568 §6.4.3); empty unless every peer's status is known."""
    if router.machine.state not in (VrrpState.LEAVING, VrrpState.HANDING_OVER):
        return ""
    if len(others) < peer_count or not all(other.peer.is_on_time for other in others):
        return ""
    candidates = [other.status for other in others if other.status.priority != PRIORITY_STOP]
    if not candidates or any(status.master for status in candidates):
        return ""
    return max(candidates, key=lambda status: (status.priority, address_rank(status.source))).source


class LastCandidate:
    def __init__(self, context: VrrpContext, routers: VirtualRouters, update: NextUpdate) -> None:
        self._context = context
        self._routers = routers
        self._update = update
        self._candidate_since: dict[str, float] = {}
        self._receiving_since: dict[str, float] = {}
        self._given_up_since: dict[Key, float] = {}

    def restart(self) -> None:
        """Begin all waits again, because this node has stalled and may have missed packets."""
        self._candidate_since.clear()
        self._receiving_since.clear()

    def evaluate(self, by_instance: dict[str, list[PeerInstance]], now: float) -> list[Effect]:
        routers = {name: self._context.routers[name] for name in by_instance}
        candidates = (name for name, router in routers.items() if _is_candidate(router))
        self._candidate_since = {name: self._candidate_since.get(name, now) for name in candidates}
        self._receiving_since = {name: self._receiving_since.get(name, now) for name in routers if self._receives_adverts(name)}
        given_up = (other.key for others in by_instance.values() for other in others if other.status.has_given_up)
        self._given_up_since = {key: self._given_up_since.get(key, now) for key in given_up}

        alone = [name for name in self._candidate_since if self._is_alone(routers[name], by_instance[name], now)]
        effects: list[Effect] = []
        for name in alone:
            if all(member in alone for member in self._routers.groups.members_with(name)):
                effects += self._routers.feed(routers[name], ImmediateTakeover(_reason(routers[name])), now)
        return effects

    def _receives_adverts(self, name: str) -> bool:
        members = [self._context.routers[member] for member in self._routers.groups.members_with(name)]
        faults = (fault for member in members for fault in member.machine.faults if fault != GROUP_FAULT)
        return self._context.routers[name].opened and all(fault.kind in TRACKER_FAULTS for fault in faults)

    def _is_alone(self, router: Router, others: list[PeerInstance], now: float) -> bool:
        peer_count = len(self._context.configuration.directors.addresses) - 1
        if not others or len(others) < peer_count or _hears_other_router(router, others, now):
            return False
        if master := next((other for other in others if _names_as_successor(other, router)), None):
            return self._may_succeed(master, now)
        remaining = [other for other in others if not self._has_given_up(other, now)]
        if remaining and not _outranks_all(router, remaining, others):
            return False
        return self._update.has_passed(self._candidate_since[router.instance.name] + PUBLISHED_S, now)

    def _may_succeed(self, master: PeerInstance, now: float) -> bool:
        """On a dedicated link, heartbeats do not show that this node's client network works. The advert with priority 0 does."""
        if self._context.configuration.notifies_takeovers():
            return False
        if master.shares_path or master.has_resigned:
            return True
        self._update.has_passed(now + POLL_INTERVAL_S, now)  # test again then, because an advert alone causes no evaluation
        return False

    def _has_given_up(self, other: PeerInstance, now: float) -> bool:
        if other.peer.liveness is Liveness.LOST:
            return self._was_silent_during_fault(other)
        if not (other.peer.is_on_time and other.status.has_given_up):
            return False
        wait_s = OFFER_S if other.status.master else 0.0
        if self._context.configuration.notifies_takeovers():
            wait_s = other.router.machine.skew_s()
        return self._update.has_passed(self._given_up_since[other.key] + wait_s, now)

    def _was_silent_during_fault(self, other: PeerInstance) -> bool:
        """Whether the master-down time had passed before this node became a candidate. Otherwise ``decision`` applies."""
        name = other.router.instance.name
        if name not in self._receiving_since:
            return False
        silent_since = max(other.peer.unreachable_since, other.advert_at, self._receiving_since[name])
        return silent_since + other.router.machine.master_down_s() <= self._candidate_since[name]


def _is_candidate(router: Router) -> bool:
    machine, preemption = router.machine, router.machine.preemption
    if machine.state is not VrrpState.BACKUP or not router.opened:
        return False
    return preemption.can_serve and not (preemption.pending_tracker or preemption.refused_tracker)


def _names_as_successor(other: PeerInstance, router: Router) -> bool:
    machine = router.machine
    is_followed = machine.master_address == other.status.source
    return is_followed and other.peer.is_on_time and other.status.successor == machine.own_address


def _outranks_all(router: Router, remaining: list[PeerInstance], others: list[PeerInstance]) -> bool:
    """Whether the ``remaining`` peers are backups that would lose the election for the successor of a known master."""
    if not any(other.status.source == router.machine.master_address and other.peer.is_on_time for other in others):
        return False
    if any(other.status.source == router.machine.master_address for other in remaining):
        return False
    return all(other.peer.is_on_time and not other.status.master and not other.is_preferred for other in remaining)


def _hears_other_router(router: Router, others: list[PeerInstance], now: float) -> bool:
    peers = {other.status.source for other in others}
    for source, (received_at, priority) in router.last_adverts.items():
        if source not in peers and priority != PRIORITY_STOP and now - received_at < router.machine.master_down_s():
            return True
    return False


def _reason(router: Router) -> Reason:
    if master := router.machine.master_address:
        return Reason(ReasonKind.MASTER_STEPPED_DOWN, (master, Reason(ReasonKind.STEP_DOWN_CAUSE_UNKNOWN)))
    return Reason(ReasonKind.PEERS_GAVE_UP)
