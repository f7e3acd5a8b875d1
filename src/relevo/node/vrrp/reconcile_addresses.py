"""Reconciles the IP addresses on the interfaces with the VIPs that this node must have.

    desired = desired_addresses(masters, network)
    for operation in reconcile(desired, network, ours, possible_leftovers(instances, network)):  # AddAddress, RemoveAddress
        network = expected_after(network, operation)

An address is removed only if this process or its predecessor has added it, or if it is a configured virtual address on its
configured interface. All other addresses must survive. That needs care in IPv4: when the kernel removes the primary address of a
subnet, it removes the secondary addresses too, so a removal lists them as ``survivors``.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Set
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_interface, ip_network
from typing import Final

from msgspec.structs import replace

from relevo.model import Configuration, LinkKind, VirtualAddress, VrrpInstance
from relevo.model.configuration import StaticNetwork
from relevo.model.vrrp import PRIORITY_OWNER, is_link_local
from relevo.node.vrrp.effects import AddAddress, RemoveAddress
from relevo.node.vrrp.inputs import (
    AddressKey,
    AddressOperationFailed,
    InterfaceAddress,
    NetworkState,
    ObservedAddress,
    is_loopback_address,
)
from relevo.node.vrrp.netlink_retry import FailedOperations
from relevo.wire.netlink import rtnetlink

SCOPES = {"global": 0, "site": 200, "link": 253, "host": 254, "nowhere": 255}
"""The named scopes of iproute2's ``rt_scopes``. Any other scope is written as a number."""

_OPTIONS: Final = {
    "home": rtnetlink.HOME,
    "mngtmpaddr": rtnetlink.MANAGE_TEMPORARY,
    "noprefixroute": rtnetlink.NO_PREFIX_ROUTE,
    "autojoin": rtnetlink.AUTO_JOIN,
}

VIRTUAL_LINK_METRIC: Final = 65535
"""The metric for the subnet route of a macvlan or ipvlan whose base has one: higher than those that network managers use."""

Operation = AddAddress | RemoveAddress


def desired_addresses(instances: Iterable[VrrpInstance], network: NetworkState) -> dict[AddressKey, InterfaceAddress]:
    """Return the addresses of these instances by ``InterfaceAddress.key``. Of two declarations of an address, the first wins."""
    desired: dict[AddressKey, InterfaceAddress] = {}
    for instance in instances:
        for address in virtual_addresses(instance):
            resolved = resolve(address, instance, network)
            if resolved is not None:
                desired.setdefault(resolved.key, resolved)
    return desired


def possible_leftovers(instances: Iterable[VrrpInstance], network: NetworkState) -> frozenset[tuple[int, str]]:
    """Return (interface index, address) of every configured VIP: a previous run may have left it there.

    An address owner (priority 255) is skipped, because its addresses may be the interface's own.
    """
    declared: set[tuple[int, str]] = set()
    for instance in instances:
        if instance.priority == PRIORITY_OWNER:
            continue
        for address in virtual_addresses(instance):
            link = network.links.get(address.device or instance.interface)
            if link is not None:
                declared.add((link.index, address.address))
    return frozenset(declared)


def added_for_owners(instances: Iterable[VrrpInstance], network: NetworkState) -> set[AddressKey]:
    """Return the keys of the address owners' VIPs that Relevo has set, in this run or a previous one."""
    owned = desired_addresses((instance for instance in instances if instance.priority == PRIORITY_OWNER), network)
    return (
        {observed.set.key for observed in network.addresses if observed.marked and observed.set.key in owned} if owned else set()
    )


def reconcile(
    desired: dict[AddressKey, InterfaceAddress],
    network: NetworkState,
    owned: Iterable[AddressKey],
    declared: frozenset[tuple[int, str]],
) -> list[Operation]:
    """Return the operations that lead from the observed to the desired addresses; none if they are equal.

    ``owned`` are the keys of the addresses that this process or its predecessor has added. ``declared`` is from
    ``possible_leftovers``.
    """
    owned = frozenset(owned)
    present = {observed.set.key: observed for observed in network.addresses}

    def is_removable(address: InterfaceAddress) -> bool:
        return address.key in owned or (address.index, address.address) in declared

    surplus = [observed for key, observed in present.items() if key not in desired and is_removable(observed.set)]
    kept = [observed for observed in network.addresses if observed not in surplus]
    # A new address becomes secondary to any address of its subnet that is still there, so it must survive that one's removal.
    kept += [ObservedAddress(address, secondary=True) for key, address in desired.items() if key not in present]

    # Add before removing, so that an address that moves to another interface is never absent.
    operations: list[Operation] = []
    for key, address in desired.items():
        if key not in present:
            operations.append(addition(address, network))
        elif present[key].set != address and is_removable(address):
            # An attribute has changed, and the kernel refuses a second address with this key.
            operations += [removal(present[key], kept), addition(address, network)]
    return operations + [removal(observed, kept) for observed in surplus]


