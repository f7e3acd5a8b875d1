"""Derives the inputs of the heartbeat decision (``decision.Evidence``) from heartbeats, adverts and ARP probes."""

from __future__ import annotations

from typing import Final

from relevo.fsm.base import NextUpdate
from relevo.fsm.evidence import detection_s
from relevo.fsm.heartbeat import DOUBTED_AFTER_S, Liveness
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.heartbeat.client_network import ClientNetwork
from relevo.node.vrrp.heartbeat.decision import NONE, WITNESS, Evidence, has_worse_reach
from relevo.node.vrrp.heartbeat.peer_instances import Key, PeerInstance
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.sync_groups import SyncGroups

CRASH_UNNOTICED_S: Final = DOUBTED_AFTER_S + 0.02
"""For this long after a missing advert was due, its sender may have crashed although its heartbeats still count as arriving."""
ISOLATED_AFTER_S: Final = 1.0
"""Seconds for which the probes must show that this node is isolated: a full queue or a short outage must not suffice."""
RECHECK_S: Final = 0.15
"""Seconds of further probes before a node steps down, because the outage may just have ended."""


class EvidenceCollector:
    """``update`` reads the peer table; the other methods refer to that state."""

    def __init__(self, context: VrrpContext, groups: SyncGroups, network: ClientNetwork, update: NextUpdate) -> None:
        self._context = context
        self._groups = groups
        self._network = network
        self._update = update
        self.expiry = NextUpdate()
        """When the evidence of a connection expires. Each announcement renews it, so this timer runs in a steady state too."""
        self.others: list[PeerInstance] = []
        self.by_instance: dict[str, list[PeerInstance]] = {}
        self.partitioned: dict[Key, PeerInstance] = {}
        """The instances of live peers between which and the local one adverts are missing."""
        self.unreachable: dict[Key, PeerInstance] = {}
        """The masters of local backups from which neither heartbeats nor adverts arrive."""
        self.isolated: set[str] = set()
        """The local instances that have stepped down."""
        self._advertising_peers: set[str] = set()  # their heartbeats have stopped, but their adverts have not
        self._master_since: dict[Key, float] = {}
        self._worse_since: dict[Key, float] = {}
        self._recheck_until: dict[Key, float] = {}
        self._unconfirmed: set[Key] = set()  # the probes have not confirmed the current silence

    def update(self, numbers: dict[str, int], now: float) -> list[PeerInstance]:
        """Return the peers' instances, given the ``numbers`` of the local ones."""
        self.expiry.at = None
        routers = {number: self._context.routers[name] for name, number in numbers.items()}
        self.others = [
            PeerInstance(routers[status.router], peer, status)
            for peer in self._context.peers.heartbeats()
            for status in peer.statuses
            if status.router in routers
        ]
        self.by_instance = {name: [] for name in numbers}
        for other in self.others:
            self.by_instance[other.router.instance.name].append(other)
        self._master_since = {other.key: self._master_since.get(other.key, now) for other in self.others if other.is_master}
        self._advertising_peers = {other.peer.address for other in self.others if other.advertised_in_silence}
        self.partitioned = {other.key: other for other in self.others if other.peer.is_alive and self._is_partitioned(other, now)}
        unreachable = (other for other in self.others if not other.peer.is_alive and self._is_master_without_adverts(other, now))
        self.unreachable = {other.key: other for other in unreachable if other.router.machine.state is VrrpState.BACKUP}
        self._unconfirmed &= self.unreachable.keys()
        self._worse_since = {key: at for key, at in self._worse_since.items() if key in self.partitioned}
        return self.others

    def _is_master_without_adverts(self, other: PeerInstance, now: float) -> bool:
        return other.is_master and (other.overdue_at <= now or not (other.peer.is_alive or other.advertised_in_silence))

    def _is_partitioned(self, other: PeerInstance, now: float) -> bool:
        machine = other.router.machine
        if machine.instance.name in self.isolated:
            return True
        if machine.state is not VrrpState.BACKUP and not machine.has_addresses:
            return False
        # The peer needs this node's probe results if it misses this master's adverts, or has stepped down as isolated.
        is_needed = bool(other.status.counterpart) and (machine.has_addresses or not other.status.priority)
        return is_needed or self._is_master_without_adverts(other, now)

    def has_timed_out(self, other: PeerInstance, now: float, *, early_s: float = 0.0) -> bool:
        """Whether a master's adverts have been missing for the master-down time, less ``early_s``."""
        if other.key not in self.partitioned or not self._is_master_without_adverts(other, now):
            return False
        since = max(other.advert_at, self._master_since[other.key])
        return self._update.has_passed(since + other.router.machine.master_down_s() - early_s, now)

    def is_connected(self, other: PeerInstance, now: float) -> bool:
        return other.key in self.partitioned and not self.expiry.has_passed(self._network.connected_until(other), now)

    def is_cut_off(self, other: PeerInstance, now: float) -> bool:
        return other.key in self.partitioned and not self.is_connected(other, now)

    def about(self, other: PeerInstance, now: float, *, is_fenced: bool) -> Evidence:
        declared = self._context.configuration.directors
        without_adverts = self._is_master_without_adverts(other, now)
        is_alive = other.peer.is_alive and (
            not without_adverts
            or self._update.has_passed(other.advert_at + other.router.machine.master_interval_s + CRASH_UNNOTICED_S, now)
        )
        worse, peer_is_worse = self._compare_reach(other, now) if self.is_cut_off(other, now) else (False, None)
        return Evidence(
            on_time=is_alive and other.peer.is_on_time,
            isolated=self._is_isolated(other, now, worse=worse),
            master_without_adverts=without_adverts,
            connected=self.is_connected(other, now),
            yields_to_peer=declared.yields_without_quorum and peer_is_worse is False,
            must_fence=declared.fence is not None and not is_alive and not is_fenced,
            is_tolerated=other.key in self.unreachable and not is_fenced and self._is_tolerated(other, now),
            all_paths_lost=other.key in self.unreachable
            and (is_fenced or self._is_gone(other, now))
            and self._is_next_master(other),
        )

    # -- a live peer behind a partition ------------------------------------------------------------------------

    def _compare_reach(self, other: PeerInstance, now: float) -> tuple[bool, bool | None]:
        """Return whether this node has the worse reachability for its sync group, and whether the peer has, if that is known."""
        name, yields = other.router.instance.name, self._context.configuration.directors.yields_without_quorum
        members = self._groups.members_with(name)
        in_group = (self.partitioned.get((member, other.peer.address)) for member in members)
        cut_off = [each for each in in_group if each is not None and not self.is_connected(each, now)]
        ours = [self._network.reach.get(each.router.instance.interface) for each in cut_off]
        theirs = [each.status.reach for each in cut_off]
        is_pending = None in ours or None in theirs
        # A result that is pending again does not end the isolation.
        at_worst = [NONE if reach is None else reach for reach in ours]
        at_best = [WITNESS if reach is None else reach for reach in theirs]
        worse = has_worse_reach(at_worst, at_best, yields=yields) and (name in self.isolated or not is_pending)
        return worse, None if is_pending else has_worse_reach(at_best, at_worst, yields=yields)

    def _is_isolated(self, other: PeerInstance, now: float, *, worse: bool) -> bool:
        machine, recheck_until = other.router.machine, self._recheck_until.pop(other.key, None)
        if not (worse and other.status.priority):
            self._worse_since.pop(other.key, None)
            return False
        if machine.instance.name in self.isolated:
            return True
        if machine.has_addresses:  # the peer has taken over, or would have if it were not in a sync group
            is_due = other.status.master or other.status.misses_adverts
        else:  # this node is about to take over
            is_due = self.has_timed_out(other, now, early_s=machine.skew_s() + RECHECK_S)
        if not (self._update.has_passed(self._worse_since.setdefault(other.key, now) + ISOLATED_AFTER_S, now) and is_due):
            return False
        if recheck_until is None:
            self._network.probes.recheck(now)
        return self._update.has_passed(self._recheck_until.setdefault(other.key, recheck_until or now + RECHECK_S), now)

    # -- an unreachable master ---------------------------------------------------------------------------------

    def _detection_s(self, other: PeerInstance) -> float:
        return detection_s(other.router.instance, self._context.configuration.directors, is_proven=other.peer.refused)

    def _is_tolerated(self, other: PeerInstance, now: float) -> bool:
        """The master-down time counts from the last advert, and so may end before the detection time."""
        if other.peer.refused:
            return False
        witnesses = (each for each in self.alive(other.router.instance.name) if each.peer.is_on_time)
        if other.shares_path and any(each.status.master_source == other.status.source for each in witnesses):
            return True
        if self._detection_s(other) >= other.router.machine.master_down_s():
            return False
        return not self._update.has_passed(other.peer.unreachable_since + self._detection_s(other), now)

    def _is_gone(self, other: PeerInstance, now: float) -> bool:
        """Whether every path from a master has been silent for the detection time, although this node's own link works."""
        peer, machine = other.peer, other.router.machine
        replies, reach = self._network.host_replies(peer.address), self._network.reach.get(machine.instance.interface)
        if replies or reach is NONE:  # this lasts: when an outage ends, the replies and the heartbeats return in any order
            self._unconfirmed.add(other.key)
        host_is_down = (
            self._network.is_probed(other) and replies is False and reach is not None and other.key not in self._unconfirmed
        )
        # A master that stopped receiving this node's heartbeats sent its fast adverts long ago, so their absence means nothing.
        if not (peer.liveness is Liveness.LOST and peer.receives_us and machine.since <= peer.unreachable_since):
            return False
        seen_by_third_node = any(each.status.master_source == other.status.source for each in self.alive(machine.instance.name))
        if peer.address in self._advertising_peers or seen_by_third_node or not (peer.refused or host_is_down):
            return False
        return self._update.has_passed(max(peer.unreachable_since, other.advert_at) + self._detection_s(other), now)

    def _is_next_master(self, other: PeerInstance) -> bool:
        """Only the preferred backup takes over early. The skew time orders the others as usual."""
        return not any(each.status.master or each.is_preferred for each in self.alive(other.router.instance.name))

    def alive(self, instance: str) -> list[PeerInstance]:
        """Return an instance on the peers whose heartbeats arrive."""
        return [other for other in self.by_instance[instance] if other.peer.is_alive]
