"""Derives the lab's IPv4 networks, and the node interface that connects to each, from the configuration files.

A file names interfaces and addresses, but does not describe the cabling. The first rule that applies to an address decides:

    a VIP or VRRP source address     is on the interface that the file gives it
    a heartbeat or sync address      is on a known network that contains it, or else on a dedicated network
    any other address                is on the nearest network, which grows to contain it, or else on a new network
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address, IPv4Network, IPv6Network, ip_network
from itertools import count
from typing import Final

from relevo.errors import LabError
from relevo.model import Configuration
from relevo.model.subnet_interface import vip_of_pending
from relevo.model.tracker_kinds import TrackerKind

DEFAULT_PREFIX_LENGTH: Final = 24
MIN_PREFIX_LENGTH: Final = 16
"""Limit for the growth of a network. Addresses that are further apart are unlikely to be on one segment."""
UNNUMBERED: Final = IPv4Network("198.18.0.0/15")
"""Provides the subnets for interfaces without a configured address. RFC 2544 reserves this range for tests."""

Networks = dict[IPv4Network, str]
"""The interface of the first director on each network. Networks with the same interface share a segment."""


def plan_networks(models: list[Configuration], addresses: Iterable[str]) -> Networks:
    """Return networks for the directors' interfaces and addresses, and for the ``addresses`` of services and servers."""
    networks: Networks = {}
    bound = [
        (names[interface], IPv4Address(address), length)
        for model in models
        for names in [{own: first for first, own in interface_names(models[0], model).items()}]
        for interface, address, length in _bound_addresses(model)
        if interface in names and is_ipv4(address)
    ]
    for interface, address, length in bound:
        foreign = [other for name, other, _ in bound if name != interface]
        if not _grow(networks, address, interface=interface, avoiding=foreign):
            _add(networks, address, interface, min(length, DEFAULT_PREFIX_LENGTH), avoiding=foreign)

    named = _named_interfaces(models[0])
    sync = models[0].global_defs.lvs_sync_daemon
    for address in (IPv4Address(peer) for model in models for peer in peer_addresses(model)):
        if not any(address in network for network in networks):
            preferred = [sync.interface, *named] if sync and sync.interface in named else named
            _add(networks, address, _unused_interface(networks, preferred))
    for address in map(IPv4Address, addresses):
        if not _grow(networks, address):
            _add(networks, address, _unused_interface(networks, named if not networks else [], reserved=named))
    if not networks:
        raise LabError("the lab supports only IPv4 clusters, but this configuration has no IPv4 addresses")
    for interface in named:
        if interface not in networks.values():
            subnets = UNNUMBERED.subnets(new_prefix=DEFAULT_PREFIX_LENGTH)
            networks[next(subnet for subnet in subnets if not any(map(subnet.overlaps, networks)))] = interface
    return networks


def interface_names(first: Configuration, model: Configuration) -> dict[str, str]:
    """Map the interface names of the first director to those of ``model``. Names that differ correspond in order of use."""
    theirs, own = _named_interfaces(first), _named_interfaces(model)
    renamed = zip((name for name in theirs if name not in own), (name for name in own if name not in theirs), strict=False)
    return {name: name for name in theirs} | dict(renamed)


def name_pending_interfaces(model: Configuration) -> dict[str, str]:
    """Return an interface for each instance that names none, by instance. VIPs in one network share their interface."""
    named = [name for name in _named_interfaces(model) if not vip_of_pending(name)]
    unused = (name for number in count() if (name := f"eth{number}") not in named)
    by_network = {_network_of(address): name for name, address, _ in _bound_addresses(model) if address and name in named}
    names = {}
    for instance in model.vrrp_instances:
        if vip := vip_of_pending(instance.interface):
            network = _network_of(vip)
            if network not in by_network:
                by_network[network] = next(unused)
            names[instance.name] = by_network[network]
    return names


def _network_of(address: str) -> IPv4Network | IPv6Network:
    return ip_network((address, DEFAULT_PREFIX_LENGTH), strict=False)