def addition(address: InterfaceAddress, network: NetworkState) -> AddAddress:
    """Return the operation that adds an address, without taking the route to its subnet away from a macvlan's base.

    Network managers give the base's route a metric, through the address or as a route of their own (``noprefixroute``). A route
    without one would be preferred: the host would connect from the VIP, and a strict ``rp_filter`` would drop the base's input.
    """
    base = next((link.base for link in network.links.values() if link.index == address.index), 0)
    has_metric = base and any(
        (own.metric or own.set.flags & rtnetlink.NO_PREFIX_ROUTE) and _ipv4_subnet(own.set) == _ipv4_subnet(address)
        for own in network.addresses
        if own.set.index == base and ":" not in own.set.address
    )
    return AddAddress(address, VIRTUAL_LINK_METRIC if has_metric else 0)


def without_virtual_link_metric(operation: Operation) -> Operation:
    if isinstance(operation, AddAddress) and operation.metric == VIRTUAL_LINK_METRIC:
        return AddAddress(operation.address)
    return operation


def routes_through_virtual_mac(instance: VrrpInstance, network: NetworkState) -> bool:
    """Whether a master's traffic leaves through a macvlan: by a virtual route, or to a subnet that the base does not have."""
    for virtual in instance.virtual_links:
        link = network.links.get(virtual.name)
        if link is None or virtual.kind is not LinkKind.MACVLAN:
            continue
        if any(hop.device == link.name for route in instance.routes for hop in route.next_hops):
            return True
        if _subnets(link.index, network) - _subnets(link.base, network):
            return True
    return False


def _subnets(index: int, network: NetworkState) -> set[IPv4Network | IPv6Network]:
    subnets = (ip_network((own.address, own.prefix_length), strict=False) for own in network.addresses_on(index))
    return {subnet for subnet in subnets if subnet.num_addresses > 1 and not subnet.is_link_local}


def _ipv4_subnet(address: InterfaceAddress) -> IPv4Network | None:
    return None if ":" in address.address else IPv4Network((address.address, address.prefix_length), strict=False)


def demotion(vip: ObservedAddress, network: NetworkState, vips: Collection[AddressKey]) -> list[Operation]:
    """Return the operations that make the host's own address the primary one of a subnet again, in place of ``vip``.

    When a network manager sets the host's address again on a master, the VIP has become the oldest address, and so the primary.
    The host then opens its own connections from the VIP, and loses them at the next failover. The kernel cannot reorder
    addresses, so the VIPs of the subnet are removed and added again. The list is empty if the subnet has no other address.
    """
    on_link = (observed for observed in network.addresses if observed.secondary and observed.set.index == vip.set.index)
    secondaries = [observed for observed in on_link if _ipv4_subnet(observed.set) == _ipv4_subnet(vip.set)]
    others = [observed for observed in secondaries if observed.set.key not in vips]
    if all(observed.marked for observed in others):
        return []
    moved = [*(observed for observed in secondaries if observed.set.key in vips), vip]  # the primary last, or one is promoted
    return [*(removal(observed, others) for observed in moved), *(addition(observed.set, network) for observed in moved)]


def removal(removed: ObservedAddress, kept: Iterable[ObservedAddress]) -> RemoveAddress:
    """Return the operation that removes an address, and saves those of its secondary addresses that are in ``kept``."""
    primary = removed.set
    if removed.secondary or ":" in primary.address:  # IPv6 has no secondary addresses
        return RemoveAddress(primary)
    subnet = ip_interface(f"{primary.address}/{primary.prefix_length}").network
    survivors = tuple(
        observed.set
        for observed in kept
        if observed.secondary
        and observed.set.index == primary.index
        and observed.set.prefix_length == primary.prefix_length
        and observed.set.key != primary.key
        and ip_address(observed.set.address) in subnet
    )
    return RemoveAddress(primary, survivors)


