"""Reconciles this host's links, addresses, routes and rules with the master routers and the static configuration.

``reconcile_virtual_links``, ``reconcile_addresses`` and ``reconcile_routes`` each compute their operations. This module returns
them as effects, and updates ``context.network`` as if each had succeeded, because the next decision cannot wait for the kernel. A
failure reverts the update::

    AddAddress             ─▶ kernel    the address is added to ``context.network``
    AddressOperationFailed ◀─           it is removed again; the operation is retried after a pause or a network change
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import ClassVar

from msgspec.structs import replace

from relevo.fsm.base import earliest
from relevo.fsm.evidence import tolerated_carrier_loss_s
from relevo.fsm.reporting import Incident, RaiseProblem
from relevo.model import Configuration, LinkDelay, VirtualAddress, VrrpInstance
from relevo.model.extensions import Extension
from relevo.model.link import Link
from relevo.model.problem_kinds import IncidentKind, Kind, Level
from relevo.model.routes import Route, Rule
from relevo.model.subject import Owners, Subject, SubjectKind, owners
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp import inputs, reconcile_routes
from relevo.node.vrrp import reconcile_virtual_links as links
from relevo.node.vrrp.effects import AddAddress, AddRoute, Effect, LocalAddresses, RemoveAddress, RemoveRoute, SetLinkDown
from relevo.node.vrrp.garp import GarpScheduler
from relevo.node.vrrp.inputs import InterfaceAddress, NetworkState, own_addresses
from relevo.node.vrrp.netlink_retry import FAILURE_LIFETIME_S
from relevo.node.vrrp.reconcile_addresses import (
    desired_addresses,
    expected_after,
    possible_leftovers,
    resolve,
    static_network,
    virtual_addresses,
    without_virtual_link_metric,
)
from relevo.node.vrrp.reconcile_routes import RouteReconciler
from relevo.node.vrrp.reconcile_virtual_links import wanted_links
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext, addresses_of
from relevo.node.vrrp.virtual_routers import VirtualRouters


class NetworkReconciler:
    """The component that changes the network. The engine calls ``reconcile_links``, then ``reconcile_network``."""

    INPUTS: ClassVar[tuple[type, ...]] = (
        inputs.NetworkObserved,
        inputs.AddressOperationFailed,
        inputs.LinkFailed,
        inputs.RouteFailed,
    )

    def __init__(self, context: VrrpContext, virtual_routers: VirtualRouters, announcements: GarpScheduler) -> None:
        self.link_delays = LinkDelays()
        self._context = context
        self._routers = virtual_routers
        self._announcements = announcements
        self._routes = RouteReconciler()
        self._removed: set[tuple[str, VirtualAddress]] = set()  # see ``_without_removed``; each with the name of its instance
        self._local: LocalAddresses | None = None  # the first state is reported even if it is empty
        self._cleaned_for: Configuration | None = None  # the configuration whose leftovers have been removed
        self._foreign_vips: set[tuple[int, str]] = set()  # as last reported
        self._deleted_routes: set[Route | Rule] = set()  # as last reported

    # -- inputs ------------------------------------------------------------------------------------------------

    def receive(self, observed: inputs.Input, now: float) -> list[Effect]:
        match observed:
            case inputs.NetworkObserved(world=network):
                self._apply_network_state(self.link_delays.debounce(self._context.network, network, now), now)
                return []
            case inputs.LinkFailed():
                return self._link_failed(observed, now)
            case inputs.RouteFailed():
                return self._route_failed(observed, now)
            case inputs.AddressOperationFailed():
                return self._address_failed(observed, now)
        raise AssertionError(observed)

    def _apply_network_state(self, network: NetworkState, now: float) -> None:
        """Apply a new network state, and retry the failed operations, which may succeed now."""
        context = self._context
        previous, context.network = context.network, network
        context.addresses.observe(previous, network, now)
        context.links.observe(network)
        self._routes.observe(previous, network, has_lost_vips=bool(context.addresses.lost))
        virtual = context.vips
        # VIPs change with each takeover, and are irrelevant to a socket that could not be opened.
        if previous.links != network.links or own_addresses(previous, virtual) != own_addresses(network, virtual):
            for router in context.routers.values():
                router.retry_now(now)
                self._routers.arm(router)
        for router in context.routers.values():
            router.address_failures.observe(network)
            router.machine.lacks_carrier = self.link_delays.tolerates_lost_carrier(router.instance.interface)
            self._announcements.link_changed(router, previous, network, now)

    def _link_failed(self, failure: inputs.LinkFailed, now: float) -> list[Effect]:
        context = self._context
        link = context.network.links.get(failure.name)
        if failure.raising and link is not None:  # a failure to create or remove a link shows in the next ``NetworkObserved``
            context.network = links.expected_after(context.network, SetLinkDown(failure.name, link.index))
        context.links.record_failure(failure, now)
        users = self._instances(lambda instance: any(virtual.name == failure.name for virtual in instance.virtual_links))
        return self._report_failure(f"interface {failure.name}", users, failure.reason, now)

    def _route_failed(self, failure: inputs.RouteFailed, now: float) -> list[Effect]:
        entry = failure.entry
        undo = RemoveRoute(entry) if failure.adding else AddRoute(entry)
        self._context.network = reconcile_routes.expected_after(self._context.network, undo)
        self._routes.forget(entry)
        self._routes.failures.add(entry, failure.reason, now)
        users = self._instances(lambda instance: reconcile_routes.declares(instance, entry))
        return self._report_failure(f"{type(entry).__name__.lower()} {entry}", users, failure.reason, now)

    def _address_failed(self, failure: inputs.AddressOperationFailed, now: float) -> list[Effect]:
        address = failure.address
        undo = RemoveAddress(address) if failure.adding else AddAddress(address)
        self._context.network = expected_after(self._context.network, undo)
        self._context.addresses.record_failure(failure, now)
        if failure.adding:
            self._notify_routers(address, failure.reason, now)
        owner = Subject(SubjectKind.ADDRESS, address.address)
        level = Level.CRITICAL if failure.adding and self._is_master_without(address) else Level.WARNING
        return self._report_failure(str(owner), (owner,), failure.reason, now, level)

    def _is_master_without(self, rejected: InterfaceAddress) -> bool:
        """Whether a router stays master without this VIP, so that no node serves it. ``no_track`` marks a VIP as optional."""
        return any(
            vip.tracked and vip.address == rejected.address
            for router in self._context.routers.values()
            if self._routers.has_addresses(router) and router.address_failures.fault is None
            for vip in virtual_addresses(router.instance)
        )

    def _instances(self, is_owner: Callable[[VrrpInstance], bool]) -> Owners:
        """Return the instances that own a link, route or rule. A static route or rule has none."""
        return owners(
            SubjectKind.INSTANCE, *(name for name, router in self._context.routers.items() if is_owner(router.instance))
        )

    def _report_failure(self, subject: str, users: Owners, reason: str, now: float, level: Level = Level.WARNING) -> list[Effect]:
        problem = RaiseProblem(Kind.KERNEL_REJECTED, subject, reason, level, expires_after_s=FAILURE_LIFETIME_S, owners=users)
        return self._context.raise_throttled(problem, now)

    def _notify_routers(self, refused: InterfaceAddress, reason: str, now: float) -> None:
        """Pass the failure to the routers that requested the address, if it was their last VIP or one that they had."""
        context = self._context
        for router in context.routers.values():
            has_requested = self._routers.has_addresses(router) or router.address_failures.is_retrying
            if not has_requested or router.machine.grouped or not any(vip.tracked for vip in virtual_addresses(router.instance)):
                continue
            vips = desired_addresses((router.instance,), context.network)
            if refused.key not in vips:
                continue
            failures = router.address_failures
            was_lost = context.addresses.was_just_restored(refused.key) or (failures.is_partial and refused in failures.rejected)
            if all(vip in context.addresses.failures for vip in vips.values()):
                failures.record_failure(vips.values(), reason, router.instance, now)
            elif was_lost and any(vip.tracked and vip.address == refused.address for vip in virtual_addresses(router.instance)):
                failures.record_loss(refused, now)
            self._routers.arm(router)

    # -- time --------------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        retries = (self._context.addresses.failures, self._context.links.failures, self._routes.failures)
        return earliest(
            (*(refused.retry_at for refused in retries), self.link_delays.deadline, self._context.addresses.restore_at)
        )

    def expire(self, now: float) -> list[Effect]:
        """Retry the refused operations that are due, and apply the changes of links whose delay is over."""
        for refused in (self._context.addresses.failures, self._context.links.failures, self._routes.failures):
            self._context.needs_reconcile |= refused.expire(now)
        restore_at = self._context.addresses.restore_at
        self._context.needs_reconcile |= restore_at is not None and restore_at <= now
        if self.link_delays.deadline is not None and self.link_delays.deadline <= now:
            self._apply_network_state(self.link_delays.expire(self._context.network, now), now)
            self._context.needs_reconcile = True
        return []

    # -- reconciliation ----------------------------------------------------------------------------------------

    def reconcile_links(self) -> list[Effect]:
        """Create and remove the links of instances, and set them up or down. A link is up from the first advert to the last."""
        context = self._context
        routers = list(context.routers.values())
        if context.stopping:
            kept = self._routers.kept
            routers = [router for router in routers if router.machine.state is not VrrpState.INIT or router.instance.name in kept]
        # A link is also up while its router retries sending, because that advert is sent through the link.
        instances = [(router.instance, router.is_retrying_send or self._routers.has_addresses(router)) for router in routers]
        wanted = wanted_links(instances, context.configuration, context.network)
        effects: list[Effect] = []
        for operation in context.links.operations(context.network, wanted):
            context.network = links.expected_after(context.network, operation)
            effects.append(operation)
        handing_over = [
            router.instance for router in routers if router.machine.state in (VrrpState.LEAVING, VrrpState.HANDING_OVER)
        ]
        return effects + context.links.garp_operations(context.network, handing_over)

    def reconcile_network(self, now: float, *, finished: bool) -> list[Effect]:
        """Add and remove addresses, routes and rules; announce the addresses that a master gets without a takeover."""
        context = self._context
        active = [router for router in context.routers.values() if self._routers.has_addresses(router)]
        static = static_network(context.configuration)
        # The addresses of ``holders`` must be present now. This node removes its own addresses of the other ``instances``.
        instances = [static, *(router.instance for router in context.routers.values())]
        holders = [router.instance for router in active]
        if not finished:  # static addresses and routes are removed last, when every router has stopped
            holders.insert(0, static)
        holders = self._without_removed(holders)
        effects: list[Effect] = []
        # What this node has not added is a leftover only at a start or a reload. Later, an operator has added it on purpose.
        removes_leftovers = self._cleaned_for is not context.configuration
        self._cleaned_for = context.configuration
        operations = context.addresses.operations(context.network, holders, instances, now, removes_leftovers=removes_leftovers)
        if Extension.VIRTUAL_LINK_METRIC not in context.extensions:
            operations = [without_virtual_link_metric(operation) for operation in operations]
        for operation in operations:
            context.network = expected_after(context.network, operation)
            effects.append(operation)
            if isinstance(operation, AddAddress):
                effects += self._announce_added(operation.address, active, now)
            elif operation.address.key not in context.addresses.placed:
                text = f"Removing address {operation.address.address}: this node did not add it, and it belongs to the master"
                effects.append(Incident(text, kind=IncidentKind.RESTORED))
            context.addresses.assume_done(operation)
        effects += self._report_foreign_vips()
        postponed = self._postponed_routes(holders)
        for change in self._routes.operations(context.network, holders, instances, removes_leftovers=removes_leftovers):
            if isinstance(change, AddRoute) and change.entry in postponed:
                self._routes.forget(change.entry)
                continue
            context.network = reconcile_routes.expected_after(context.network, change)
            effects.append(change)
        return [*effects, *self._report_deleted_routes(), *self._local_addresses(active)]

    def _report_foreign_vips(self) -> list[Effect]:
        """Report each VIP that another program has added while its router is not master."""
        context = self._context
        idle = (router.instance for router in context.routers.values() if not self._routers.has_addresses(router))
        placed = context.addresses.placed
        others = {observed.set.key[:2] for observed in context.network.addresses if observed.set.key not in placed}
        previous, self._foreign_vips = self._foreign_vips, others & possible_leftovers(idle, context.network)
        text = "was added by another program, but this node is not its master: it stays until a reload"
        added = sorted(self._foreign_vips - previous)
        return [Incident(f"VIP {address} {text}", kind=IncidentKind.CONTINUED) for _, address in added]

    def _report_deleted_routes(self) -> list[Effect]:
        previous, self._deleted_routes = self._deleted_routes, set(self._routes.deleted)
        text = "was removed by another program, and has no dev: it stays absent until a reload"
        routes = sorted(map(str, self._deleted_routes - previous))
        return [Incident(f"Route {route} {text}", kind=IncidentKind.CONTINUED) for route in routes]

    def _without_removed(self, holders: list[VrrpInstance]) -> list[VrrpInstance]:
        """Return the instances without the ``no_track`` addresses that another program has removed since they became master."""
        context, before, self._removed = self._context, self._removed, set()
        if not (before or context.addresses.lost) or context.configuration.directors.yields_without_quorum:  # VIPs then expire
            return holders
        lost, present = context.addresses.lost, {observed.set.key for observed in context.network.addresses}

        def remaining(holder: VrrpInstance, vips: tuple[VirtualAddress, ...]) -> Iterator[VirtualAddress]:
            for vip in vips:
                may_stay_absent = not vip.tracked and context.network.is_up(vip.device or holder.interface)
                address = resolve(vip, holder, context.network) if may_stay_absent else None
                if address and address.key not in present and (address.key in lost or (holder.name, vip) in before):
                    self._removed.add((holder.name, vip))
                else:
                    yield vip

        return [
            replace(
                each,
                addresses=(*remaining(each, each.addresses),),
                excluded_addresses=(*remaining(each, each.excluded_addresses),),
            )
            for each in holders
        ]

    def _postponed_routes(self, holders: list[VrrpInstance]) -> list[Route | Rule]:
        """Return the routes of the instances that wait to restore an address, through which they may reach their gateways."""
        lost, network = self._context.addresses.lost, self._context.network
        waiting = (holder for holder in holders if lost and lost.keys() & desired_addresses((holder,), network).keys())
        return reconcile_routes.entries_of(waiting)

    def _announce_added(self, address: InterfaceAddress, active: list[Router], now: float) -> list[Effect]:
        """Queue the announcements of an added address, and report an incident if the address had gone missing."""
        routers = self._announcements.announce_added(address, active, now)
        if address.key not in self._context.addresses.lost:
            return []
        may_expire = self._context.configuration.directors.yields_without_quorum
        cause = "expired or was removed by another program" if may_expire else "was removed by another program"
        text = f"Address {address.address} {cause}; adding it again"
        return [Incident(f"({router.instance.name}) {text}", kind=IncidentKind.RESTORED) for router in routers]

    def _local_addresses(self, active: list[Router]) -> list[Effect]:
        """Report the VIPs on this node if they have changed: the checks and the data plane depend on them."""
        local = LocalAddresses(addresses_of(active), frozenset(self._context.addresses.placed))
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
        self._tolerant: set[str] = set()  # the interfaces whose delay is not configured, but follows from ``directors``
        self._pending: dict[str, tuple[float, Link]] = {}  # when the change takes effect, and the link's new state

    def configure(self, configuration: Configuration) -> None:
        """Use the configured delays for future changes. Without one, a lost carrier is tolerated as long as silence is."""
        down_s: dict[str, float] = {}
        for instance in configuration.vrrp_instances if configuration.directors.addresses else ():
            if tolerated_s := tolerated_carrier_loss_s(instance, configuration.directors):
                down_s[instance.interface] = min(tolerated_s, down_s.get(instance.interface, tolerated_s))
        self._delays = {name: LinkDelay(name, seconds, up_s=0.0) for name, seconds in down_s.items()}
        self._delays |= {delay.interface: delay for delay in configuration.link_delays}
        self._tolerant = down_s.keys() - {delay.interface for delay in configuration.link_delays}

    def tolerates_lost_carrier(self, interface: str) -> bool:
        """Whether an interface has no carrier, and counts as up only because of ``directors``."""
        return interface in self._tolerant and interface in self._pending

    @property
    def deadline(self) -> float | None:
        return min((at for at, _ in self._pending.values()), default=None)

    def debounce(self, previous: NetworkState, network: NetworkState, now: float) -> NetworkState:
        """Return the observed network state, with links as they were in ``previous`` while their change is delayed."""
        if not self._delays:
            self._pending.clear()
            return network
        names = {link.index: name for name, link in network.links.items()}
        pending, self._pending = self._pending, {}
        links = dict(network.links)
        for name, link in network.links.items():
            # A macvlan or ipvlan has the delays of the interface that it is on.
            delay = self._delays.get(name) or self._delays.get(names.get(link.base, ""))
            before = previous.links.get(name)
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
        return replace(network, links=links)

    def expire(self, network: NetworkState, now: float) -> NetworkState:
        """Return the network state with the changes that are now due."""
        due = {name: link for name, (at, link) in self._pending.items() if at <= now}
        for name in due:
            del self._pending[name]
        return replace(network, links={name: due.get(name, link) for name, link in network.links.items()}) if due else network
