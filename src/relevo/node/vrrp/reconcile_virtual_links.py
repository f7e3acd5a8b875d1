"""Creates, sets up or down, and removes the macvlans and ipvlans of VRRP instances (``use_vmac``, ``use_ipvlan``).

A link exists as long as its instance does. Invariant: the kernel of a backup sends no frame with the virtual MAC address, which
would make switches send it the master's packets. Without addresses and without IPv6, a link sends nothing by itself, so it stays
up and keeps the routes that an operator adds. With IPv6 it would send multicast listener reports, which keepalived suppresses
with nftables. Such a link is up only while its instance holds the addresses, or another instance uses it.

keepalived must be able to start after a kill. It adopts any private macvlan without setting it up, and cannot set up its own
beside one that is up. So a macvlan is private while it is up, and has the mode VEPA while this node keeps it down. A private
macvlan diverts the adverts whose source is its own MAC address from the base, so the router receives on it too.

A link follows the VRF of its base when it is created or adopted, and when the base moves. In between, an operator may move it.
A link that another program sets down stays down, and is a fault until it is set up again, as with keepalived.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from relevo.fsm.fault_kinds import Fault, FaultKind
from relevo.model import Configuration, LinkKind, TrackerKind, VirtualLink, VrrpInstance
from relevo.model.link import Link
from relevo.node.vrrp.effects import (
    AddLink,
    IgnoreGarp,
    LinkOperation,
    RemoveLink,
    SetLinkDown,
    SetLinkMode,
    SetLinkUp,
    SetLinkVrf,
)
from relevo.node.vrrp.inputs import LinkFailed, NetworkState
from relevo.node.vrrp.netlink_retry import FailedOperations
from relevo.node.vrrp.reconcile_addresses import static_network, virtual_addresses
from relevo.wire.netlink import rtnetlink
from relevo.wire.netlink.rtnetlink import Ipv4Setting

_KINDS: Final = frozenset(LinkKind)
_MACVLAN_MODES: Final = (rtnetlink.MACVLAN_PRIVATE, rtnetlink.MACVLAN_VEPA)


class VirtualLinks:
    def __init__(self) -> None:
        self.managed: set[str] = set()  # the links that this node has created or adopted
        self.failures: FailedOperations[str] = FailedOperations()
        self._failed_to_set_up: set[str] = set()  # the links that the kernel has refused to set up
        self._pending: set[str] = set()  # the links with an operation whose result has not been observed yet
        self._followed_vrf: dict[str, int] = {}  # the VRF of each link's base when the link last followed it
        self._seen_up: set[int] = set()  # the indexes of the links that were observed up, and that this node has not set down
        self._shut_down: set[int] = set()  # the indexes of the links that another program has set down
        self._ignoring_garp: set[int] = set()  # the indexes of the macvlans that ignore gratuitous ARP

    def observe(self, network: NetworkState) -> None:
        """Process a new network state: pending operations have completed, and failed ones may be retried."""
        self._pending.clear()
        self.failures.retry()
        links = [link for name, link in network.links.items() if name in self.managed and link.kind in _KINDS]
        down = {link.index for link in links if not link.raised}
        self._shut_down = down & (self._shut_down | self._seen_up)
        self._seen_up = {link.index for link in links if link.raised}

    def record_failure(self, failure: LinkFailed, now: float) -> None:
        """Record that the kernel rejected an operation, for a retry."""
        self._pending.discard(failure.name)
        self._followed_vrf.pop(failure.name, None)
        if failure.raising:
            self._failed_to_set_up.add(failure.name)
        self.failures.add(failure.name, failure.reason, now)

    def operations(self, network: NetworkState, wanted: Mapping[str, tuple[VirtualLink, bool]]) -> list[LinkOperation]:
        """Return the operations that lead to the ``wanted`` links: by name, each with whether it must be up."""
        operations: list[LinkOperation] = []
        for name, (link, up) in wanted.items():
            if name not in self._pending and name not in self.failures:
                present, base = network.links.get(name), network.links.get(link.base)
                operations += self._follow_vrf(link, present, base)
                state_change = self._reconcile_link(link, present, base, up=up)
                if up:
                    operations += _change_mode(link, present, base, rtnetlink.MACVLAN_PRIVATE) + state_change
                else:
                    operations += state_change + _change_mode(link, present, base, rtnetlink.MACVLAN_VEPA)
                self.managed.add(name)
        for name in sorted(self.managed - wanted.keys()):
            present = network.links.get(name)
            if present is not None and present.kind in _KINDS:  # otherwise an unrelated interface has taken its name
                operations.append(RemoveLink(name, present.index))
            self.managed.discard(name)
            self._followed_vrf.pop(name, None)
            self._forget(name)
        return operations

    def garp_operations(self, network: NetworkState, handing_over: Iterable[VrrpInstance]) -> list[LinkOperation]:
        """Make the macvlans of exactly these instances ignore gratuitous ARP. They keep their VIPs after priority 0.

        Otherwise the kernel would reply to the next master's announcement from the virtual MAC address, and the switch would
        send the clients to this node again. keepalived may not announce a second time. The setting cannot be permanent, because
        a macvlan with routes must learn when the address of a neighbour moves.
        """
        names = {link.name for instance in handing_over for link in instance.virtual_links if link.kind is LinkKind.MACVLAN}
        if not names and not self._ignoring_garp:
            return []
        present = {link.index: name for name, link in network.links.items() if name in self.managed and link.kind in _KINDS}
        previous = self._ignoring_garp & present.keys()
        self._ignoring_garp = {index for index, name in present.items() if name in names}
        changed = sorted(previous ^ self._ignoring_garp)
        return [IgnoreGarp(present[index], index, index in self._ignoring_garp) for index in changed]

    def _forget(self, name: str) -> None:
        self.failures.reasons.pop(name, None)
        self._failed_to_set_up.discard(name)

    def _follow_vrf(self, link: VirtualLink, present: Link | None, base: Link | None) -> list[LinkOperation]:
        if present is None or base is None or not is_same(link, present, base):
            self._followed_vrf.pop(link.name, None)
            return []
        if self._followed_vrf.get(link.name) == base.vrf:
            return []
        self._followed_vrf[link.name] = base.vrf
        return [] if present.vrf == base.vrf else [SetLinkVrf(link.name, present.index, base.vrf)]

    def _reconcile_link(self, link: VirtualLink, present: Link | None, base: Link | None, *, up: bool) -> list[LinkOperation]:
        """Return the operation that a link needs, if any."""
        name = link.name
        operation: LinkOperation
        if present is None:
            if base is None:
                return []
            operation = AddLink(link, base.index)
        elif present.kind not in _KINDS:
            return []  # an unrelated interface has this name: ``faults`` reports it
        elif base is None or not is_same(link, present, base):  # its base has another name, or it is not as configured
            operation = RemoveLink(name, present.index)
        elif not present.raised and name in self._failed_to_set_up:
            operation = SetLinkUp(name, present.index)  # a retry: the instance must not become master only to fail again
        else:
            self._forget(name)
            if present.raised is up or present.index in self._shut_down:
                return []
            self._seen_up.discard(present.index)
            return [SetLinkUp(name, present.index) if up else SetLinkDown(name, present.index)]
        self._pending.add(name)
        return [operation]

    def faults(self, instance: VrrpInstance, network: NetworkState) -> list[Fault]:
        """Return the faults of an instance's links. A link that is still being created is not a fault."""
        faults = []
        for link in instance.virtual_links:
            present, base = network.links.get(link.name), network.links.get(link.base)
            if base is None:
                continue  # the missing base is reported as a fault of its own
            if link.name in self.failures.reasons:
                faults.append(Fault(FaultKind.VIRTUAL_LINK, self.failures.reasons[link.name]))
            elif present is not None and not is_same(link, present, base) and present.kind not in _KINDS:
                text = f"interface {link.name} already exists and is not a {link.kind} created by Relevo"
                faults.append(Fault(FaultKind.VIRTUAL_LINK, text))
            elif present is not None and present.index in self._shut_down and instance.track_primary:
                faults.append(Fault(FaultKind.INTERFACE_DOWN, link.name))
        return faults