def expected_after(network: NetworkState, operation: Operation) -> NetworkState:
    """Return the network as it will be if the operation succeeds. It is used until the kernel is read again."""
    key = operation.address.key
    others = tuple(observed for observed in network.addresses if observed.set.key != key)
    if isinstance(operation, AddAddress):
        others += (ObservedAddress(operation.address, metric=operation.metric),)
    return replace(network, addresses=others)


def virtual_addresses(instance: VrrpInstance) -> tuple[VirtualAddress, ...]:
    """Return all VIPs of an instance, except loopback addresses."""
    return tuple(address for address in instance.all_addresses if not is_loopback_address(address.address))


def resolve(address: VirtualAddress, instance: VrrpInstance, network: NetworkState) -> InterfaceAddress | None:
    """Return a configured address as the kernel would list it; ``None`` if its interface does not exist."""
    link = network.links.get(address.device or instance.interface)
    if link is None:
        return None
    ipv6 = ":" in address.address
    return InterfaceAddress(
        index=link.index,
        address=address.address,
        prefix_length=address.prefix_length,
        label="" if ipv6 or address.label == link.name else address.label,
        broadcast="" if ipv6 else _broadcast(address),
        scope=0 if ipv6 else _scope(address.scope),
        flags=_flags(address),
        peer=address.peer,
    )


def _flags(address: VirtualAddress) -> int:
    deprecated = rtnetlink.DEPRECATED if address.deprecated else 0
    return deprecated | sum(_OPTIONS[option] for option in address.options)


def _broadcast(address: VirtualAddress) -> str:
    """Return the broadcast address; ``+`` and ``-`` set and clear the host bits (ip-address(8))."""
    if address.broadcast not in ("+", "-"):
        return address.broadcast
    network = ip_interface(f"{address.address}/{address.prefix_length}").network
    return str(network.broadcast_address if address.broadcast == "+" else network.network_address)


def _scope(name: str) -> int:
    return SCOPES.get(name, int(name) if name.isdecimal() else 0)


def static_network(configuration: Configuration) -> VrrpInstance:
    """Return the static addresses, routes and rules as a pseudo-instance, which the caller treats as always master."""
    static = configuration.static
    return VrrpInstance(
        name="static",
        interface="",
        virtual_router_id=1,  # unused: the instance has no state machine, and sends no adverts
        excluded_addresses=static.addresses,
        routes=static.routes,
        rules=static.rules,
    )


def with_static_last(network: NetworkState, static: StaticNetwork) -> NetworkState:
    """Sort the static addresses last, so that an interface's own address is preferred as the source of adverts."""
    if not static.addresses:
        return network
    static_ips = {address.address for address in static.addresses}
    return replace(network, addresses=tuple(sorted(network.addresses, key=lambda observed: observed.set.address in static_ips)))


# -- the addresses that this node has set ------------------------------------------------------------------------------

OWN_ADDRESS_WAIT_S: Final = 0.05
"""Seconds for which a removed VIP waits for the interface's own address to return. Clients get no response meanwhile."""
RESTORE_PAUSE_S: Final = 0.5
"""An address is restored at most twice in this many seconds, so that a program that reconfigures its interface can finish.

``ip address flush`` repeats until the interface has no address, and fails after ten rounds within milliseconds.
"""
_NEVER: Final = (-math.inf, -math.inf)


