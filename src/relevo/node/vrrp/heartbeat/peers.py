"""The state that peers report in their heartbeats (``fsm.heartbeat``), indexed by virtual router.

A heartbeat has one ``InstanceStatus`` for each virtual router, under a number that every node derives from the instance
(``router_key``). This module only stores and looks them up; ``failover`` and ``fast_takeover`` make the decisions.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from relevo.fsm.heartbeat import ECHO_TOLERANCE_S, Liveness, PeerLiveness
from relevo.fsm.split_brain_arbitration import outranks
from relevo.fsm.vrrp import State
from relevo.model import Configuration
from relevo.node.vrrp.router import Router
from relevo.wire.heartbeat import MAX_INSTANCES, InstanceStatus, router_key


class PeerInstance(NamedTuple):
    """The same virtual router on a peer."""

    peer: PeerLiveness
    status: InstanceStatus

    @property
    def drops_incoming(self) -> bool:
        """Whether the peer last reported that it receives neither heartbeats nor ARP from this node."""
        return not self.peer.hears_us and self.status.counterpart_reachable is False

    @property
    def is_degraded(self) -> bool:
        """Whether adverts or heartbeats fail on the peer. It reports its ``reach`` only while it detects a partition itself."""
        return self.status.misses_adverts or self.status.reach is not None or not self.peer.is_bidirectional

    def has_later_adverts(self, router: Router) -> bool:
        """Whether an advert has arrived since its heartbeats stopped, too late to have been sent just before a crash."""
        return router.advert_at > self.peer.silent_since + ECHO_TOLERANCE_S

    def still_advertises(self, router: Router) -> bool:
        """Whether a backup still receives its adverts, although its heartbeats have stopped."""
        return router.machine.state is State.BACKUP and self.has_later_adverts(router) and not router.machine.defers


class HeartbeatPeers:
    """``numbers`` has the numbers of the routers that heartbeats cover, by name.

    ``lost`` has the master of a router from when it becomes suspect until it is up again or has been replaced.
    """

    def __init__(self) -> None:
        self.by_address: dict[str, PeerLiveness] = {}  # a lost peer stays, with its last reported state
        self.numbers: dict[str, int] = {}
        self.lost: dict[str, PeerInstance] = {}
        self._by_number: dict[int, list[PeerInstance]] = {}  # an index of ``by_address``

    def configure(self, configuration: Configuration) -> None:
        """Select the routers that heartbeats cover."""
        declared = configuration.directors
        instances = configuration.vrrp_instances if declared.addresses else ()
        if not declared.key_file:  # unsigned heartbeats must not override signed adverts
            instances = tuple(instance for instance in instances if not (instance.auth_hmac or instance.has_ah))
        numbers = {instance.name: router_key(instance) for instance in instances}
        uses = Counter(numbers.values())  # peers could not distinguish two routers with the same number
        self.numbers = dict([(name, number) for name, number in numbers.items() if uses[number] == 1][:MAX_INSTANCES])
        self.lost = {name: lost for name, lost in self.lost.items() if lost.status.router == self.numbers.get(name)}

    def receive(self, update: PeerLiveness) -> PeerLiveness | None:
        """Store an update about a peer; return its previous state."""
        previous = self.by_address.get(update.address)
        self.by_address[update.address] = update
        self._by_number = {}
        for peer in self.by_address.values():
            for status in peer.stances:
                self._by_number.setdefault(status.router, []).append(PeerInstance(peer, status))
        self._update_lost(update, was_up=previous is not None and previous.hearing is Liveness.HEARD)
        return previous

    def _update_lost(self, peer: PeerLiveness, *, was_up: bool) -> None:
        is_silent = peer.hearing is not Liveness.HEARD
        silent_masters = {status.router: status for status in peer.stances if status.master and is_silent}
        for name, number in self.numbers.items():
            is_listed = name in self.lost and self.lost[name].peer.address == peer.address
            # Only the transition from up to silent adds an entry: a later update must not bring back a master that was replaced.
            if number in silent_masters and (was_up or is_listed):
                self.lost[name] = PeerInstance(peer, silent_masters[number])
            elif is_listed:
                del self.lost[name]

    def instances_of(self, router: Router, *, include_lost: bool = False) -> list[PeerInstance]:
        """Return this router's instances on the peers that are not lost."""
        others = self._by_number.get(self.numbers[router.instance.name], [])
        return [other for other in others if include_lost or other.peer.hearing is not Liveness.LOST]

    def competing_master(self, router: Router) -> PeerInstance | None:
        """Return the best of the peers that report themselves as master."""
        best = None
        for other in self.instances_of(router):
            if other.status.master and (best is None or outranks(other.status, best.status)):
                best = other
        return best

    def receives_adverts_from(self, peer: PeerLiveness, routers: Mapping[str, Router]) -> bool:
        """Whether a lost peer's adverts arrive on any network. If so, this node is just as likely to be the isolated one."""
        lost_instances = {name: lost for name, lost in self.lost.items() if lost.peer.address == peer.address}
        return any(lost.still_advertises(routers[name]) for name, lost in lost_instances.items())

    def master_without_heartbeats(self, router: Router, now: float) -> PeerInstance | None:
        """Return the master that a backup follows by adverts, if it is a peer whose heartbeats were lost earlier."""
        if router.machine.state is not State.BACKUP or now - router.advert_at > router.machine.master_interval_s:
            return None
        for other in self.instances_of(router, include_lost=True):
            is_followed = other.status.source == router.advert_source and other.has_later_adverts(router)
            if is_followed and other.peer.hearing is Liveness.LOST:
                return other
        return None

    def master_of_third_node(self, router: Router) -> str:
        """Return the source address of a master that a third node follows; empty if there is none."""
        sources = (other.status.master_source for other in self.instances_of(router))
        return next((source for source in sources if source not in ("", router.machine.own_address)), "")
