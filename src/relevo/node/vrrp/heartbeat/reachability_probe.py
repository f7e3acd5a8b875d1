"""Probes hosts on this node's links by ARP or neighbour discovery during a network partition.

IP firewalls do not filter ARP, and a kernel replies regardless of its processes. The probes therefore provide two facts that
heartbeats cannot:

    any_reachable(hosts)    whether a peer's host is on this network, although it is otherwise silent
    reach(interface)        whether this node reaches the client side: a witness, or else a host from its neighbour table

Both are ``None`` while replies are pending, which must never be treated as "no". A changed result makes the engine reconcile. A
node without its own IPv4 address on an interface cannot probe there: no reply ever arrives, and its reach is NOT_PROBED.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from ipaddress import ip_address, ip_network
from typing import ClassVar, Final

import msgspec

from relevo.model import VrrpInstance
from relevo.node.vrrp.effects import Effect, ListNeighbours, ProbeAddress
from relevo.node.vrrp.inputs import AddressClaimed, NeighboursListed
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.wire.heartbeat import InstanceStatus, Reachability

PROBE_INTERVAL_S: Final = 0.015
"""Seconds between probes to a host whose reply is pending."""
MAX_PROBES: Final = 12
"""Unanswered probes after which a host is unreachable; this is reached before a suspect peer is lost. A host that has replied
gets twice as many, because it is probed repeatedly.
"""
REPROBE_S: Final = 1.0
"""Seconds between probes to a host with a known result, and between reads of the neighbour table."""
FAST_LIST_S: Final = 0.1
"""Seconds between reads of the neighbour table in the second after ``expect_clients``."""
MAX_NEIGHBOURS: Final = 4
"""Neighbours that are probed per interface. Each probe goes to the whole LAN, and one reply is enough."""

Host = tuple[str, str]
"""An interface, and an address on it."""


class _Probe(msgspec.Struct):
    probe_at: float
    unanswered: int = 0  # probes since its last reply
    reachable: bool | None = None  # ``None`` until it has replied or is considered unreachable


class ReachabilityProber:
    """Probes the given hosts until the set is changed."""

    INPUTS: ClassVar[tuple[type, ...]] = (AddressClaimed, NeighboursListed)

    def __init__(self, context: VrrpContext) -> None:
        self._context = context
        self._probes: dict[Host, _Probe] = {}
        self._listed: dict[str, NeighboursListed] = {}  # the kernel's neighbours, by interface
        self._list_at: dict[str, float] = {}  # by interface without a configured witness: when to read the neighbour table
        self._unprobed: frozenset[Host] = frozenset()  # no source address is available for these
        self._fast_until = 0.0
        self._virtual: frozenset[str] = frozenset()
        self._cluster_addresses: frozenset[str] = frozenset()  # VIPs and nodes: reaching these does not imply reaching clients

    @property
    def addresses(self) -> frozenset[str]:
        """The addresses whose replies must be reported."""
        return frozenset(address for _, address in self._probes)

    def hosts_of(self, instance: VrrpInstance, other: InstanceStatus) -> list[Host]:
        """Return the host at which a peer replies on the link of an instance; nothing if there is no LAN."""
        link = self._context.network.links.get(instance.interface)
        if instance.transport.udp_port or link is None or not link.neighbours:
            return []
        return [(instance.interface, other.source)]

    def witnesses(self, interfaces: Iterable[str]) -> list[Host]:
        """Return the configured witnesses that can be probed on one of these interfaces. ARP is limited to their subnets."""
        declared = self._context.configuration.directors.witnesses
        on_link = [
            (interface, witness) for interface in interfaces for witness in declared if self._is_on_link(interface, witness)
        ]
        return [host for host in on_link if self._probe_effects(*host, self._context.vips())]

    def _is_on_link(self, interface: str, address: str) -> bool:
        network = self._context.network
        if interface not in network.links:
            return False
        virtual = self._context.vips()
        return any(
            address != own.address and ip_address(address) in ip_network((own.address, own.prefix_length), strict=False)
            for own in network.addresses_on(network.links[interface].index)
            if own.address not in virtual  # otherwise only the master would have this witness, and would then yield to itself
        )

    def set_targets(self, hosts: Collection[Host], interfaces: Collection[str], directors: Iterable[str], now: float) -> None:
        """From now on probe ``hosts``, and determine the ``reach`` of ``interfaces``. ``directors`` are the cluster's addresses.

        A host that is passed again keeps its result. All others are forgotten, so nothing is sent if no host is passed.
        """
        if hosts or interfaces:
            self._virtual = self._context.vips()
            self._cluster_addresses = self._virtual.union(directors)
        self._list_at = {name: self._list_at.get(name, now) for name in interfaces if not self.witnesses((name,))}
        self._listed = {name: listed for name, listed in self._listed.items() if name in self._list_at}
        targets = list(hosts)
        for interface in interfaces:
            witnesses, neighbours = self._reference_hosts(interface)
            targets += witnesses + neighbours
        self._unprobed = frozenset(host for host in targets if not self._probe_effects(*host, self._virtual))
        self._probes = {host: self._probes.get(host) or _Probe(now) for host in targets if host not in self._unprobed}

    def can_probe(self, hosts: Iterable[Host]) -> bool:
        """Return whether these hosts can be probed, so that ``any_reachable`` will have a result."""
        return self._unprobed.isdisjoint(hosts)

    def reprobe(self, now: float) -> None:
        """Probe the reachable hosts again, because their replies may predate the latest event. Unreachable hosts stay so."""
        self._probes = {host: _Probe(now) if probe.reachable else probe for host, probe in self._probes.items()}

    def expect_clients(self, now: float) -> None:
        """Read the neighbour table often for a second: a new master's clients may be its first entries."""
        self._fast_until = now + REPROBE_S
        self._list_at = {interface: min(due, now + FAST_LIST_S) for interface, due in self._list_at.items()}

    def _reference_hosts(self, interface: str) -> tuple[list[Host], list[Host]]:
        """Return the witnesses of an interface, and its other neighbours. Where none is declared, the gateway is the witness."""
        listed = self._listed.get(interface)
        if listed is None:
            return self.witnesses((interface,)), []
        gateways = [(interface, address) for address in listed.gateways if address not in self._cluster_addresses]
        neighbours = [(interface, address) for address in listed.hosts if address not in self._cluster_addresses]
        return gateways, neighbours[:MAX_NEIGHBOURS]

    def any_reachable(self, hosts: Iterable[Host]) -> bool | None:
        """Return whether any of these hosts replies; ``None`` while that is unknown. One reply is enough; "no" needs all."""
        results = {self._probes[host].reachable if host in self._probes else None for host in hosts}
        if True in results:
            return True
        return None if None in results else False

    def reach(self, interface: str) -> Reachability | None:
        """Return the best kind of host that replies on an interface; ``None`` while that is unknown."""
        witnesses, neighbours = self._reference_hosts(interface)
        if not self.can_probe(witnesses + neighbours):
            return Reachability.NOT_PROBED
        for hosts, reach in ((witnesses, Reachability.WITNESS), (neighbours, Reachability.NEIGHBOUR)):
            reachable = self.any_reachable(hosts)
            if reachable is None:  # wait for the witness's result: a neighbour's reply alone would understate the reach
                return None
            if reachable:
                return reach
        if witnesses or neighbours:
            return Reachability.NONE
        return Reachability.NOT_PROBED if interface in self._listed else None

    def receive(self, observed: AddressClaimed | NeighboursListed, now: float) -> list[Effect]:
        if isinstance(observed, NeighboursListed):
            self._listed[observed.interface] = observed
            return []
        if observed.announced or observed.asks:  # only a reply shows that the link works in both directions
            return []
        for (_, address), probe in self._probes.items():
            if address == observed.address:  # on any interface: a macvlan may receive it
                self._context.needs_reconcile |= not probe.reachable
                probe.probe_at, probe.unanswered, probe.reachable = now + REPROBE_S, 0, True
        return []

    def deadline(self) -> float | None:
        if not (self._probes or self._list_at):
            return None
        return min((*(probe.probe_at for probe in self._probes.values()), *self._list_at.values()))

    def expire(self, now: float) -> list[Effect]:
        """Send the probes that are due, and look for other neighbours where none replies."""
        effects: list[Effect] = []
        for (interface, address), probe in self._probes.items():
            if probe.probe_at <= now:
                self._count_probe(probe, now)
                effects += self._probe_effects(interface, address, self._virtual)
        for interface, due in self._list_at.items():
            if due <= now:
                self._list_at[interface] = now + (FAST_LIST_S if now < self._fast_until else REPROBE_S)
                effects += self._list_neighbours(interface)
        return effects

    def _count_probe(self, probe: _Probe, now: float) -> None:
        tries = 2 * MAX_PROBES if probe.reachable else MAX_PROBES
        if probe.reachable is not False and probe.unanswered >= tries:
            probe.reachable = False
            self._context.needs_reconcile = True
        probe.unanswered += 1
        probe.probe_at = now + (REPROBE_S if probe.reachable is False else PROBE_INTERVAL_S)  # an unreachable host may come back

    def _probe_effects(self, interface: str, address: str, virtual: frozenset[str]) -> list[Effect]:
        """Return the probe for a host, or none if it cannot be probed."""
        network = self._context.network
        if (link := network.links.get(interface)) is None:
            return []
        if ":" in address:
            return [ProbeAddress(link, address)]
        # A probe without a source would make a booting host detect an address conflict (``wire.arp.probe``). A probe from a VIP
        # would announce to the neighbours that this node has it.
        sources = [own for own in network.source_addresses(link.index) if ":" not in own and own not in virtual]
        return [ProbeAddress(link, address, sources[0])] if sources else []

    def _list_neighbours(self, interface: str) -> list[Effect]:
        link = self._context.network.links.get(interface)
        if link is None:
            return []
        if interface in self._listed and self.reach(interface) not in (Reachability.NONE, Reachability.NOT_PROBED):
            return []  # a host replies, or still may
        instances = self._context.configuration.vrrp_instances
        return [ListNeighbours(link, ipv6=all(instance.is_ipv6 for instance in instances if instance.interface == interface))]