class OwnedAddresses:
    """``placed`` are the keys of addresses that this node or its predecessor has set and not removed.

    An address that another program has removed is ``lost``, and is normally restored at once. The exceptions keep a VIP from
    becoming the primary address of its subnet, which the host would use as the source of its own connections:

        the interface has lost its own addresses too   restored when one returns, or after ``OWN_ADDRESS_WAIT_S``
        the address has only just been restored        restored after a pause, twice in ``RESTORE_PAUSE_S``
        an own address returns as a secondary one      the VIPs are removed and added again, after it
    """

    def __init__(self, placed: Iterable[AddressKey] = ()) -> None:
        self.placed: set[AddressKey] = set(placed)
        self.lost: dict[AddressKey, float] = {}  # with the time until which it waits for an own address
        self.restore_at: float | None = None  # when the next postponed address is due
        self._restored_at: dict[AddressKey, tuple[float, float]] = {}  # the last two times
        self._demoted_at: dict[AddressKey, float] = {}
        self._were_secondary: set[AddressKey] = set()
        self._unobserved: set[AddressKey] = set()  # just added, so the kernel has not yet reported whether they are primary
        self.failures: FailedOperations[InterfaceAddress] = FailedOperations()

    def observe(self, previous: NetworkState, network: NetworkState, now: float) -> None:
        """Compare with the addresses that exist now. A missing one was removed by another program."""
        present = {observed.set.key for observed in network.addresses}
        self.lost = {key: at for key, at in self.lost.items() if key not in present}
        for key in self.placed - present:
            self.lost[key] = now + OWN_ADDRESS_WAIT_S if self._has_own_address(key, previous) else now
        self.placed &= present
        self._unobserved.clear()
        self.failures.retry()

    def operations(
        self,
        network: NetworkState,
        active: list[VrrpInstance],
        instances: list[VrrpInstance],
        now: float,
        *,
        removes_leftovers: bool = False,
    ) -> list[Operation]:
        """Return the operations that add the addresses of ``active`` instances and remove those of the other ``instances``.

        They are computed from the observed network, not from earlier requests, because another program may have changed it.
        Addresses that this node has not set are removed only with ``removes_leftovers``.
        """
        wanted = desired_addresses(active, network)
        declared = possible_leftovers(instances, network)
        # A desired address that already exists is owned by this node from now on, also after a reload.
        existing = {observed.set.key for observed in network.addresses}
        self.placed |= {key for key in existing & wanted.keys() if key[:2] in declared} | added_for_owners(instances, network)
        self.lost = {key: at for key, at in self.lost.items() if key in wanted}
        self._restored_at = {key: times for key, times in self._restored_at.items() if now < times[1] + RESTORE_PAUSE_S}
        postponed = {key: at for key in self.lost if (at := self._restore_time(key, network)) > now}
        self.restore_at = min(postponed.values(), default=None)
        for key in self.lost.keys() - postponed.keys():
            self._restored_at[key] = self._restored_at.get(key, _NEVER)[1], now
        due = {key: wanted[key] for key in wanted if key not in postponed}
        operations = reconcile(due, network, self.placed, declared if removes_leftovers else frozenset())
        operations = [operation for operation in operations if operation.address not in self.failures]
        return operations or self._restore_order(network, wanted.keys(), now)

    def was_just_restored(self, key: AddressKey) -> bool:
        """Whether the last request for an address was to restore it after another program had removed it."""
        return key in self._restored_at

    def _restore_time(self, key: AddressKey, network: NetworkState) -> float:
        """Return the earliest time at which a lost address is added again."""
        before_last, last = self._restored_at.get(key, _NEVER)
        after_previous = max(before_last + RESTORE_PAUSE_S, last + OWN_ADDRESS_WAIT_S)
        return after_previous if self._has_own_address(key, network) else max(after_previous, self.lost[key])

    def _has_own_address(self, key: AddressKey, network: NetworkState) -> bool:
        """Whether the interface of an address has another one of that IP version, which this node has not set."""
        index, address, _ = key
        others = (other.address for other in network.addresses_on(index) if other.key not in self.placed)
        return any((":" in other) is (":" in address) and not is_link_local(other) for other in others)

    def _restore_order(self, network: NetworkState, wanted: Set[AddressKey], now: float) -> list[Operation]:
        """Return the operations that make each VIP secondary again that has become primary before an own address."""
        vips = self.placed & wanted
        self._were_secondary &= wanted
        operations: list[Operation] = []
        for observed in network.addresses:
            key = observed.set.key
            if key not in vips or key in self._unobserved:
                continue
            if observed.secondary:
                self._were_secondary.add(key)
            elif key in self._were_secondary and (moves := demotion(observed, network, vips)):
                self._were_secondary -= {move.address.key for move in moves}
                if now >= self._demoted_at.get(key, -math.inf) + RESTORE_PAUSE_S:  # two daemons must not displace each other
                    self._demoted_at[key] = now
                    operations += moves
        return operations

    def assume_done(self, operation: Operation) -> None:
        """Assume that an operation succeeds; ``record_failure`` corrects that."""
        if isinstance(operation, AddAddress):
            self.placed.add(operation.address.key)
            self._unobserved.add(operation.address.key)
            self.lost.pop(operation.address.key, None)
        else:
            self.placed.discard(operation.address.key)

    def record_failure(self, failure: AddressOperationFailed, now: float) -> None:
        """Record that the kernel rejected an operation, for a retry."""
        if failure.adding:
            self.placed.discard(failure.address.key)
        else:
            self.placed.add(failure.address.key)
        self.failures.add(failure.address, failure.reason, now)
