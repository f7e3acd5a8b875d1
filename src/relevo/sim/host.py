"""A simulated host: a kernel, links on segments, and a director, driven as the worker drives it.

``relevo.daemon.director.worker`` is the other driver. What it does with an effect, and which input answers that, must be the same
here: the director is tested against this one, and runs with that one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from relevo.machines.events import Log
from relevo.machines.said import Hold, Release
from relevo.model import Configuration
from relevo.model.condition import Condition
from relevo.model.plan import Step
from relevo.node.director.addresses import AddressKey
from relevo.node.director.director import Director
from relevo.node.director.effects import (
    AddAddress,
    AddLink,
    AddRoute,
    Announce,
    AskWhoHas,
    ClosePort,
    Confirm,
    Effect,
    GroupChanged,
    HearClaims,
    InstanceChanged,
    InstanceContested,
    LimitSenders,
    LocalAddresses,
    LowerLink,
    OpenPort,
    PortSpec,
    RaiseLink,
    RemoveAddress,
    RemoveLink,
    RemoveRoute,
    SendPacket,
    SessionChanged,
    TryAddress,
)
from relevo.node.director.observation import (
    AddressClaimed,
    Configure,
    Confirmed,
    Input,
    Link,
    LinkFailed,
    NetworkObserved,
    Observation,
    OperationFailed,
    PacketReceived,
    PlaneReady,
    PortFailed,
    PortOpened,
    RouteFailed,
    SendFailed,
    StopRequested,
    Synced,
    World,
    is_local_everywhere,
)
from relevo.node.director.router import links_to_observe
from relevo.node.director.sources import SourceKey
from relevo.node.flood import SAMPLE
from relevo.node.ledger import Ledger
from relevo.node.plan import DirectorBefore, director_steps, rehearse_director
from relevo.node.recorder.director import DirectorRecorder, DirectorStart
from relevo.node.recorder.tape import SIZE
from relevo.sim.kernel import Kernel
from relevo.sim.lan import Simulation
from relevo.wire import ah
from relevo.wire.vrrp import TTL, Envelope

DONE: Final = ("", "File exists")
"""Answers of the kernel after which it has what was asked for."""


class Host:
    """One node of a simulation. Tests read what it did from its lists, which have the oldest first, and may clear them."""

    def __init__(self, name: str, simulation: Simulation) -> None:
        self.name = name
        self.simulation = simulation
        self.kernel = Kernel()
        self.director: Director | None = None  # while its worker runs
        self.recorder: DirectorRecorder  # notes every call of it

        # What the director did.
        self.log: list[Log] = []
        self._ledger = Ledger()
        self.events: list[InstanceChanged | InstanceContested | GroupChanged] = []
        self.operations: list[tuple[float, AddAddress | RemoveAddress]] = []  # with their times
        self.sessions: list[SessionChanged] = []
        self.announced: list[tuple[float, str, str]] = []  # time, link and address
        self.local = LocalAddresses(frozenset(), frozenset())  # the latest: what the supervisor gives the next worker
        self.recording = bytearray(SIZE)  # of all its directors

        # What a test sets.
        self.firewall = False  # whether the host's own filter refuses what it sends
        self.sources: dict[SourceKey, int | None] = {}  # the present values of trackers; `observe_source` changes them

        self._segments: dict[str, str] = {}  # by link
        self._ports: dict[str, PortSpec] = {}  # open sockets, by router
        self._senders: dict[str, tuple[str, ...] | None] = {}  # in a flood, by router
        self._others: Counter[str] = Counter()  # packets of other senders, by router
        self._executed: list[Effect] | None = None  # during a reload
        self._refused = False  # whether the kernel refused a part of it
        self._heard: frozenset[str] = frozenset()  # addresses whose other users the director wants to know
        simulation.hosts[name] = self

    # -- control ------------------------------------------------------------------------------------------------

    def attach(self, link: str, segment: str) -> None:
        """Connect a link to a segment, as a cable does: removing the link does not disconnect it."""
        self._segments[link] = segment
        self.simulation.segment(segment)

    def start(
        self,
        configuration: Configuration,
        *,
        resume: frozenset[str] = frozenset(),
        handed_over: frozenset[str] = frozenset(),
        placed: Iterable[AddressKey] = (),
        plane_ready: bool = True,
        hold_s: float = 0.0,
    ) -> None:
        """Start a director, as after a boot or the death of its worker.

        After a boot there is nothing but the configuration. A new worker gets from the supervisor what the former one had:
        ``resume`` names the instances that were master, ``handed_over`` those that it gave away, and ``placed`` are the addresses
        that it set, which are on the links still. Without ``plane_ready`` it is no master before ``Kind.PLANE`` is observed, and
        none in the first ``hold_s`` seconds.
        """
        self.crash()
        self._heard = frozenset()
        start = DirectorStart(
            configuration=configuration,
            world=self.look(configuration),
            masters=resume,
            handed_over=handed_over,
            placed=frozenset(placed),
            plane_ready=plane_ready,
            observed=tuple(Observation(kind, value, name) for (kind, name), value in self.sources.items()),
            hold_s=hold_s,
        )
        self.recorder = DirectorRecorder(start, self.recording, utc=lambda: self.simulation.now)
        self.director = self.recorder.director
        self._execute(self.recorder.start(self.simulation.now))

    def plan(self, configuration: Configuration) -> list[Step]:
        """Return what a reload would do."""
        if self.director is None:
            return []
        return rehearse_director(self.director, Configure(configuration, self.look(configuration)), self.simulation.now)

    def reload(self, configuration: Configuration) -> list[Step] | None:
        """Give the director another configuration; return what it did, ``None`` if the kernel refused a part of it."""
        if self.director is None:
            return []
        before, self._executed, self._refused = DirectorBefore(self.director), [], False
        self._give(Configure(configuration, self.look(configuration)))
        executed, self._executed = self._executed, None
        steps = None if self._refused else director_steps(before, executed, self.director)
        self.observe()  # the kernel's message comes after the reload
        return steps

    def look(self, configuration: Configuration) -> World:
        """Return what a driver sees: the interfaces of a configuration, and those that the director knows to be its own."""
        world = self.kernel.world()
        names = links_to_observe(configuration, self.director.world if self.director is not None else World())
        return replace(world, links={name: link for name, link in world.links.items() if name in names})

    def observe(self) -> None:
        """Observe the network, as after a message of the kernel. A test calls it when it has changed ``kernel``."""
        self.kernel.drop_routes()
        if self.director is not None:
            self._give(NetworkObserved(self.look(self.director.configuration)))

    def observe_source(self, observation: Observation | PlaneReady | Synced) -> None:
        """Give the director an observation."""
        if isinstance(observation, Observation):
            self.sources[observation.kind, observation.name] = observation.value
        self._give(observation)

    def stop(self) -> None:
        """Stop gracefully."""
        self._give(StopRequested())

    def crash(self) -> None:
        """Crash: the addresses stay on the links, and nobody is told. The kernel closes the sockets of a process that ends."""
        self.director = None
        self._ports.clear()

    # -- the driver ---------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called."""
        return self.director.deadline() if self.director is not None else None

    def expire(self) -> None:
        """Process the timers of the director that are due."""
        if self.director is not None and (due := self.director.deadline()) is not None and due <= self.simulation.now:
            self._execute(self.recorder.expire(self.simulation.now))

    def deliver(self, segment: str, source: str, destination: str, payload: bytes) -> None:
        """Deliver a packet to every socket that it matches."""
        for router, spec in list(self._ports.items()):  # a copy: the director may open and close sockets because of it
            senders = self._senders.get(router)
            if senders is not None and source not in senders:  # the filter of `LimitSenders`
                self._others[router] += 1
                if self._others[router] % SAMPLE:
                    continue
            if self._receives(spec, segment, source, destination):
                if spec.ah:
                    advert, envelope = ah.unwrap(payload) or (payload, None)  # a broken header is the director's to refuse
                else:
                    advert, envelope = payload, Envelope(source, destination, TTL)
                self._give(PacketReceived(frozenset((router,)), advert, envelope))

    def hear(self, segment: str, sender: str, address: str, *, announced: bool = True) -> None:
        """Hear that another host has announced an address or answered for it, on every link of the segment."""
        if address in self._heard:
            for link in self.kernel.links.values():
                if link.up and self._segment(link) == segment:
                    hardware_address = sender.encode().ljust(6, b"\0")[:6]  # any will do that differs between hosts
                    self._give(AddressClaimed(address, link.name, hardware_address, announced))

    def _receives(self, spec: PortSpec, segment: str, source: str, destination: str) -> bool:
        if (":" in source) is not (":" in spec.source):
            return False
        if spec.link is None:
            return destination == spec.source
        link = self.kernel.links.get(spec.link.name)
        # A socket is bound to the index of its link: it is deaf when a link of the same name has taken the place of that.
        if link is None or link.index != spec.link.index or not link.up or self._segments.get(link.name) != segment:
            return False
        return destination == spec.group or (not spec.group and self.has(destination))

    def has(self, address: str) -> bool:
        """Whether the kernel answers for an address."""
        return is_local_everywhere(address) or any(present.set.address == address for present in self.kernel.addresses)

    def _give(self, observed: Input) -> None:
        if self.director is not None:
            self._execute(self.recorder.receive(observed, self.simulation.now))

    def _execute(self, effects: list[Effect]) -> None:
        """Execute effects in their order. What failed is told afterwards, all at once, and then what the network is like."""
        if self._executed is not None:
            self._executed += effects
        answers: list[Input] = []
        before = list(self.kernel.addresses), dict(self.kernel.links), list(self.kernel.entries)
        for effect in effects:
            match effect:
                case OpenPort(router=router, spec=spec):
                    answers.append(self._open(router, spec))
                case ClosePort(router=router):
                    self._ports.pop(router, None)
                    self._senders.pop(router, None)
                case LimitSenders(router=router, senders=senders):
                    self._senders[router] = senders
                case Confirm():
                    answers.append(Confirmed())
                case SendPacket():
                    error = self._send(effect)
                    answers += [SendFailed(effect.router, effect.destination, error)] if error else []
                case AddAddress() | TryAddress() | RemoveAddress() | AddRoute() | RemoveRoute():
                    answers += self._change_network(effect)
                case AddLink() | RaiseLink() | LowerLink() | RemoveLink():
                    answers += self._change_link(effect)
                case _:
                    self._note(effect)
        self._refused |= any(not isinstance(answer, PortOpened | Confirmed) for answer in answers)
        if answers and self.director is not None:
            self._execute(self.recorder.receive_all(answers, self.simulation.now))
        # Only a change is a message of the kernel. So this ends: what is as the director wants it has no effects.
        if self._executed is None and (self.kernel.addresses, self.kernel.links, self.kernel.entries) != before:
            self.observe()

    def _change_network(self, effect: AddAddress | TryAddress | RemoveAddress | AddRoute | RemoveRoute) -> list[Input]:
        match effect:
            case TryAddress(address=address):
                error = self.kernel.add(address)
                self.kernel.remove(address)
                return [OperationFailed(address, adding=True, reason=error)] if error else []
            case AddAddress(address=address):
                self.operations.append((self.simulation.now, effect))
                error = self.kernel.add(address)
                return [OperationFailed(address, adding=True, reason=error)] if error not in DONE else []
            case RemoveAddress(address=address, survivors=survivors):
                self.operations.append((self.simulation.now, effect))
                self.kernel.remove(address, survivors)
            case AddRoute(entry=entry):
                error = self.kernel.add_route(entry)
                return [RouteFailed(entry, adding=True, reason=error)] if error not in DONE else []
            case RemoveRoute(entry=entry):
                self.kernel.remove_route(entry)
        return []

    def _change_link(self, effect: AddLink | RaiseLink | LowerLink | RemoveLink) -> list[Input]:
        match effect:
            case AddLink(link=link, base=base):
                error, name = self.kernel.make(link, base), link.name
            case RemoveLink(name=name):
                self.kernel.remove_link(name)
                error = ""
            case RaiseLink(name=name) | LowerLink(name=name):
                error = self.kernel.raise_link(name, up=isinstance(effect, RaiseLink))
        return [LinkFailed(name, error, raising=isinstance(effect, RaiseLink))] if error else []

    def conditions(self) -> list[Condition]:
        """Return what the director holds at present."""
        self.log += self._ledger.expire(self.simulation.now)
        return self._ledger.present()

    def _note(self, effect: Effect) -> None:
        """Keep what a real node tells others. An announcement is heard on the segment."""
        match effect:
            case Announce(link=link, address=address):
                self.announced.append((self.simulation.now, link.name, address))
                present = self.kernel.links.get(link.name)
                if present is not None and present.up:
                    self.simulation.announce(self, self._segment(present), address)
            case AskWhoHas(link=link, address=address):
                if (present := self.kernel.links.get(link.name)) is not None and present.up:
                    self.simulation.ask(self, self._segment(present), address)
            case SessionChanged():
                self.sessions.append(effect)
            case HearClaims(addresses=addresses):
                self._heard = addresses
            case Log():
                self.log.append(effect)
            case Hold() | Release():
                self.log += self._ledger.receive("director", effect, self.simulation.now)
            case InstanceChanged() | InstanceContested() | GroupChanged():
                self.events.append(effect)
            case LocalAddresses():
                self.local = effect

    def _open(self, router: str, spec: PortSpec) -> PortOpened | PortFailed:
        if not self.has(spec.source):
            return PortFailed(router, f"cannot bind {spec.source}: Cannot assign requested address")
        self._ports[router] = spec
        return PortOpened(router)

    def _send(self, effect: SendPacket) -> str:
        """Send an advert; return an empty string, or the error of sendto(2)."""
        spec = self._ports.get(effect.router)
        if spec is None:
            return ""
        if self.firewall:
            return "Operation not permitted"
        if not self.has(spec.source):
            return "Cannot assign requested address"
        if spec.link is None:
            self.simulation.carry(self, "", effect.destination, spec.source, effect.payload)
            return ""
        leaving = spec.sender or spec.link
        link = self.kernel.links.get(leaving.name)
        if link is None or link.index != leaving.index:
            return "No such device"
        if not link.raised:
            return "Network is down"
        if link.up:  # without carrier, Linux takes the packet and drops it
            self.simulation.carry(self, self._segment(link), effect.destination, spec.source, effect.payload)
        return ""

    def _segment(self, link: Link) -> str:
        """Return the segment that a link is connected to, by itself or by what it is on."""
        base = next((other.name for other in self.kernel.links.values() if other.index == link.base), link.name)
        return self._segments.get(base, "")
