"""Probes hosts on this node's links by ARP or neighbour discovery during a network partition.

IP firewalls do not filter ARP, and a kernel replies regardless of its processes. The probes therefore provide two facts that
heartbeats cannot:

    answers(hosts)      whether a peer's host is on this network, although it is otherwise silent
    reach(interface)    whether this node reaches the client side: a witness, or else a host from its neighbour table

Both are ``None`` while replies are pending, which must never be treated as "no". A changed result makes the engine reconcile. A
node without its own IPv4 address on an interface cannot probe there: no reply ever arrives, and its reach is NOT_ASKED.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from ipaddress import ip_address, ip_network
from typing import ClassVar, Final

import msgspec

from relevo.model import VrrpInstance
from relevo.node.vrrp.context import Situation
from relevo.node.vrrp.effects import AskWhoHas, Effect, ListNeighbours
from relevo.node.vrrp.inputs import AddressClaimed, NeighboursListed
from relevo.wire.heartbeat import Reach, Stance

TRY_S: Final = 0.015
"""Seconds between probes to a host whose reply is pending."""
TRIES: Final = 12
"""Unanswered probes after which a host is unreachable; this is reached before a suspect peer is lost. A host that has replied
gets twice as many, because it is probed repeatedly.
"""
AGAIN_S: Final = 1.0
"""Seconds between probes to a host with a known result, and between reads of the neighbour table."""
HASTY_S: Final = 0.1
"""Seconds between reads of the neighbour table in the second after ``expect_clients``."""
MAX_NEIGHBOURS: Final = 4
"""Neighbours that are probed per interface. Each probe goes to the whole LAN, and one reply is enough."""

Host = tuple[str, str]
"""An interface, and an address on it."""


class _Call(msgspec.Struct):
    """The probe state of one host."""

    ask_at: float
    unanswered: int = 0  # probes since its last reply
    answers: bool | None = None  # ``None`` until it has replied or is considered unreachable


class RollCall:
    """Probes the given hosts until the set is changed."""

    INPUTS: ClassVar[tuple[type, ...]] = (AddressClaimed, NeighboursListed)

    def __init__(self, situation: Situation) -> None:
        self._situation = situation
        self._calls: dict[Host, _Call] = {}
        self._listed: dict[str, NeighboursListed] = {}  # the kernel's neighbours, by interface
        self._list_at: dict[str, float] = {}  # by interface without a configured witness: when to read the neighbour table
        self._unasked: frozenset[Host] = frozenset()  # no source address is available for these
        self._hasty_until = 0.0
        self._virtual: frozenset[str] = frozenset()
        self._of_cluster: frozenset[str] = frozenset()  # VIPs and nodes: reaching these does not imply reaching clients

    @property
    def addresses(self) -> frozenset[str]:
        """The addresses whose replies must be reported."""
        return frozenset(address for _, address in self._calls)

    def hosts_of(self, instance: VrrpInstance, other: Stance) -> list[Host]:
        """Return the host at which a peer replies on the link of an instance; nothing if there is no LAN."""
        link = self._situation.world.links.get(instance.interface)
        if instance.transport.udp_port or link is None or not link.neighbours:
            return []
        return [(instance.interface, other.source)]

    def witnesses(self, interfaces: Iterable[str]) -> list[Host]:
        """Return the configured witnesses that can be probed on one of these interfaces. ARP is limited to their subnets."""
        declared = self._situation.configuration.directors.witnesses
        near = [(interface, witness) for interface in interfaces for witness in declared if self._is_near(interface, witness)]
        return [host for host in near if self._questions(*host, self._situation.virtual())]

    def _is_near(self, interface: str, address: str) -> bool:
        world = self._situation.world
        if interface not in world.links:
            return False
        virtual = self._situation.virtual()
        return any(
            address != own.address and ip_address(address) in ip_network((own.address, own.prefix_length), strict=False)
            for own in world.on(world.links[interface].index)
            if own.address not in virtual  # otherwise only the master would have this witness, and would then yield to itself
        )

    def call(self, hosts: Collection[Host], interfaces: Collection[str], directors: Iterable[str], now: float) -> None:
        """From now on probe ``hosts``, and determine the ``reach`` of ``interfaces``. ``directors`` are the cluster's addresses.

        A host that is passed again keeps its result. All others are forgotten, so nothing is sent if no host is passed.
        """
        if hosts or interfaces:
            self._virtual = self._situation.virtual()
            self._of_cluster = self._virtual.union(directors)
        self._list_at = {name: self._list_at.get(name, now) for name in interfaces if not self.witnesses((name,))}
        self._listed = {name: listed for name, listed in self._listed.items() if name in self._list_at}
        called = list(hosts)
        for interface in interfaces:
            witnesses, neighbours = self._evidence(interface)
            called += witnesses + neighbours
        self._unasked = frozenset(host for host in called if not self._questions(*host, self._virtual))
        self._calls = {host: self._calls.get(host) or _Call(now) for host in called if host not in self._unasked}

    def can_ask(self, hosts: Iterable[Host]) -> bool:
        """Return whether these hosts can be probed, so that ``answers`` will have a result."""
        return self._unasked.isdisjoint(hosts)

    def doubt(self, now: float) -> None:
        """Probe the reachable hosts again, because their replies may predate the latest event. Unreachable hosts stay so."""
        self._calls = {host: _Call(now) if call.answers else call for host, call in self._calls.items()}

    def expect_clients(self, now: float) -> None:
        """Read the neighbour table often for a second: a new master's clients may be its first entries."""
        self._hasty_until = now + AGAIN_S
        self._list_at = {interface: min(due, now + HASTY_S) for interface, due in self._list_at.items()}

    def _evidence(self, interface: str) -> tuple[list[Host], list[Host]]:
        """Return the witnesses of an interface, and its other neighbours. Where none is declared, the gateway is the witness."""
        listed = self._listed.get(interface)
        if listed is None:
            return self.witnesses((interface,)), []
        gateways = [(interface, address) for address in listed.gateways if address not in self._of_cluster]
        neighbours = [(interface, address) for address in listed.hosts if address not in self._of_cluster]
        return gateways, neighbours[:MAX_NEIGHBOURS]

    def answers(self, hosts: Iterable[Host]) -> bool | None:
        """Return whether any of these hosts replies; ``None`` while that is unknown. One reply is enough; "no" needs all."""
        answers = {self._calls[host].answers if host in self._calls else None for host in hosts}
        if True in answers:
            return True
        return None if None in answers else False

    def reach(self, interface: str) -> Reach | None:
        """Return the best kind of host that replies on an interface; ``None`` while that is unknown."""
        witnesses, neighbours = self._evidence(interface)
        if not self.can_ask(witnesses + neighbours):
            return Reach.NOT_ASKED
        for hosts, reach in ((witnesses, Reach.WITNESS), (neighbours, Reach.NEIGHBOUR)):
            answers = self.answers(hosts)
            if answers is None:  # wait for the witness's result: a neighbour's reply alone would understate the reach
                return None
            if answers:
                return reach
        if witnesses or neighbours:
            return Reach.NOBODY
        return Reach.NOT_ASKED if interface in self._listed else None

    def receive(self, observed: AddressClaimed | NeighboursListed, now: float) -> list[Effect]:
        """Process a reply, or the kernel's neighbour list."""
        if isinstance(observed, NeighboursListed):
            self._listed[observed.interface] = observed
            return []
        if observed.announced or observed.asks:  # only a reply shows that the link works in both directions
            return []
        for (_, address), call in self._calls.items():
            if address == observed.address:  # on any interface: a macvlan may receive it
                self._situation.unsettled |= not call.answers
                call.ask_at, call.unanswered, call.answers = now + AGAIN_S, 0, True
        return []

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        if not (self._calls or self._list_at):
            return None
        return min((*(call.ask_at for call in self._calls.values()), *self._list_at.values()))

    def expire(self, now: float) -> list[Effect]:
        """Send the probes that are due, and look for other neighbours where none replies."""
        effects: list[Effect] = []
        for (interface, address), call in self._calls.items():
            if call.ask_at <= now:
                self._count_question(call, now)
                effects += self._questions(interface, address, self._virtual)
        for interface, due in self._list_at.items():
            if due <= now:
                self._list_at[interface] = now + (HASTY_S if now < self._hasty_until else AGAIN_S)
                effects += self._list_neighbours(interface)
        return effects

    def _count_question(self, call: _Call, now: float) -> None:
        tries = 2 * TRIES if call.answers else TRIES
        if call.answers is not False and call.unanswered >= tries:
            call.answers = False
            self._situation.unsettled = True
        call.unanswered += 1
        call.ask_at = now + (AGAIN_S if call.answers is False else TRY_S)  # an unreachable host is still probed: it may come back

    def _questions(self, interface: str, address: str, virtual: frozenset[str]) -> list[Effect]:
        """Return the probe for a host, or none if it cannot be probed."""
        world = self._situation.world
        if (link := world.links.get(interface)) is None:
            return []
        if ":" in address:
            return [AskWhoHas(link, address)]
        # A probe without a source would make a booting host detect an address conflict (``wire.arp.probe``). A probe from a VIP
        # would announce to the neighbours that this node has it.
        sources = [own for own in world.usable(link.index) if ":" not in own and own not in virtual]
        return [AskWhoHas(link, address, sources[0])] if sources else []

    def _list_neighbours(self, interface: str) -> list[Effect]:
        link = self._situation.world.links.get(interface)
        if link is None:
            return []
        if interface in self._listed and self.reach(interface) not in (Reach.NOBODY, Reach.NOT_ASKED):
            return []  # a host replies, or still may
        instances = self._situation.configuration.vrrp_instances
        return [ListNeighbours(link, ipv6=all(instance.is_ipv6 for instance in instances if instance.interface == interface))]
