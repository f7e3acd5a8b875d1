"""The director worker: the driver of ``relevo.node.director.director``, with sockets and a clock.

It has its own event loop, because late adverts make other directors take over. ``select`` with
a timeout is exact to some tens of microseconds; epoll's own timeout, and so asyncio's, has milliseconds. The
descriptors are in an epoll object, which select polls, so that their number is not limited.
"""

from __future__ import annotations

import random
import select
import socket
import time
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from relevo.daemon import confinement
from relevo.daemon.channel import DirectorChannel
from relevo.daemon.clock import Clock
from relevo.daemon.director import ROLE
from relevo.daemon.director.beating import Beating
from relevo.daemon.director.leasing import Leasing
from relevo.daemon.director.messages import HelloHeard, LinkMade, Report, Start, ToWorker
from relevo.daemon.messages import Ready, Rehearse, Reload, StepsTaken, Stop, TakeSnapshot
from relevo.errors import HostError
from relevo.host import libc
from relevo.host.files.keys import Key, keys_in
from relevo.host.network.addresses import AddressTable
from relevo.host.network.interfaces import Interfaces, change_monitor, drain, watch_routes
from relevo.host.network.neighbours import Neighbours
from relevo.host.network.routes import RouteTable
from relevo.host.network.virtual_links import VirtualLinks
from relevo.host.processes import privileges
from relevo.host.sockets.bfd_port import BfdPort
from relevo.host.sockets.claims import PAUSE_S, ClaimListener, OwnerListener
from relevo.host.sockets.undelivered import UndeliveredListener
from relevo.host.sockets.vrrp_port import Arrived, NeighbourSender, RawPort, UdpPort, open_port
from relevo.machines.machine import earliest
from relevo.machines.said import Hold, Incident, Release, Symptom, hold_if, hold_these, limited
from relevo.model import Configuration
from relevo.model.auth_hmac import MAX_KEY, MIN_KEY, hmac_secret
from relevo.model.problems import Kind, Mishap
from relevo.model.process import DEFAULT_REALTIME_PRIORITY
from relevo.node.director import effects as do
from relevo.node.director import observation
from relevo.node.director.director import startup_hold_s
from relevo.node.director.links import links_to_observe
from relevo.node.director.observation import World
from relevo.node.director.routes import has_routes
from relevo.node.plan.director import DirectorBefore, director_steps, rehearse_director
from relevo.node.recorder.director import DirectorRecorder, DirectorStart
from relevo.node.recorder.tape import Memory
from relevo.observe.director import director_snapshot

MAX_PACKETS = 64
"""Packets read from one socket before timers are checked again."""
STALL_S: Final = 0.1
"""A turn of the loop that ends so much later than asked for is a stall: more than a busy scheduler makes a process wait."""
_ONCE: Final = select.EPOLLIN | select.EPOLLONESHOT
"""A socket for claims is read once, and then not before a pause."""


class Port(msgspec.Struct):
    """An open socket, and the routers that share it: a thousand on an interface read each advert once."""

    spec: do.PortSpec
    socket: RawPort | UdpPort
    routers: set[str] = set()
    names: frozenset[str] = frozenset()
    """``routers`` for the node. A change empties it, and the next packet makes it anew: once for a thousand changes."""


_RANDOM: Final = random.SystemRandom()


def wake_time(now: float, due: float) -> float:
    """Return when to wake: after half of a long wait, as a pause that ends just before the deadline would else go unnoticed."""
    return due if due - now < 4 * STALL_S else (now + due) / 2


def _draw() -> float:
    """Return a random number. A rehearsal copies the director: a function can be copied with it, a ``SystemRandom`` cannot."""
    return _RANDOM.random()


def key_files(configuration: Configuration) -> tuple[str, ...]:
    """Return the files of the keys that the worker needs, and cannot read once it is confined."""
    return (*configuration.advert_key_files(), *filter(None, (configuration.directors.key_file,)))


