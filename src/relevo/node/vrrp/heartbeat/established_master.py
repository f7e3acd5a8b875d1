"""Lets the master that has the sessions win a split brain, where VRRP would choose by priority or address.

With ``nopreempt``, a backup that replaces a silent master does not know which of them has lost the network. It therefore
advertises a priority below that master's until its takeover is *confirmed*, and one above afterwards:

    the backup was cut off    no client has reached it    the former master wins, and no client notices anything
    the master was cut off    it has the clients          the new master wins, and the clients do not move a second time

Only a session on its VIPs, or a provider, proves that a new master has the clients. Where Relevo knows neither, replies from the
network merely restore the usual priority: both nodes may have clients, and the election then ends as in plain VRRP.

The adverts carry the result, so it also applies to a peer of another release, and before the heartbeats have returned. The
priority is the usual one again shortly after the former master is known to have stepped down.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from relevo.fsm.base import NextUpdate
from relevo.model.vrrp import PRIORITY_LAST_RESORT, PRIORITY_OWNER
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.heartbeat.client_network import ClientNetwork
from relevo.node.vrrp.heartbeat.evidence import EvidenceCollector
from relevo.node.vrrp.heartbeat.peer_instances import Key, PeerInstance
from relevo.node.vrrp.inputs import Standby
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.wire.heartbeat import Reachability

CONFIRM_S: Final = 0.5
"""Seconds for which a new master must reach its clients while the former one stays silent. If a switch has failed for both
nodes, the replies and the heartbeats return within this time of each other."""
LATE_CONFIRM_S: Final = 5.5
"""The same for a node that was cut off when it announced the VIPs. Its clients arrive only after a later announcement."""
LATE_ADVERTS_S: Final = 0.5
"""A winner keeps its priority for one advert interval and this time after a heartbeat has shown the loser as backup.

A loser that has seen no announcement sends a final advert one interval after it has stepped down. If that advert outranked the
winner, both nodes would be backup."""


class _Takeover(msgspec.Struct):
    other: PeerInstance
    """The silent master."""
    serves_since: float | None = None
    was_partitioned: bool = False
    is_confirmed: bool = False
    stepped_down_at: float | None = None


class EstablishedMaster:
    def __init__(self, context: VrrpContext, network: ClientNetwork, evidence: EvidenceCollector, update: NextUpdate) -> None:
        self._context = context
        self._network = network
        self._evidence = evidence
        self._update = update
        self._takeovers: dict[Key, _Takeover] = {}

    def update(self, now: float) -> None:
        """Follow the takeovers from before they happen, because the first advert may already reach the former master."""
        previous, self._takeovers = self._takeovers, {}
        for other in self._evidence.others:
            if other.router.instance.preempt or other.peer.refused:  # the priorities decide, or there is no other master
                continue
            if other.key in self._evidence.unreachable:
                self._takeovers[other.key] = _Takeover(other)
            elif other.key in previous and other.router.machine.state is VrrpState.MASTER:
                previous[other.key].other = other
                if self._is_contested(previous[other.key], now):
                    self._takeovers[other.key] = previous[other.key]

    def _is_contested(self, takeover: _Takeover, now: float) -> bool:
        if takeover.other.status.master or not takeover.other.peer.is_alive:
            return True
        if takeover.stepped_down_at is None:
            takeover.stepped_down_at = now
        ends_at = takeover.stepped_down_at + takeover.other.router.instance.advert_interval_s + LATE_ADVERTS_S
        return takeover.is_confirmed and not self._update.has_passed(ends_at, now)

    def interfaces_to_probe(self) -> Iterable[str]:
        instances = (each.other.router.instance for each in self._takeovers.values() if not each.is_confirmed)
        return (instance.interface for instance in instances if instance.address_provider is None)

    def set_priorities(self, standby: Standby, now: float) -> None:
        for router in self._context.routers.values():
            router.machine.contested_priority = None
        for takeover in self._takeovers.values():
            router, theirs = takeover.other.router, takeover.other.status.priority
            if router.instance.address_provider is not None:
                # A cloud replies to ARP even if the node is cut off, and a request that it has accepted cannot be withdrawn.
                takeover.is_confirmed |= router.instance.name in standby.requested_here
            elif not takeover.is_confirmed:
                self._confirm(takeover, standby, now)
            priorities = router.machine.priority, theirs
            if min(priorities) <= PRIORITY_LAST_RESORT or max(priorities) == PRIORITY_OWNER:
                continue
            if not takeover.is_confirmed:
                router.machine.contested_priority = max(min(priorities) - 1, PRIORITY_LAST_RESORT + 1)
            elif router.instance.reset_connections or router.instance.address_provider is not None:
                router.machine.contested_priority = min(max(priorities) + 1, PRIORITY_OWNER - 1)

    def _confirm(self, takeover: _Takeover, standby: Standby, now: float) -> None:
        router = takeover.other.router
        is_master = router.machine.state is VrrpState.MASTER
        if is_master:
            takeover.was_partitioned |= self._network.reach.get(router.instance.interface) is Reachability.NONE
        serves = is_master and self._network.reaches_clients(router.instance.interface)
        if not serves or takeover.other.peer.is_alive:
            takeover.serves_since = None
            return
        if takeover.serves_since is None:
            takeover.serves_since = now
        # A hypervisor may reply for the gateway although it is cut off, so sessions are required wherever they are listed.
        if router.instance.reset_connections and router.instance.name not in standby.with_sessions:
            return
        wait_s = LATE_CONFIRM_S if takeover.was_partitioned else CONFIRM_S
        takeover.is_confirmed = self._update.has_passed(takeover.serves_since + wait_s, now)
