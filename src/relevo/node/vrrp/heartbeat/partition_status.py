"""Detects and reports a network partition: adverts or heartbeats between two live nodes do not arrive.

A heartbeat (``fsm.heartbeat``) has one ``InstanceStatus`` for each virtual router. Normally it contains the router's state and
priority. During a partition each side probes by ARP (``reachability_probe``) and adds the results::

    counterpart              the peer's router on the other side of the partition
    counterpart_reachable    whether the counterpart's host replies on this network
    reach                    whether this node reaches the clients

Both nodes compute the master from the same two values (``fsm.split_brain_arbitration``), and so get the same result. This module
does not change the state of a router: ``failover`` does.
"""

from __future__ import annotations

from itertools import chain

from msgspec.structs import replace

from relevo.fsm.heartbeat import Liveness
from relevo.fsm.reporting import set_problems
from relevo.fsm.split_brain_arbitration import Precedence, precedence
from relevo.fsm.vrrp import State
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason, Why
from relevo.node.vrrp.effects import Effect, PublishInstanceStatus
from relevo.node.vrrp.heartbeat.peers import HeartbeatPeers, PeerInstance
from relevo.node.vrrp.heartbeat.quorum_and_fencing import QuorumAndFencing
from relevo.node.vrrp.heartbeat.reachability_probe import ReachabilityProber
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.wire.heartbeat import InstanceStatus, Reachability


class PartitionStatus:
    """Derives the instance status that heartbeats carry for each of this node's routers."""

    def __init__(self, context: VrrpContext, peers: HeartbeatPeers, prober: ReachabilityProber, quorum: QuorumAndFencing) -> None:
        self.yielded_by_reach: set[str] = set()
        """The backups that stepped down for a master with better reachability. They never preempt it, even with its adverts."""
        self._context = context
        self._peers = peers
        self._prober = prober
        self._quorum = quorum
        self._published: tuple[InstanceStatus, ...] = ()
        self._reported_partitions: dict[str, Reason] = {}  # by router

    def status_of(self, router: Router) -> InstanceStatus:
        """Return the status that heartbeats carry for a router."""
        machine, competitor = router.machine, self._peers.competing_master(router)
        status = InstanceStatus(
            self._peers.numbers[router.instance.name],
            machine.own_address,
            machine.priority if machine.state in (State.MASTER, State.BACKUP) else 0,
            master=machine.state is State.MASTER,
            misses_adverts=machine.defers,
            master_source="" if competitor is None else competitor.status.source,
        )
        counterpart = self._counterpart(router)
        if counterpart is None:
            return status
        if hosts := self._prober.hosts_of(router.instance, counterpart):
            reach = self._prober.reach(router.instance.interface)
            # False if the host cannot be probed: with ``None`` both nodes would wait for ever. False asserts nothing.
            reachable = self._prober.can_probe(hosts) and self._prober.any_reachable(hosts)
        else:  # without a LAN, a peer is reachable if its heartbeats arrive
            reach, reachable = Reachability.NOT_PROBED, bool(self._peers.instances_of(router))
        return replace(status, counterpart=counterpart.source, reach=reach, counterpart_reachable=reachable)

    def arbitrate(self, router: Router, competitor: PeerInstance) -> Precedence:
        """Return whether a router or its competing master must be master."""
        if self._counterpart(router) is None:
            return Precedence.BY_PRIORITY
        winner = precedence(self.status_of(router), competitor.status, peer_receives_us=competitor.peer.hears_us)
        if winner is Precedence.BOTH and competitor.peer.hears_us and self._context.configuration.directors.yields_without_proof:
            return Precedence.BY_PRIORITY  # ``no_quorum_policy yield`` prefers the wrong master to two masters
        return winner

    def _counterpart(self, router: Router) -> InstanceStatus | None:
        """Return the status of the peer on the other side of a partition; ``None`` if no partition affects this router."""
        name, machine, competitor = router.instance.name, router.machine, self._peers.competing_master(router)
        if machine.state is State.BACKUP:
            if competitor is not None and (machine.defers or name in self.yielded_by_reach or not competitor.peer.hears_us):
                return competitor.status
            lost = self._peers.lost.get(name)
            return lost.status if lost is not None and not lost.still_advertises(router) else None
        if machine.state is not State.MASTER:
            return None
        if competitor is not None:
            return competitor.status
        # A lost peer may be alive and receive this node's heartbeats. It then needs this node's reach to decide whether to yield.
        degraded = (peer.status for peer in self._peers.instances_of(router, include_lost=True) if peer.is_degraded)
        return next(degraded, None)

    def update_probes(self, routers: list[Router], now: float) -> None:
        """Probe the counterparts and the witnesses by ARP. Without a partition, no peer is probed."""
        hosts = []
        for router in routers:
            if counterpart := self._counterpart(router):
                hosts += self._prober.hosts_of(router.instance, counterpart)
        interfaces = dict.fromkeys(interface for interface, _ in hosts)
        witnesses = self._quorum.witnesses_to_probe(has_lost=bool(self._peers.lost))
        sources = (status.source for peer in self._peers.by_address.values() for status in peer.stances)
        node_addresses = chain(self._context.configuration.directors.addresses, sources)
        self._prober.set_targets([*hosts, *witnesses], interfaces, node_addresses, now)

    # -- reports to the peers and to the operator --------------------------------------------------------------

    @property
    def has_published(self) -> bool:
        """Whether a published status or a reported partition is active, which only ``publish`` can withdraw."""
        return bool(self._published or self._reported_partitions)

    def publish(self, routers: list[Router]) -> list[Effect]:
        """Update the status in the heartbeats, and raise a problem for each partition, which is otherwise invisible."""
        effects: list[Effect] = []
        statuses = tuple(self.status_of(router) for router in routers if router.machine.own_address)
        if statuses != self._published:
            self._published = statuses
            effects.append(PublishInstanceStatus(statuses))
        partitions = {router.instance.name: why for router in routers if (why := self._partition_reason(router)) is not None}
        if partitions != self._reported_partitions:
            self._reported_partitions = partitions
            effects += set_problems(Kind.ADVERTS_BLOCKED, partitions)
        return effects

    def _partition_reason(self, router: Router) -> Reason | None:
        """Return the cause of the partition that affects a router, if any."""
        machine, competitor = router.machine, self._peers.competing_master(router)
        reachable = [peer.status for peer in self._peers.instances_of(router) if peer.peer.hearing is Liveness.HEARD]
        if machine.state is State.MASTER:
            if competitor is not None and self.arbitrate(router, competitor) is Precedence.BOTH and competitor.peer.hears_us:
                return Reason(Why.BOTH_SERVE, (competitor.status.source,))
            unreached = [status.source for status in reachable if status.misses_adverts]
            return Reason(Why.ADVERTS_NOT_DELIVERED, (unreached[0],)) if unreached else None
        if machine.defers and any(status.master or status.master_source for status in reachable):
            return Reason(Why.ADVERTS_MISSING, (machine.master_address,))
        master = competitor or self._peers.lost.get(router.instance.name)
        if machine.state is State.BACKUP and master is not None and master.drops_incoming:
            return Reason(Why.ONE_WAY_MASTER, (master.status.source,))
        return None
