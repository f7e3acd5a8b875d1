"""What this node has on its interfaces: links, addresses, routes and rules of the routers that are master, and the static ones.

Every change is an order to the kernel that is taken for done at once. Its refusal comes later as an input::

    AddAddress      ─▶ kernel    ``situation.world`` has the address from now on
    OperationFailed ◀─           and has it no more: the order is due again after five seconds, or when the network changes
"""

from __future__ import annotations

from typing import ClassVar

from relevo.machines.machine import earliest
from relevo.machines.said import Hold, Incident
from relevo.machines.vrrp import State
from relevo.model.problems import Kind, Mishap
from relevo.node.director import links, observation, routes
from relevo.node.director.announcements import Announcements
from relevo.node.director.effects import AddAddress, AddRoute, Effect, LocalAddresses, LowerLink, RemoveAddress, RemoveRoute
from relevo.node.director.link_delays import LinkDelays
from relevo.node.director.links import wanted_links
from relevo.node.director.network import expected_after, resolve, static_network, virtual_addresses
from relevo.node.director.observation import SetAddress, World, own_addresses
from relevo.node.director.refusals import REFUSED_S
from relevo.node.director.router import Router
from relevo.node.director.routes import Routes
from relevo.node.director.situation import Situation, addresses_of
from relevo.node.director.virtual_routers import VirtualRouters


