"""Collects evidence about the client networks (the links of the instances) by ARP or neighbour discovery.

    connected_until(other)   whether this node and a peer reach each other there
    host_replies(peer)       whether the host of an unreachable peer is still there, on any of these links
    reach[interface]         whether the witness, or else any neighbour, replies

The witness is the configured one, or else the default gateway. An ARP reply alone never shows that a peer is connected, because a
switch or a router may reply for a dead port. A master therefore announces its own address, which nothing does on its behalf.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable
from typing import ClassVar, Final

from relevo.fsm.reporting import raise_or_clear, set_problems
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason, ReasonKind
from relevo.model.vrrp import PRIORITY_OWNER
from relevo.node.vrrp.arp_pace import Traffic
from relevo.node.vrrp.arp_prober import ArpProber, Host, Schedule
from relevo.node.vrrp.effects import Effect, ListNeighbours, SendGarp
from relevo.node.vrrp.heartbeat.peer_instances import PeerInstance
from relevo.node.vrrp.inputs import AddressClaimed, NeighboursListed
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.wire.heartbeat import Reachability

DURING_FAULT: Final = Schedule(interval_s=0.3, retry_s=0.02, tries=10, traffic=Traffic.HEARTBEAT)
"""The probes begin when a peer is doubted, and have a result before it is lost."""
MONITORING: Final = Schedule(interval_s=5.0, retry_s=0.5, tries=3)
ANNOUNCEMENT_VALID_S: Final = 1.5
LIST_DURING_FAULT_S, LIST_WHEN_MONITORING_S = 1.0, 30.0
"""Seconds between reads of the default route and the neighbour table."""
MAX_NEIGHBOURS: Final = 4
"""Neighbours that are probed per interface. Each request goes to the whole LAN, and one reply is enough."""


class ClientNetwork:
    """Apart from the monitoring of the witness, nothing is sent until ``investigate`` is called with a fault."""

    INPUTS: ClassVar[tuple[type, ...]] = (AddressClaimed, NeighboursListed)

    def __init__(self, context: VrrpContext, prober: ArpProber) -> None:
        self._context = context
        self._prober = prober
        self.probes = prober.add(DURING_FAULT)
        self._monitor = prober.add(MONITORING)
        self.reach: dict[str, Reachability | None] = {}
        """For each interface with a fault, the best kind of host that replies; ``None`` while that is unknown."""
        self._peer_hosts: dict[Host, str] = {}  # the probed hosts of peers, each with the peer's address in ``directors``
        self._listed: dict[str, NeighboursListed] = {}  # by interface
        self._list_at: dict[str, float] = {}
        self._announced_at: dict[Host, float] = {}  # the last announcement of each peer from which one is expected
        self._own_hosts: list[Host] = []  # the addresses that this node announces
        self._announce_at: dict[Host, float] = {}
        self._unreachable: dict[str, Reason] = {}  # the witnesses' problems as last reported
        self._unusable = ""

    @property
    def announcing_peers(self) -> frozenset[str]:
        return frozenset(address for _, address in self._announced_at)

    def investigate(
        self,
        partitioned: list[PeerInstance],
        unreachable: list[PeerInstance],
        further_interfaces: Iterable[str],
        now: float,
        *,
        needs_witness: bool,
    ) -> list[Effect]:
        """Probe from now on for the peers that miss adverts or whose adverts are missing, and for unreachable masters."""
        partitioned = [other for other in partitioned if not other.shares_path]
        others = [*partitioned, *unreachable]
        interfaces = dict.fromkeys((*(other.router.instance.interface for other in others), *further_interfaces))
        declared = self._context.configuration.directors
        monitored = self._all_interfaces() if declared.fence is not None and not declared.witnesses else ()
        for interface in interfaces.keys() - self.reach.keys():
            self._listed.pop(interface, None)
            self._list_at[interface] = now
        self._list_at = {name: self._list_at.get(name, now) for name in (*interfaces, *monitored)}
        self._listed = {name: listed for name, listed in self._listed.items() if name in self._list_at}

        by_host = {_host(other): other for other in others}  # many instances share a link
        self._peer_hosts = {host: other.peer.address for host, other in by_host.items() if self.can_probe(other)}
        hosts = list(self._peer_hosts)
        for interface in interfaces:
            hosts += self._witnesses_on(interface)
            if self.probes.any_replies(self._witnesses_on(interface)) is False:
                hosts += self._neighbours_on(interface)
        self.probes.set_hosts([*hosts, *(self.witnesses() if needs_witness else ())], now)
        self.reach = {interface: self._reach(interface) for interface in interfaces}
        self._announced_at = {host: self._announced_at.get(host, -math.inf) for host in map(_host, partitioned)}
        self._schedule_announcements(partitioned, now)
        return self._monitor_witnesses(now)

    def _schedule_announcements(self, partitioned: list[PeerInstance], now: float) -> None:
        vips, previous = self._context.vips, self._own_hosts
        masters = (other.router for other in partitioned if other.router.machine.has_addresses and self.is_probed(other))
        own = (each for each in masters if each.local_source not in vips or each.instance.priority == PRIORITY_OWNER)
        self._own_hosts = list(dict.fromkeys((each.instance.interface, each.local_source) for each in own if each.local_source))
        if self._own_hosts != previous:
            self._announce_at = dict.fromkeys(self._own_hosts, now)

    # -- peers -------------------------------------------------------------------------------------------------

    def can_probe(self, other: PeerInstance) -> bool:
        return not other.router.instance.transport.udp_port and self._prober.can_probe(*_host(other))

    def is_probed(self, other: PeerInstance) -> bool:
        return _host(other) in self._peer_hosts

    def connected_until(self, other: PeerInstance) -> float:
        """Return until when the evidence is valid that this node and a peer, whose heartbeats arrive, reach each other."""
        if other.shares_path:
            return math.inf
        announced_at = self._announced_at.get(_host(other), -math.inf)
        return announced_at + ANNOUNCEMENT_VALID_S if self.probes.any_replies([_host(other)]) else -math.inf

    def host_replies(self, peer: str) -> bool | None:
        return self.probes.any_replies(host for host, address in self._peer_hosts.items() if address == peer)

    # -- witnesses and neighbours ------------------------------------------------------------------------------

    def _reach(self, interface: str) -> Reachability | None:
        if interface not in self._listed:
            return None if interface in self._context.network.links else Reachability.NOT_PROBED
        witnesses, neighbours = self._witnesses_on(interface), self._neighbours_on(interface)
        for hosts, reach in ((witnesses, Reachability.WITNESS), (neighbours, Reachability.NEIGHBOUR)):
            if (replies := self.probes.any_replies(hosts)) is not False:
                return reach if replies else None
        return Reachability.NONE if witnesses else Reachability.NOT_PROBED  # the neighbours may have left long ago

    def reaches_clients(self, interface: str) -> bool:
        """If there is a witness, a neighbour does not suffice: it may only share a switch with this node."""
        reach = self.reach.get(interface)
        return reach is Reachability.WITNESS or (reach is Reachability.NEIGHBOUR and not self._witnesses_on(interface))

    def witnesses(self) -> list[Host]:
        """Return the witnesses of the whole node, for quorum and fencing. The gateway is a witness only for fencing."""
        declared = self._context.configuration.directors
        on_interface = self._gateways_on if declared.fence is not None and not declared.witnesses else self._configured_on
        return [host for interface in self._all_interfaces() for host in on_interface(interface)]

    def _all_interfaces(self) -> Collection[str]:
        return dict.fromkeys(instance.interface for instance in self._context.configuration.vrrp_instances)

    def _witnesses_on(self, interface: str) -> list[Host]:
        return self._configured_on(interface) or self._gateways_on(interface)

    def _configured_on(self, interface: str) -> list[Host]:
        declared = self._context.configuration.directors.witnesses
        return [(interface, address) for address in declared if self._prober.can_probe(interface, address)]

    def _gateways_on(self, interface: str) -> list[Host]:
        return self._usable(interface, self._listed[interface].gateways) if interface in self._listed else []

    def _neighbours_on(self, interface: str) -> list[Host]:
        return self._usable(interface, self._listed[interface].hosts)[:MAX_NEIGHBOURS] if interface in self._listed else []

    def _usable(self, interface: str, addresses: Iterable[str]) -> list[Host]:
        """Omit the cluster's own addresses: a reply from one of them does not show that clients are reachable."""
        context = self._context
        sources = (status.source for peer in context.peers.heartbeats() for status in peer.statuses)
        cluster = context.vips.union(context.configuration.directors.addresses, sources)
        hosts = ((interface, address) for address in addresses if address not in cluster)
        return [host for host in hosts if self._prober.can_probe(*host, is_neighbour=True)]

    def _monitor_witnesses(self, now: float) -> list[Effect]:
        """Report a witness that is unreachable or cannot be probed, before a failover depends on it."""
        witnesses = self.witnesses()
        self._monitor.set_hosts(witnesses, now)
        unreachable = [host for host in witnesses if self._monitor.any_replies([host]) is False]
        usable = {address for _, address in witnesses}
        unusable = " ".join(address for address in self._context.configuration.directors.witnesses if address not in usable)
        text = f"{unusable} must be another host in the subnet of a non-virtual address on an instance's interface"
        reports: list[Effect] = []
        reasons = {f"witness {address}": Reason(ReasonKind.NO_ARP_REPLY, (link,)) for link, address in unreachable}
        if reasons != self._unreachable:
            self._unreachable = reasons
            reports += set_problems(Kind.WITNESS_UNREACHABLE, reasons)
        if unusable != self._unusable:
            self._unusable = unusable
            reports.append(raise_or_clear(Kind.NOT_IN_EFFECT, "witness", text if unusable else ""))
        return reports

    # -- inputs and time ---------------------------------------------------------------------------------------

    def receive(self, observed: AddressClaimed | NeighboursListed, now: float) -> list[Effect]:
        if isinstance(observed, NeighboursListed):
            self._listed[observed.interface] = observed
        elif (host := (observed.interface, observed.address)) in self._announced_at and (observed.announced or observed.asks):
            self._context.needs_reconcile |= now >= self._announced_at[host] + ANNOUNCEMENT_VALID_S
            self._announced_at[host] = now
        return []

    def deadline(self) -> float | None:
        return min((*self._announce_at.values(), *self._list_at.values())) if self._list_at else None

    def expire(self, now: float) -> list[Effect]:
        configuration, links = self._context.configuration, self._context.network.links
        effects = self._announce_own_hosts(now)
        for interface, due in self._list_at.items():
            if due > now:
                continue
            has_fault = self.reach.get(interface, Reachability.WITNESS) is not Reachability.WITNESS
            self._list_at[interface] = now + (LIST_DURING_FAULT_S if has_fault else LIST_WHEN_MONITORING_S)
            if interface in links:
                instances = (instance for instance in configuration.vrrp_instances if instance.interface == interface)
                effects.append(ListNeighbours(links[interface], ipv6=all(instance.is_ipv6 for instance in instances)))
        return effects

    def _announce_own_hosts(self, now: float) -> list[Effect]:
        context, effects = self._context, list[Effect]()
        for host in [host for host, due in self._announce_at.items() if due <= now]:
            interface, address = host
            # A slow pace must leave time for the probes.
            self._announce_at[host] = now + max(DURING_FAULT.interval_s, 2 * context.pace.interval_s(context.pace.key(*host)))
            if not context.network.is_up(interface):
                continue
            retry_at = context.reserve_arp(interface, address, Traffic.HEARTBEAT, now)
            if retry_at is None:
                effects.append(SendGarp(context.network.links[interface], address))
            else:
                self._announce_at[host] = retry_at
        return effects


def _host(other: PeerInstance) -> Host:
    return other.router.instance.interface, other.status.source