def peer_addresses(model: Configuration) -> list[str]:
    """Return the addresses of directors that a file lists for heartbeats, connection sync and unicast adverts."""
    addresses = [*model.directors.addresses, *remote_addresses(model)]
    if ipv6 := [address for address in addresses if not is_ipv4(address)]:
        raise LabError(f"the lab supports only IPv4 between the nodes, but one has the address {ipv6[0]}")
    return addresses


def remote_addresses(model: Configuration) -> list[str]:
    """Return the addresses of the other directors that a file lists for connection sync and unicast adverts."""
    sync = model.global_defs.lvs_sync_daemon
    return [*(sync.peers if sync else ()), *(peer for instance in model.vrrp_instances for peer in instance.unicast_peers)]


def is_ipv4(address: str) -> bool:
    return bool(address) and ":" not in address


def _bound_addresses(model: Configuration) -> Iterator[tuple[str, str, int]]:
    """Yield the interface, address and prefix length of each address whose interface the file determines."""
    for instance in model.vrrp_instances:
        bases = {link.name: link.base for link in instance.virtual_links}
        for virtual in instance.all_addresses:
            yield bases.get(virtual.device, virtual.device or instance.interface), virtual.address, virtual.prefix_length
        for address in (instance.source_address, *instance.unicast_peers):
            yield instance.interface or "eth0", address, DEFAULT_PREFIX_LENGTH
    for static in model.static.addresses:
        yield static.device, static.address, static.prefix_length


def _named_interfaces(model: Configuration) -> list[str]:
    """Return the interfaces that a node must have, without those that the kernel or the daemon creates."""
    instances, sync = model.vrrp_instances, model.global_defs.lvs_sync_daemon
    names = [interface for interface, _, _ in _bound_addresses(model)]
    names += [tracked.name for each in instances for tracked in each.tracked if tracked.kind is TrackerKind.INTERFACE]
    names += [sync.interface] if sync else []
    created = {"", "lo", *(link.name for instance in instances for link in instance.virtual_links)}
    return [name for name in dict.fromkeys(names) if name not in created]


def _grow(networks: Networks, address: IPv4Address, *, interface: str = "", avoiding: Iterable[IPv4Address] = ()) -> bool:
    """Enlarge the nearest network (of ``interface``, if given) until it contains ``address``; return whether one does now."""
    if any(address in network for network in networks):
        return True
    for length in range(DEFAULT_PREFIX_LENGTH, MIN_PREFIX_LENGTH - 1, -1):
        larger = IPv4Network((address, length), strict=False)
        covered = [network for network in networks if network.overlaps(larger)]
        interfaces = {networks[network] for network in covered} | ({interface} - {""})
        if len(interfaces) > 1 or any(other in larger for other in avoiding):
            return False
        if covered:
            renumbered = {larger if network in covered else network: name for network, name in networks.items()}
            networks.clear()
            networks.update(renumbered)
            return True
    return False


def _add(
    networks: Networks,
    address: IPv4Address,
    interface: str,
    prefix_length: int = DEFAULT_PREFIX_LENGTH,
    avoiding: Iterable[IPv4Address] = (),
) -> None:
    """Add the network of ``address``, with a longer prefix if it would overlap another."""
    for length in range(prefix_length, 33):
        network = IPv4Network((address, length), strict=False)
        if not any(map(network.overlaps, networks)) and not any(other in network for other in avoiding):
            networks[network] = interface
            return
    raise LabError(f"cannot plan the lab's networks: {address} is configured on two interfaces")


def _unused_interface(networks: Networks, preferred: list[str], reserved: Iterable[str] = ()) -> str:
    """Return the first of ``preferred`` that has no network yet, or else a new name."""
    taken = set(networks.values())
    new = (name for number in count() if (name := f"eth{number}") not in {*taken, *reserved})
    return next((name for name in preferred if name not in taken), None) or next(new)