class Interfaces:
    """Compares what the routers need with what is there, and orders the difference."""

    INPUTS: ClassVar[tuple[type, ...]] = (
        observation.NetworkObserved,
        observation.OperationFailed,
        observation.LinkFailed,
        observation.RouteFailed,
    )

    def __init__(self, situation: Situation, virtual_routers: VirtualRouters, announcements: Announcements) -> None:
        self.link_delays = LinkDelays()
        self._situation = situation
        self._routers = virtual_routers
        self._announcements = announcements
        self._routes = Routes()
        self._local: LocalAddresses | None = None  # the first state is reported even if it is empty

    # -- inputs ------------------------------------------------------------------------------------------------

    def receive(self, observed: observation.Input, now: float) -> list[Effect]:
        """Process a look at the network, or the kernel's refusal to change it."""
        situation = self._situation
        match observed:
            case observation.NetworkObserved(world=world):
                self._use_world(self.link_delays.seen(situation.world, world, now), now)
                return []
            case observation.LinkFailed(name=name, raising=raising, reason=reason):
                if raising and name in situation.world.links:
                    lowered = LowerLink(name, situation.world.links[name].index)
                    situation.world = links.expected_after(situation.world, lowered)
                situation.links.refuse(observed, now)  # one that was not made or removed is seen at the next look
                subject = f"interface {name}"
            case observation.RouteFailed(entry=entry, adding=adding, reason=reason):
                situation.world = routes.expected_after(situation.world, RemoveRoute(entry) if adding else AddRoute(entry))
                self._routes.refused.add(entry, reason, now)
                subject = f"{type(entry).__name__.lower()} {entry}"
            case observation.OperationFailed(address=address, adding=adding, reason=reason):
                situation.world = expected_after(situation.world, RemoveAddress(address) if adding else AddAddress(address))
                situation.addresses.refuse(observed, now)
                subject = f"address {address.address}"
                if adding:
                    self._tell_of_refusal(address, reason, now)
            case _:
                raise AssertionError(observed)
        return situation.hold(Hold(Kind.KERNEL_REFUSES, subject, reason, lasts_s=REFUSED_S), now)

    def _use_world(self, world: World, now: float) -> None:
        """Look at the network as it is now: what failed before may work since."""
        situation = self._situation
        former, situation.world = situation.world, world
        situation.addresses.observe(world)
        situation.links.observe()
        self._routes.refused.retry()
        virtual = situation.virtual()
        # Our own addresses change with each takeover, and say nothing about a socket that could not be opened.
        if former.links != world.links or own_addresses(former, virtual) != own_addresses(world, virtual):
            for router in situation.routers.values():
                router.retry_at_once(now)
                self._routers.arm(router)
        for router in situation.routers.values():
            router.placing.observe(world)
            self._announcements.link_changed(router, former, world, now)

    def _tell_of_refusal(self, refused: SetAddress, reason: str, now: float) -> None:
        """Tell the routers that want an address that they cannot have it."""
        for router in self._situation.routers.values():
            tracked = [address for address in virtual_addresses(router.instance) if address.tracked]
            resolved = (resolve(address, router.instance, self._situation.world) for address in tracked)
            has_ordered = self._routers.has_addresses(router) or router.placing.tries
            if has_ordered and any(address is not None and address.key == refused.key for address in resolved):
                router.placing.refuse(refused, reason, router.instance, now)
                self._routers.arm(router)

    # -- time --------------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        refusals = (self._situation.addresses.refused, self._situation.links.refused, self._routes.refused)
        return earliest((*(refused.retry_at for refused in refusals), self.link_delays.deadline))

    def expire(self, now: float) -> list[Effect]:
        """Let refused operations be tried again, and changes of links count whose delay is over."""
        for refused in (self._situation.addresses.refused, self._situation.links.refused, self._routes.refused):
            self._situation.unsettled |= refused.expire(now)
        if self.link_delays.deadline is not None and self.link_delays.deadline <= now:
            self._use_world(self.link_delays.expire(self._situation.world, now), now)
            self._situation.unsettled = True
        return []

    # -- reconciliation ----------------------------------------------------------------------------------------

    def match_links(self) -> list[Effect]:
        """Make and remove the links of instances, and set them up and down: up before an advert, down after the last one."""
        situation, effects = self._situation, list[Effect]()
        staying = (
            router for router in situation.routers.values() if not (situation.stopping and router.machine.state is State.INIT)
        )
        # A link is up for an advert too that tries whether sending works again: it leaves by it.
        wanted = wanted_links((router.instance, router.probes or self._routers.has_addresses(router)) for router in staying)
        for operation in situation.links.operations(situation.world, wanted):
            situation.world = links.expected_after(situation.world, operation)
            effects.append(operation)
        return effects

    def match_network(self, now: float, *, finished: bool) -> list[Effect]:
        """Add and remove addresses, routes and rules; announce the addresses that a master gets without a takeover."""
        situation, effects = self._situation, list[Effect]()
        active = [router for router in situation.routers.values() if self._routers.has_addresses(router)]
        static = static_network(situation.configuration)
        # ``holders`` want their addresses here now. ``instances`` are all: what only the others name is to be removed.
        holders = [*([] if finished else [static]), *(router.instance for router in active)]
        instances = [static, *(router.instance for router in situation.routers.values())]
        for operation in situation.addresses.operations(situation.world, holders, instances):
            situation.world = expected_after(situation.world, operation)
            effects += [operation, *self._tell_of(operation, active, now)]
            situation.addresses.done(operation)
        for change in self._routes.operations(situation.world, holders, instances):
            situation.world = routes.expected_after(situation.world, change)
            effects.append(change)
        situation.addresses.lost.clear()
        return [*effects, *self._local_addresses(active)]

    def _tell_of(self, operation: AddAddress | RemoveAddress, active: list[Router], now: float) -> list[Effect]:
        """Announce an address that is added, and say what an administrator may wonder about."""
        address, addresses = operation.address, self._situation.addresses
        if isinstance(operation, AddAddress):
            put_back = address.key in addresses.lost
            routers = self._announcements.added(address, active, now)
            may_lapse = self._situation.configuration.directors.yields_without_proof
            cause = "has lapsed, or was removed by another program" if may_lapse else "was removed by another program"
            text = f"address {address.address} {cause}: putting it back"
            return [Incident(f"({router.instance.name}) {text}", kind=Mishap.SET_RIGHT) for router in routers if put_back]
        if address.key not in addresses.placed:
            text = f"removing address {address.address}, which this node has not set: it belongs to the master"
            return [Incident(text, kind=Mishap.SET_RIGHT)]
        return []

    def _local_addresses(self, active: list[Router]) -> list[Effect]:
        """Report the virtual addresses on this node if they have changed: the checks and the plane follow them."""
        local = LocalAddresses(addresses_of(active), frozenset(self._situation.addresses.placed))
        if local == self._local:
            return []
        self._local = local
        return [local]
