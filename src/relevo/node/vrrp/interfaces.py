"""Reconciles this host's links, addresses, routes and rules with the master routers and the static configuration.

``links``, ``reconcile_addresses`` and ``routes`` each compute their operations. This module returns them as effects, and updates
``situation.world`` as if each had succeeded, because the next decision cannot wait for the kernel. A failure reverts the update::

    AddAddress      ─▶ kernel    the address is added to ``situation.world``
    OperationFailed ◀─           it is removed again; the operation is retried after a pause, or when the network changes
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import ClassVar

from msgspec.structs import replace

from relevo.fsm.base import earliest
from relevo.fsm.reporting import Hold, Incident
from relevo.fsm.vrrp import State
from relevo.model import LinkDelay
from relevo.model.link import Link
from relevo.model.problems import Kind, Mishap
from relevo.node.vrrp import inputs, links, routes
from relevo.node.vrrp.context import Situation, addresses_of
from relevo.node.vrrp.effects import AddAddress, AddRoute, Effect, LocalAddresses, LowerLink, RemoveAddress, RemoveRoute
from relevo.node.vrrp.garp import Announcements
from relevo.node.vrrp.inputs import SetAddress, World, own_addresses
from relevo.node.vrrp.links import wanted_links
from relevo.node.vrrp.netlink_retry import REFUSED_S
from relevo.node.vrrp.reconcile_addresses import expected_after, resolve, static_network, virtual_addresses
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.routes import Routes
from relevo.node.vrrp.virtual_routers import VirtualRouters


class Interfaces:
    """The component that changes the network. The engine calls ``match_links``, then ``match_network``."""

    INPUTS: ClassVar[tuple[type, ...]] = (
        inputs.NetworkObserved,
        inputs.OperationFailed,
        inputs.LinkFailed,
        inputs.RouteFailed,
    )

    def __init__(self, situation: Situation, virtual_routers: VirtualRouters, announcements: Announcements) -> None:
        self.link_delays = LinkDelays()
        self._situation = situation
        self._routers = virtual_routers
        self._announcements = announcements
        self._routes = Routes()
        self._local: LocalAddresses | None = None  # the first state is reported even if it is empty

    # -- inputs ------------------------------------------------------------------------------------------------

    def receive(self, observed: inputs.Input, now: float) -> list[Effect]:
        """Process a new network state, or a failure to change it."""
        match observed:
            case inputs.NetworkObserved(world=world):
                self._use_world(self.link_delays.seen(self._situation.world, world, now), now)
                return []
            case inputs.LinkFailed():
                return self._link_refused(observed, now)
            case inputs.RouteFailed():
                return self._route_refused(observed, now)
            case inputs.OperationFailed():
                return self._address_refused(observed, now)
        raise AssertionError(observed)

    def _use_world(self, world: World, now: float) -> None:
        """Apply a new network state, and retry the failed operations, which may succeed now."""
        situation = self._situation
        former, situation.world = situation.world, world
        situation.addresses.observe(world)
        situation.links.observe()
        self._routes.refused.retry()
        virtual = situation.virtual()
        # VIPs change with each takeover, and are irrelevant to a socket that could not be opened.
        if former.links != world.links or own_addresses(former, virtual) != own_addresses(world, virtual):
            for router in situation.routers.values():
                router.retry_at_once(now)
                self._routers.arm(router)
        for router in situation.routers.values():
            router.placing.observe(world)
            self._announcements.link_changed(router, former, world, now)

    def _link_refused(self, failure: inputs.LinkFailed, now: float) -> list[Effect]:
        situation = self._situation
        link = situation.world.links.get(failure.name)
        if failure.raising and link is not None:  # a failure to create or remove a link shows in the next ``NetworkObserved``
            situation.world = links.expected_after(situation.world, LowerLink(failure.name, link.index))
        situation.links.refuse(failure, now)
        return self._report_refusal(f"interface {failure.name}", failure.reason, now)

    def _route_refused(self, failure: inputs.RouteFailed, now: float) -> list[Effect]:
        entry = failure.entry
        undo = RemoveRoute(entry) if failure.adding else AddRoute(entry)
        self._situation.world = routes.expected_after(self._situation.world, undo)
        self._routes.refused.add(entry, failure.reason, now)
        return self._report_refusal(f"{type(entry).__name__.lower()} {entry}", failure.reason, now)

    def _address_refused(self, failure: inputs.OperationFailed, now: float) -> list[Effect]:
        address = failure.address
        undo = RemoveAddress(address) if failure.adding else AddAddress(address)
        self._situation.world = expected_after(self._situation.world, undo)
        self._situation.addresses.refuse(failure, now)
        if failure.adding:
            self._tell_routers(address, failure.reason, now)
        return self._report_refusal(f"address {address.address}", failure.reason, now)

    def _report_refusal(self, subject: str, reason: str, now: float) -> list[Effect]:
        return self._situation.hold(Hold(Kind.KERNEL_REFUSES, subject, reason, lasts_s=REFUSED_S), now)

    def _tell_routers(self, refused: SetAddress, reason: str, now: float) -> None:
        """Pass the failure to the routers that requested the address."""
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
        """Retry the refused operations that are due, and apply the changes of links whose delay is over."""
        for refused in (self._situation.addresses.refused, self._situation.links.refused, self._routes.refused):
            self._situation.unsettled |= refused.expire(now)
        if self.link_delays.deadline is not None and self.link_delays.deadline <= now:
            self._use_world(self.link_delays.expire(self._situation.world, now), now)
            self._situation.unsettled = True
        return []

    # -- reconciliation ----------------------------------------------------------------------------------------

    def match_links(self) -> list[Effect]:
        """Create and remove the links of instances, and set them up before the first advert and down after the last one."""
        situation = self._situation
        routers = list(situation.routers.values())
        if situation.stopping:
            routers = [router for router in routers if router.machine.state is not State.INIT]
        # A link is also up while its router ``probes``: the trial advert is sent through that link.
        wanted = wanted_links((router.instance, router.probes or self._routers.has_addresses(router)) for router in routers)
        effects: list[Effect] = []
        for operation in situation.links.operations(situation.world, wanted):
            situation.world = links.expected_after(situation.world, operation)
            effects.append(operation)
        return effects

    def match_network(self, now: float, *, finished: bool) -> list[Effect]:
        """Add and remove addresses, routes and rules; announce the addresses that a master gets without a takeover."""
        situation = self._situation
        active = [router for router in situation.routers.values() if self._routers.has_addresses(router)]
        static = static_network(situation.configuration)
        # The addresses of ``holders`` must be present now. Those of the other ``instances`` must be absent.
        instances = [static, *(router.instance for router in situation.routers.values())]
        holders = [router.instance for router in active]
        if not finished:  # static addresses and routes are removed last, when every router has stopped
            holders.insert(0, static)
        effects: list[Effect] = []
        for operation in situation.addresses.operations(situation.world, holders, instances):
            situation.world = expected_after(situation.world, operation)
            effects.append(operation)
            if isinstance(operation, AddAddress):
                effects += self._announce_added(operation.address, active, now)
            elif operation.address.key not in situation.addresses.placed:
                text = f"Removing address {operation.address.address}: this node did not add it, and it belongs to the master"
                effects.append(Incident(text, kind=Mishap.SET_RIGHT))
            situation.addresses.done(operation)
        for change in self._routes.operations(situation.world, holders, instances):
            situation.world = routes.expected_after(situation.world, change)
            effects.append(change)
        situation.addresses.lost.clear()
        return [*effects, *self._local_addresses(active)]

    def _announce_added(self, address: SetAddress, active: list[Router], now: float) -> list[Effect]:
        """Queue the announcements of an added address, and report an incident if the address had gone missing."""
        routers = self._announcements.added(address, active, now)
        if address.key not in self._situation.addresses.lost:
            return []
        may_lapse = self._situation.configuration.directors.yields_without_proof
        cause = "expired or was removed by another program" if may_lapse else "was removed by another program"
        text = f"Address {address.address} {cause}; adding it again"
        return [Incident(f"({router.instance.name}) {text}", kind=Mishap.SET_RIGHT) for router in routers]

    def _local_addresses(self, active: list[Router]) -> list[Effect]:
        """Report the VIPs on this node if they have changed: the checks and the data plane depend on them."""
        local = LocalAddresses(addresses_of(active), frozenset(self._situation.addresses.placed))
        if local == self._local:
            return []
        self._local = local
        return [local]


# Link debouncing (keepalived.conf(5), "interface_up_down_delays").
#
#     eth0 2         the cable        in   out  in   out ·············
#                    seconds          0    10   11   20   22
#                    seen as          up   up   up   up   down
#
# A link that recovers within its delay is treated as never having been down, so no instance enters FAULT. This applies to a lost
# carrier. An interface that is set down also loses its IPv6 addresses, which takes effect immediately.


class LinkDelays:
    """The links whose last change has not taken effect yet. ``deadline`` is when the next one does."""

    def __init__(self) -> None:
        self._delays: dict[str, LinkDelay] = {}
        self._pending: dict[str, tuple[float, Link]] = {}  # when the change takes effect, and the link's new state

    def configure(self, delays: Iterable[LinkDelay]) -> None:
        """Use these delays for future changes."""
        self._delays = {delay.interface: delay for delay in delays}

    @property
    def deadline(self) -> float | None:
        """Return when the next change takes effect."""
        return min((at for at, _ in self._pending.values()), default=None)

    def seen(self, former: World, world: World, now: float) -> World:
        """Return the observed network state, with links as they were in ``former`` while their change is delayed."""
        if not self._delays:
            self._pending.clear()
            return world
        names = {link.index: name for name, link in world.links.items()}
        pending, self._pending = self._pending, {}
        links = dict(world.links)
        for name, link in world.links.items():
            # A macvlan or ipvlan has the delays of the interface that it is on.
            delay = self._delays.get(name) or self._delays.get(names.get(link.base, ""))
            before = former.links.get(name)
            if delay is None or before is None or before.up is link.up:
                continue
            if before.index != link.index:
                continue  # it was recreated: everything on the previous interface is gone
            if link.kind and before.raised is not link.raised:
                continue  # this node has set it up or down
            delay_s = delay.up_s if link.up else delay.down_s
            at = pending[name][0] if name in pending else now + delay_s  # a repeated observation does not restart the delay
            if at > now:
                self._pending[name] = (at, link)
                links[name] = before
        return replace(world, links=links)

    def expire(self, world: World, now: float) -> World:
        """Return the network state with the changes that are now due."""
        due = {name: link for name, (at, link) in self._pending.items() if at <= now}
        for name in due:
            del self._pending[name]
        return replace(world, links={name: due.get(name, link) for name, link in world.links.items()}) if due else world
