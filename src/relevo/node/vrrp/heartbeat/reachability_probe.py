"""Who answers on the links of this node, asked by ARP or neighbour discovery while something between the directors is cut.

No firewall for IP filters ARP, and a kernel answers it whatever its programs do. So it tells two things that beats cannot:

    answers(hosts)      whether another director's machine is on this network, though it is silent otherwise
    reach(interface)    whether this node reaches the clients' side: a witness, or else a neighbour that its kernel knows

Both are ``None`` until the answers are in: that must never be taken for "no". A change of an answer unsettles the director.
A node without an IPv4 address of its own on an interface cannot ask there: no answer ever comes in, and its reach is NOT_ASKED.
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
"""Between questions to a host whose answer is awaited."""
TRIES: Final = 12
"""Questions after which a host counts as silent: that is known before a doubted director is lost. One that has answered gets
twice as many, as it is asked again and again."""
AGAIN_S: Final = 1.0
"""Between questions to a host that has answered or counts as silent, and between looks for neighbours."""
HASTY_S: Final = 0.1
"""Between looks for neighbours in the second after ``expect_clients``."""
MAX_NEIGHBOURS: Final = 4
"""Neighbours that are asked on one interface. Each question goes to the whole LAN, and one answer is enough."""

Host = tuple[str, str]
"""An interface, and an address on it."""


class _Call(msgspec.Struct):
    """The questions to one host."""

    ask_at: float
    unanswered: int = 0  # questions since its last answer
    answers: bool | None = None  # ``None`` until it has answered, or counts as silent


class RollCall:
    """Asks the hosts that it is told to, until it is told otherwise."""

    INPUTS: ClassVar[tuple[type, ...]] = (AddressClaimed, NeighboursListed)

    def __init__(self, situation: Situation) -> None:
        self._situation = situation
        self._calls: dict[Host, _Call] = {}
        self._listed: dict[str, NeighboursListed] = {}  # by interface: whom the kernel knows there
        self._list_at: dict[str, float] = {}  # by interface without a declared witness: when to look for neighbours
        self._unasked: frozenset[Host] = frozenset()  # for want of a source
        self._hasty_until = 0.0
        self._virtual: frozenset[str] = frozenset()
        self._of_cluster: frozenset[str] = frozenset()  # virtual addresses and directors: to reach those is not to reach clients

    @property
    def addresses(self) -> frozenset[str]:
        """The addresses whose answers must be heard."""
        return frozenset(address for _, address in self._calls)

    def hosts_of(self, instance: VrrpInstance, other: Stance) -> list[Host]:
        """Return where another director answers on the link of an instance; nothing if there is no LAN."""
        link = self._situation.world.links.get(instance.interface)
        if instance.transport.udp_port or link is None or not link.neighbours:
            return []
        return [(instance.interface, other.source)]

    def witnesses(self, interfaces: Iterable[str]) -> list[Host]:
        """Return the declared witnesses that can be asked on one of these interfaces. ARP gets no further than its subnets."""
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
            if own.address not in virtual  # else it would be a witness for the master alone, which would then yield to itself
        )

    def call(self, hosts: Collection[Host], interfaces: Collection[str], directors: Iterable[str], now: float) -> None:
        """From now on ask ``hosts``, and find out the ``reach`` of ``interfaces``. ``directors`` are the cluster's own addresses.

        A host that is named again keeps its answer. All others are forgotten, so with nothing named nothing is sent.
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
        """Return whether it is worth waiting for what ``answers`` says of these hosts."""
        return self._unasked.isdisjoint(hosts)

    def doubt(self, now: float) -> None:
        """Ask anew those that have answered: that may have been before what has just happened. The silent stay silent."""
        self._calls = {host: _Call(now) if call.answers else call for host, call in self._calls.items()}

    def expect_clients(self, now: float) -> None:
        """Look often for a second: the clients of a new master may be the first neighbours that its kernel knows."""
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
        """Return whether any of these hosts answers; ``None`` while that is not known. One answer decides, silence needs all."""
        answers = {self._calls[host].answers if host in self._calls else None for host in hosts}
        if True in answers:
            return True
        return None if None in answers else False

    def reach(self, interface: str) -> Reach | None:
        """Return the best of those who answer on an interface; ``None`` while that is not known."""
        witnesses, neighbours = self._evidence(interface)
        if not self.can_ask(witnesses + neighbours):
            return Reach.NOT_ASKED
        for hosts, reach in ((witnesses, Reach.WITNESS), (neighbours, Reach.NEIGHBOUR)):
            answers = self.answers(hosts)
            if answers is None:  # a neighbour's answer must wait for the witness's, or it would understate the reach
                return None
            if answers:
                return reach
        if witnesses or neighbours:
            return Reach.NOBODY
        return Reach.NOT_ASKED if interface in self._listed else None

    def receive(self, observed: AddressClaimed | NeighboursListed, now: float) -> list[Effect]:
        """Take an answer, or the neighbours that the kernel knows."""
        if isinstance(observed, NeighboursListed):
            self._listed[observed.interface] = observed
            return []
        if observed.announced or observed.asks:  # only an answer shows that the link works in both directions
            return []
        for (_, address), call in self._calls.items():
            if address == observed.address:  # on any interface: that of a macvlan may get it
                self._situation.unsettled |= not call.answers
                call.ask_at, call.unanswered, call.answers = now + AGAIN_S, 0, True
        return []

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        if not (self._calls or self._list_at):
            return None
        return min((*(call.ask_at for call in self._calls.values()), *self._list_at.values()))

    def expire(self, now: float) -> list[Effect]:
        """Ask those that are due, and look for other neighbours where none answers."""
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
        call.ask_at = now + (AGAIN_S if call.answers is False else TRY_S)  # a silent host is still asked: it may come back

    def _questions(self, interface: str, address: str, virtual: frozenset[str]) -> list[Effect]:
        """Return the question to a host, or none if it cannot be asked."""
        world = self._situation.world
        if (link := world.links.get(interface)) is None:
            return []
        if ":" in address:
            return [AskWhoHas(link, address)]
        # A question without a source would make a booting host believe that its address is taken (``wire.arp.probe``); one
        # from a virtual address would tell the neighbours that this node has it.
        sources = [own for own in world.usable(link.index) if ":" not in own and own not in virtual]
        return [AskWhoHas(link, address, sources[0])] if sources else []

    def _list_neighbours(self, interface: str) -> list[Effect]:
        link = self._situation.world.links.get(interface)
        if link is None:
            return []
        if interface in self._listed and self.reach(interface) not in (Reach.NOBODY, Reach.NOT_ASKED):
            return []  # somebody answers, or may yet
        instances = self._situation.configuration.vrrp_instances
        return [ListNeighbours(link, ipv6=all(instance.is_ipv6 for instance in instances if instance.interface == interface))]