class DirectorWorker:
    """Executes the effects of a ``Director`` in order, and passes it packets, messages and observations."""

    def __init__(self, start: Start, channel: DirectorChannel[ToWorker], keys: Mapping[str, Key], recording: Memory) -> None:
        self.channel = channel
        self._keys: dict[str, bytes] = {}
        self._use_keys(start.configuration, keys)
        configuration = start.configuration.with_advert_keys(self._keys)
        self.realtime = ""
        self._interfaces = Interfaces()
        self._addresses = AddressTable()
        self._promotion_fails = False
        self._leasing = Leasing(self._addresses, channel.send)
        self._links = VirtualLinks()
        self._routes: RouteTable | None = None
        self._bfd: BfdPort | None = None
        self._neighbours = NeighbourSender()
        self._hosts = Neighbours()
        self._by_router: dict[str, Port] = {}
        self._by_descriptor: dict[int, Port] = {}
        self._epoll = select.epoll()
        self._monitor = change_monitor()
        self._epoll.register(self._monitor.fileno(), select.EPOLLIN)
        self._epoll.register(channel.socket.fileno(), select.EPOLLIN)
        self._claims: dict[bool, ClaimListener] = {}  # by whether it is for IPv6
        self._owners: OwnerListener | None = None
        self._undelivered: dict[tuple[bool, bool], UndeliveredListener] = {}  # by whether it is for IPv6 and for AH
        self._hear_at: float | None = None  # when these three are read again
        self._beating = Beating(self._epoll, self._give, channel.send)
        self._beating.configure(start.configuration, keys, time.monotonic())
        self._clock = Clock()
        self._executed: list[do.Effect] | None = None  # during a reload
        self._was_called = True
        self._deadline: float | None = None
        self._executor_of = self._executors()
        state = DirectorStart(
            configuration=configuration,
            world=self._look(configuration, World()),
            masters=start.masters,
            handed_over=start.handed_over,
            placed=start.placed,
            plane_ready=start.plane_ready,
            synced=start.synced,
            observed=start.observed,
            hold_s=startup_hold_s(configuration, time.monotonic()) if start.first else 0.0,
        )
        self._recorder = DirectorRecorder(state, recording, draw=_draw, utc=time.time)
        self.director = self._recorder.director  # for questions; whatever changes it goes by way of the recorder

    # -- life --------------------------------------------------------------------------------------------------

    def run(self) -> None:
        """Run until a stop is complete. The end of the supervisor is a stop too."""
        self._execute(self._recorder.start(time.monotonic()))
        self._tend_addresses()
        now = time.monotonic()
        while not self.director.finished:
            due = self._due()
            wake_at = earliest((None if due is None else wake_time(now, due), self._beating.deadline(), self._leasing.deadline))
            self._wait(wake_at)
            before, now = now, time.monotonic()
            if wake_at is not None and now - max(before, wake_at) > STALL_S:
                self._execute(self._recorder.receive(observation.StoodStill(now - before), now))
            self._beating.expire(now)
            if (due := self._due()) is not None and due <= now:
                self._execute(self._recorder.expire(now))
            if self._leasing.deadline is not None and self._leasing.deadline <= now:
                self._observe()  # first: after a stall the addresses are gone, and the director decides whether they come back
            if self.channel.unsent:
                self.channel.flush()
        self._tend_addresses()

    def _due(self) -> float | None:
        """Return the director's deadline. Most turns of the loop are for beats, and have not called it."""
        if self._was_called:
            self._was_called, self._deadline = False, self.director.deadline()
        return self._deadline

    def _wait(self, due: float | None) -> None:
        """Wait for something to read, until ``due`` at the longest, and read it."""
        if self._hear_at is not None:
            due = self._hear_at if due is None else min(due, self._hear_at)
        timeout = None if due is None else max(0.0, due - time.monotonic())
        readable, _, _ = select.select([self._epoll], [], [], timeout)
        if self._hear_at is not None and self._hear_at <= time.monotonic():
            self._hear_again()
        if not readable:
            return
        ready = [descriptor for descriptor, _ in self._epoll.poll(0)]
        for descriptor in ready:
            if descriptor == self.channel.socket.fileno():
                self._read_supervisor()
            elif descriptor == self._monitor.fileno():
                drain(self._monitor)
                self._observe()
            elif descriptor == self._beating.descriptor:
                self._beating.read(time.monotonic())
            elif self._bfd is not None and descriptor == self._bfd.fileno():
                self._execute(self._recorder.receive_all([*self._bfd.receive()], time.monotonic()))
            elif descriptor in self._by_descriptor:
                self._read_packets(self._by_descriptor[descriptor])
        self._hear(ready)

    def _give(self, observed: observation.Input) -> None:
        self._execute(self._recorder.receive(observed, time.monotonic()))

    # -- observations ------------------------------------------------------------------------------------------

    def _read_supervisor(self) -> None:
        messages = self.channel.receive()
        if messages is None:  # the supervisor died and cannot restart this worker, so a peer must take over
            self._epoll.unregister(self.channel.socket.fileno())
            self._give(observation.StopRequested())
            return
        for message in messages:
            self._take(message)

    def _take(self, message: ToWorker) -> None:
        match message:
            case TakeSnapshot(number=number):
                self.channel.send(Report(number, director_snapshot(self.director, self._clock.offset, self.realtime)))
            case Reload():
                self._use_keys(message.configuration, message.keys)
                self._beating.configure(message.configuration, message.keys, time.monotonic())
                self._reload(message)
            case HelloHeard(address=address):
                self._beating.hear_hello(address, time.monotonic())
            case Rehearse():
                self.channel.send(self._rehearse(message))
            case Stop():
                self._give(observation.StopRequested())
            case _:
                self._give(message)

    def _configure(self, configuration: Configuration, keys: Mapping[str, bytes]) -> observation.Configure:
        configuration = configuration.with_advert_keys(keys)
        return observation.Configure(configuration, self._look(configuration, self.director.world))

    def _use_keys(self, configuration: Configuration, keys: Mapping[str, Key]) -> None:
        """Take the keys of ``auth_hmac`` that are in files.

        Where one cannot be used the former one is; an instance that never had any is in FAULT.
        """
        former, self._keys, unusable = self._keys, {}, {}
        of_beats = {configuration.directors.key_file} - set(configuration.advert_key_files())
        for file, key in keys.items():
            if file in of_beats:
                continue
            error, hint, content = key.error, key.hint, key.key
            if not error and not hmac_secret(content):
                error, hint = f"{file}: a key has {MIN_KEY} to {MAX_KEY} bytes", "write hex: and twice as many digits"
            if error:
                goes_on = "; the former key is used" if file in former else ""
                unusable[f"key {file}"] = f"{error}{goes_on} ({hint})" if hint else f"{error}{goes_on}"
                content = former.get(file, b"")
            if content:
                self._keys[file] = content
        for said in hold_these(Kind.NOT_IN_FORCE, unusable):
            self.channel.send(said)

    def _rehearse(self, request: Rehearse) -> StepsTaken:
        keys = {**self._keys, **{file: key.key for file, key in request.keys.items() if not key.error}}
        try:
            steps = rehearse_director(self.director, self._configure(request.configuration, keys), time.monotonic())
        except Exception as error:  # a question must not end a master
            return StepsTaken(request.number, error=f"the director cannot say what it would do: {error!r}")
        return StepsTaken(request.number, tuple(steps))

    def _reload(self, request: Reload) -> None:
        before, self._executed = DirectorBefore(self.director), []
        self._give(self._configure(request.configuration, self._keys))
        steps = director_steps(before, self._executed, self.director)
        self._executed = None
        self._tend_addresses()
        self.channel.send(StepsTaken(request.number, tuple(steps)))

    def _observe(self) -> None:
        world = self._look(self.director.configuration, self.director.world)
        self._give(observation.NetworkObserved(world))
        self._tend_addresses()

    def _tend_addresses(self) -> None:
        """Renew their lifetimes, and keep ``promote_secondaries`` on where the configuration asks for it and nowhere else."""
        self._leasing.follow(self.director, time.monotonic())
        try:
            self._addresses.keep_promoting(self.director.promoting_links)
        except HostError as error:
            self._promotion_fails = True
            self.channel.send(Hold(Kind.KERNEL_REFUSES, "promote_secondaries", str(error)))
        else:
            if self._promotion_fails:
                self.channel.send(Release(Kind.KERNEL_REFUSES, "promote_secondaries"))
            self._promotion_fails = False

    def _look(self, configuration: Configuration, known: World) -> World:
        """Return the network as far as a configuration names it. What cannot be listed now is taken from ``known``."""
        names = links_to_observe(configuration, known)
        looked_up = (self._interfaces.find(name, virtual=virtual) for name, virtual in names.items())
        links = {link.name: link for link in looked_up if link is not None}
        try:
            addresses = self._addresses.addresses({link.index: link.name for link in links.values()})
        except HostError as error:
            self._go_on(error)
            addresses = known.addresses
        if self._routes is None and not has_routes(configuration):
            return World(links, addresses)
        try:
            return World(links, addresses, *self._route_table().listed())
        except HostError as error:
            self._go_on(error)
            return World(links, addresses, known.routes, known.rules)

    def _read_packets(self, port: Port) -> None:
        if not port.names:
            port.names = frozenset(port.routers)
        packets: list[observation.Input] = []
        while len(packets) < MAX_PACKETS and (arrived := port.socket.receive()) is not None:
            packets.append(observation.PacketReceived(port.names, arrived.payload, arrived.envelope))
        if packets:
            self._execute(self._recorder.receive_all(packets, time.monotonic()))

    def _hear(self, ready: list[int]) -> None:
        """Read what others say of addresses, after the adverts that it may follow, and which adverts did not arrive."""
        if self._owners is not None and self._owners.fileno() in ready:
            for interface, arrived in self._owners.receive():
                self._give_owners_advert(interface, arrived)
            self._hear_at = time.monotonic() + PAUSE_S
        for claims in self._claims.values():
            if claims.fileno() in ready:
                for interface, claim in claims.receive():
                    how = claim.gratuitous, claim.asks
                    self._give(observation.AddressClaimed(claim.address, interface, claim.hardware_address, *how))
                self._hear_at = time.monotonic() + PAUSE_S
        for undelivered in self._undelivered.values():
            if undelivered.fileno() in ready:
                self._give(observation.PeersMissed(undelivered.receive()))
                self._hear_at = time.monotonic() + PAUSE_S

    def _give_owners_advert(self, interface: str, arrived: Arrived) -> None:
        """Pass on an advert that the kernel has kept from the sockets of its interface."""
        envelope = arrived.envelope
        if envelope is None or envelope.source not in self.director.world.usable():
            return  # they have got it
        for port in list(self._by_descriptor.values()):
            spec = port.spec
            if spec.link and spec.link.name == interface and not spec.ah and envelope.destination == (spec.group or spec.source):
                self._give(observation.PacketReceived(frozenset(port.routers), arrived.payload, envelope))

    def _hear_again(self) -> None:
        for listener in (self._owners, *self._claims.values(), *self._undelivered.values()):
            if listener is not None:
                self._epoll.modify(listener.fileno(), _ONCE)
        self._hear_at = None

    # -- effects -----------------------------------------------------------------------------------------------

    def _executors(self) -> dict[type, Callable[[Any], observation.Input | None]]:
        """Return the function for each type of effect; it may answer with an input. Other effects go to the supervisor."""
        return {
            do.SendPacket: self._send,
            do.Confirm: lambda _: observation.Confirmed(),
            do.OpenPort: self._open,
            do.ClosePort: self._close,
            do.LimitSenders: self._limit,
            do.HearClaims: self._hear_claims,
            do.Announce: self._announce,
            do.AskWhoHas: lambda effect: self._neighbours.ask(effect.link, effect.address, effect.source),
            do.ListNeighbours: self._list_neighbours,
            do.SayStances: lambda effect: self._beating.tell(effect, time.monotonic()),
            do.ProbePeer: lambda effect: self._hosts.probe(effect.link, effect.address),
            **dict.fromkeys((do.SendBfd, do.UseBfd), self._speak_bfd),
            **dict.fromkeys((do.AddLink, do.RaiseLink, do.LowerLink, do.RemoveLink), self._change_link),
            **dict.fromkeys((do.AddAddress, do.TryAddress, do.RemoveAddress), self._change_address),
            **dict.fromkeys((do.AddRoute, do.RemoveRoute), self._change_route),
        }

    def _execute(self, effects: list[do.Effect]) -> None:
        """Execute effects; failures are passed to the director afterwards, in the same order."""
        self._was_called = True
        if self._executed is not None:
            self._executed += effects
        answers = []
        for effect in effects:
            execute = self._executor_of.get(type(effect), self.channel.send)
            if (answer := execute(effect)) is not None:
                answers.append(answer)
        if answers:
            self._execute(self._recorder.receive_all(answers, time.monotonic()))

    def _open(self, effect: do.OpenPort) -> observation.PortOpened | observation.PortFailed:
        router, spec = effect.router, effect.spec
        shared = (port for port in self._by_descriptor.values() if port.spec == spec)
        port = next(shared, None)
        if port is None:
            try:
                port = Port(spec, open_port(spec))
            except HostError as error:
                return observation.PortFailed(router, str(error), error.hint)
            self._epoll.register(port.socket.fileno(), select.EPOLLIN)
            self._by_descriptor[port.socket.fileno()] = port
            if not spec.group and not spec.udp_port:
                self._hear_undelivered(ipv6=":" in spec.source, with_ah=spec.ah)
        port.routers.add(router)
        port.names = frozenset()
        self._by_router[router] = port
        return observation.PortOpened(router)

    def _close(self, effect: do.ClosePort) -> None:
        port = self._by_router.pop(effect.router, None)
        if port is None:
            return
        port.routers.remove(effect.router)
        port.names = frozenset()
        if not port.routers:
            del self._by_descriptor[port.socket.fileno()]
            self._epoll.unregister(port.socket.fileno())
            port.socket.close()

    def _limit(self, effect: do.LimitSenders) -> None:
        port = self._by_router.get(effect.router)
        if port is not None and (reason := port.socket.limit(effect.senders)):
            self.channel.send(Symptom(f"({effect.router}) the socket cannot be limited: {reason}", kind=Kind.ADVERTS_FLOOD))

    def _hear_claims(self, effect: do.HearClaims) -> None:
        problem = ""
        for ipv6 in (False, True):
            addresses = [address for address in effect.addresses if (":" in address) is ipv6]
            try:
                if ipv6 not in self._claims and addresses:
                    self._claims[ipv6] = ClaimListener(ipv6=ipv6)
                    self._epoll.register(self._claims[ipv6].fileno(), _ONCE)
                if ipv6 in self._claims:
                    self._claims[ipv6].listen_for(addresses)
                if not ipv6:
                    self._hear_owners(effect.borrowed)
            except HostError as error:
                problem = str(error)
        self.channel.send(hold_if(Kind.PROCESS_LIMITED, "the watch for rivals", problem))

    def _hear_owners(self, addresses: frozenset[str]) -> None:
        if self._owners is None and addresses:
            self._owners = OwnerListener()
            self._epoll.register(self._owners.fileno(), _ONCE)
        if self._owners is not None:
            self._owners.listen_for(addresses)

    def _hear_undelivered(self, *, ipv6: bool, with_ah: bool) -> None:
        """Hear from now on which unicast peers take no adverts."""
        if (ipv6, with_ah) in self._undelivered:
            return
        try:
            listener = self._undelivered[ipv6, with_ah] = UndeliveredListener(ipv6=ipv6, with_ah=with_ah)
            self._epoll.register(listener.fileno(), _ONCE)
            self.channel.send(Release(Kind.PROCESS_LIMITED, "the watch for peers"))
        except HostError as error:
            self.channel.send(Hold(Kind.PROCESS_LIMITED, "the watch for peers", str(error)))

    def _send(self, effect: do.SendPacket) -> observation.Input | None:
        port = self._by_router.get(effect.router)
        reason = port.socket.send(effect.payload, effect.destination) if port is not None else ""
        return observation.SendFailed(effect.router, effect.destination, reason) if reason else None

    def _announce(self, effect: do.Announce) -> observation.Input | None:
        link, address = effect.link, effect.address
        forwards = ":" in address and self._addresses.forwards_ipv6(link.index)
        reason = self._neighbours.send(link, address, router=forwards)
        return observation.AnnouncementFailed(address, link.name, reason) if reason else None

    def _list_neighbours(self, effect: do.ListNeighbours) -> observation.Input:
        return observation.NeighboursListed(effect.link.name, *self._hosts.listed(effect.link.index, ipv6=effect.ipv6))

    def _change_address(self, effect: do.AddAddress | do.TryAddress | do.RemoveAddress) -> observation.Input | None:
        adding = not isinstance(effect, do.RemoveAddress)  # ``TryAddress`` does both: it adds, and removes again
        try:
            if adding:
                self._addresses.add(effect.address)
            if not isinstance(effect, do.AddAddress):
                self._addresses.remove(effect.address, effect.survivors if isinstance(effect, do.RemoveAddress) else ())
        except HostError as error:
            return observation.OperationFailed(effect.address, adding, f"{error} ({error.hint})" if error.hint else str(error))
        return None

    def _change_route(self, effect: do.AddRoute | do.RemoveRoute) -> observation.Input | None:
        try:
            self._route_table().execute(effect)
        except HostError as error:
            return observation.RouteFailed(effect.entry, isinstance(effect, do.AddRoute), str(error))
        return None

    def _speak_bfd(self, effect: do.SendBfd | do.UseBfd) -> observation.Input | None:
        if self._bfd is None:
            self._bfd = BfdPort()
            self._epoll.register(self._bfd.fileno(), select.EPOLLIN)
        if isinstance(effect, do.SendBfd):
            self._bfd.send(effect.session, effect.payload)
            return None
        try:
            self._bfd.use(effect.ends)
        except HostError as error:
            return observation.BfdFailed(str(error))
        return None

    def _route_table(self) -> RouteTable:
        """Return the table of routes; from its first use on, changes of routes are observed."""
        if self._routes is None:
            self._routes = RouteTable()
            watch_routes(self._monitor)
        return self._routes

    def _change_link(self, effect: do.AddLink | do.RaiseLink | do.LowerLink | do.RemoveLink) -> observation.Input | None:
        try:
            self._links.execute(effect)
        except HostError as error:
            name = effect.link.name if isinstance(effect, do.AddLink) else effect.name
            return observation.LinkFailed(name, str(error), raising=isinstance(effect, do.RaiseLink))
        if isinstance(effect, do.AddLink):
            self.channel.send(LinkMade(effect.link.name))
        return None

    def _go_on(self, error: HostError) -> None:
        """Say that the network was not listed this time: the next change of it is another try."""
        self.channel.send(Incident(str(error), kind=Mishap.GONE_ON))


def serve(start: Start, recording: Memory, sock: socket.socket) -> None:
    """Run the director worker. The supervisor reads its ``recording``."""
    channel: DirectorChannel[ToWorker] = DirectorChannel(sock, ToWorker)
    settings = start.configuration.global_defs.processes.director
    priority = settings.realtime_priority
    lacking = privileges.apply_settings(settings)
    keys = keys_in(key_files(start.configuration))
    refused = privileges.enable_realtime(DEFAULT_REALTIME_PRIORITY if priority is None else priority)
    lacking += confinement.confine(ROLE)
    worker = DirectorWorker(start, channel, keys, recording)
    worker.realtime = refused or "real-time scheduling"
    libc.settle_memory()
    channel.send(limited("director", lacking))
    channel.send(Ready())
    worker.run()
    sock.setblocking(True)  # no advert is due any more, and the last messages must arrive
    channel.flush()