def _change_mode(link: VirtualLink, present: Link | None, base: Link | None, mode: int) -> list[LinkOperation]:
    if link.kind is not LinkKind.MACVLAN or present is None or base is None:
        return []
    if present.mode == mode or not is_same(link, present, base):
        return []
    return [SetLinkMode(link.name, present.index, mode)]


def diverting_macvlan(instance: VrrpInstance) -> VirtualLink | None:
    """Return the macvlan that can divert the instance's multicast adverts. A peer need not have the same ``vmac_xmit_base``."""
    on_interface = [link for link in instance.virtual_links if link.kind is LinkKind.MACVLAN and link.base == instance.interface]
    main = [link for link in on_interface if link.name == instance.main_link]
    return next(iter(main or on_interface), None)


def base_settings(*, sets_arp_announce: bool) -> dict[Ipv4Setting, int]:
    """Return the settings that keep a base from using ARP for the addresses of its macvlans (RFC 9568 §8.1.2).

    keepalived sets ``arp_filter`` instead of ``arp_announce``. That stops the ARP replies for the base's own address if another
    link has the better route, and the base still sends requests from a VIP.
    """
    if sets_arp_announce:
        return {Ipv4Setting.ARP_IGNORE: 1, Ipv4Setting.ARP_ANNOUNCE: 2}
    return {Ipv4Setting.ARP_IGNORE: 1, Ipv4Setting.ARP_FILTER: 1}


def is_same(link: VirtualLink, present: Link, base: Link) -> bool:
    """Whether an existing interface has the kind, base and MAC address of a configured link, and a mode that can be adopted."""
    address = bytes.fromhex(link.hardware_address.replace(":", ""))
    if address and present.hardware_address != address:  # an ipvlan has none of its own
        return False
    if link.kind is LinkKind.MACVLAN and present.mode not in _MACVLAN_MODES:
        return False
    return (present.kind, present.base) == (link.kind, base.index)


def wanted_links(
    instances: Sequence[tuple[VrrpInstance, bool]], configuration: Configuration, network: NetworkState
) -> dict[str, tuple[VirtualLink, bool]]:
    """Return the links by name, each with whether it must be up. Each instance comes with whether it has its addresses now."""
    links = {link.name: link for instance, _ in instances for link in instance.virtual_links}
    if not links:
        return {}
    in_use = set()
    for instance, has_addresses in instances:
        in_use.add(instance.interface)
        if has_addresses:
            in_use.update(link.name for link in instance.virtual_links)
            in_use.update(address.device for address in virtual_addresses(instance))
            in_use.update(hop.device for route in instance.routes for hop in route.next_hops)
    silent = {name for name, link in network.links.items() if link.ipv6_disabled} - links_with_ipv6(configuration)
    return {name: (link, name in in_use or name in silent) for name, link in links.items()}


def links_to_observe(configuration: Configuration, network: NetworkState) -> dict[str, bool]:
    """Return the interfaces that the worker must observe, each with whether it is one of our macvlans or ipvlans.

    Virtual links in ``network`` stay in the result, so that a reload can remove those that are no longer configured.
    """
    ours = {name for name, link in network.links.items() if link.kind}
    used: set[str] = set()
    for instance in (static_network(configuration), *configuration.vrrp_instances):
        ours.update(link.name for link in instance.virtual_links)
        used.add(instance.interface)
        used.update(link.base for link in instance.virtual_links)
        used.update(source.name for source in instance.tracked if source.kind is TrackerKind.INTERFACE)
        used.update(address.device for address in virtual_addresses(instance))
        used.update(hop.device for route in instance.routes for hop in route.next_hops)
    return {name: name in ours for name in ours | used if name}


def links_with_ipv6(configuration: Configuration, except_for: Collection[str] = ()) -> frozenset[str]:
    """Return the macvlans and ipvlans that have IPv6 adverts, addresses or routes, ignoring the instances ``except_for``."""
    ours: set[str] = set()
    with_ipv6: set[str] = set()
    for instance in (static_network(configuration), *configuration.vrrp_instances):
        names = [link.name for link in instance.virtual_links]
        ours.update(names)
        if instance.name in except_for:
            continue
        if instance.is_ipv6:
            with_ipv6.update((instance.interface, *names))
        with_ipv6.update(vip.device or instance.interface for vip in instance.all_addresses if ":" in vip.address)
        with_ipv6.update(hop.device for route in instance.routes if route.is_ipv6 for hop in route.next_hops)
    return frozenset(ours & with_ipv6)


def expected_after(network: NetworkState, operation: LinkOperation) -> NetworkState:
    """Return the network as it will be if the operation succeeds. A new link is omitted: its index is not known yet."""
    match operation:
        case SetLinkUp(name=name) | SetLinkDown(name=name):
            raised, present = isinstance(operation, SetLinkUp), network.links[name]
            carrier = any(base.up for base in network.links.values() if base.index == present.base)
            links = {**network.links, name: replace(present, raised=raised, up=raised and carrier)}
        case SetLinkVrf(name=name, vrf=vrf):
            links = {**network.links, name: replace(network.links[name], vrf=vrf)}
        case SetLinkMode(name=name, mode=mode):
            links = {**network.links, name: replace(network.links[name], mode=mode)}
        case RemoveLink(name=name):
            links = {other: link for other, link in network.links.items() if other != name}
        case AddLink() | IgnoreGarp():
            return network
    return replace(network, links=links)
