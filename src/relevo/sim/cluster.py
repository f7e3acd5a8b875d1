"""The machines and networks of a cluster, as far as its files tell them; what they do not tell is made up.

    cluster = cluster_of({"lb1": first, "lb2": second})
    cluster.routers[0].instances["lb2"]   # what stands in at lb2 for lb1's first instance
    cluster.nodes["lb2"].ports["eth0"]    # the segment of that link, and lb2's own addresses there

A file says neither which cable goes where nor, as a rule, which addresses its machine has. What is assumed here instead must
be told to the user: ``survey.not_known`` lists it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from ipaddress import ip_address, ip_network
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.errors import ConfigurationError
from relevo.model import Configuration, TrackerKind, VrrpInstance
from relevo.model.auth_hmac import MIN_KEY
from relevo.model.configuration import StaticNetwork
from relevo.node.director.observation import World
from relevo.node.director.router import links_to_observe
from relevo.node.director.sources import SourceKey, declared_sources

NEVER_S: Final = 1e12
"""A time that no history reaches."""
CABLE: Final = "directors"
"""The name of the link and segment of ``directors`` that are in no network of a virtual router."""


class Port(msgspec.Struct, frozen=True):
    """A link of a node: the segment that it is plugged into, and its own addresses with their prefix lengths."""

    segment: str
    addresses: tuple[tuple[str, int], ...]
    gateway: str = ""
    """The default gateway there, which answers ARP; empty on the cable of ``directors``."""


class Node(msgspec.Struct, frozen=True):
    """A director with its links by name."""

    configuration: Configuration
    ports: dict[str, Port]

    def link_of_beats(self) -> str:
        """Return the link that has one of ``directors``; empty if there is none."""
        directors = self.configuration.directors.addresses
        return next((link for link, port in self.ports.items() if any(own in directors for own, _ in port.addresses)), "")

    def trackers(self) -> dict[str, SourceKey]:
        """Return the trackers that can fail, by the names that events have for them."""
        return {f"{kind} {name}": (kind, name) for kind, name in sorted(declared_sources(self.configuration))}

    def value(self, tracker: SourceKey, *, fails: bool) -> int:
        """Return what a tracker says while all is well, or while it fails."""
        uses = [use for i in self.configuration.vrrp_instances for use in i.tracked if (use.kind, use.name) == tracker]
        well = 0 if tracker[0] is TrackerKind.FILE else 1
        if any(use.reverse and not use.weight for use in uses):  # then it is a fault that it is up
            well = 1 - well
        return 1 - well if fails else well


class VirtualRouter(msgspec.Struct, frozen=True):
    """The instances that stand in for each other, by node. ``address`` is one that they share; empty if they have none."""

    name: str
    segment: str
    address: str
    instances: dict[str, VrrpInstance]


class Cluster(msgspec.Struct, frozen=True):
    """Nodes by name, and the virtual routers that at least two of them have."""

    nodes: dict[str, Node]
    routers: tuple[VirtualRouter, ...]


def cluster_of(files: Mapping[str, Configuration]) -> Cluster:
    """Return the cluster of these nodes; ``ConfigurationError`` if they are none."""
    if len(files) < 2:
        raise ConfigurationError("one node is no cluster", hint="name the file of each node; relevo pair FILE prints the other")
    files = {name: _for_simulation(configuration) for name, configuration in files.items()}
    routers = tuple(router for router in _routers(files) if len(router.instances) > 1)
    _refuse_outsiders(files, routers)
    nodes = {name: Node(files[name], dict(_ports(name, files, routers))) for name in files}
    for router in routers:
        for name, instance in router.instances.items():
            if instance.interface not in nodes[name].ports:
                message = f"{name}: {instance.name} is on no interface of the machine: its network is not known"
                raise ConfigurationError(message, hint="write the interface that its adverts use")
    _give_directors(nodes.values())
    return Cluster({name: _with_gateways_as_witnesses(node) for name, node in nodes.items()}, routers)


def _refuse_outsiders(files: Mapping[str, Configuration], routers: tuple[VirtualRouter, ...]) -> None:
    # Two loops: a file without VRRP makes its partner an outsider too, and is the one to be named.
    for name, configuration in files.items():
        if not configuration.vrrp_instances:
            message = f"{name} has no vrrp_instance"
            raise ConfigurationError(message, hint="only VRRP is simulated; relevo lab drill tries the rest")
    for name in files:
        if not any(name in router.instances for router in routers):
            message = f"{name} shares no virtual address with another file: they are no cluster"
            raise ConfigurationError(message, hint="relevo pair FILE OTHER says what differs")


def _give_directors(nodes: Collection[Node]) -> None:
    """Give each node one of its ``directors``, unless it has one. Every file lists all, so the order of the files decides."""
    taken = {address for node in nodes for port in node.ports.values() for address, _ in port.addresses}
    for node in nodes:
        own = next((address for address in node.configuration.directors.addresses if address not in taken), None)
        if own is None or node.link_of_beats():
            continue
        taken.add(own)
        link = _link_near(own, node.configuration)
        port = node.ports.get(link, Port(CABLE, ()))
        node.ports[link] = replace(port, addresses=(*port.addresses, _with_length(own)))


def _link_near(address: str, configuration: Configuration) -> str:
    """Return the link that has a virtual address in the network of an address; else the directors get a cable of their own."""
    network = ip_network(_with_length(address), strict=False)
    for instance in configuration.vrrp_instances:
        if any(ip_address(virtual.address) in network for virtual in instance.addresses):
            return instance.interface
    return CABLE


def _with_length(address: str) -> tuple[str, int]:
    """Add the usual prefix length: files name own addresses without one."""
    return address, 64 if ":" in address else 24


def _with_gateways_as_witnesses(node: Node) -> Node:
    """Replace declared witnesses: gateways are the only hosts here that answer, and are no directors."""
    file = node.configuration
    if not file.directors.witnesses:
        return node
    gateways = tuple(port.gateway for port in node.ports.values() if port.gateway)
    directors = replace(file.global_defs.directors, witnesses=gateways)
    return replace(node, configuration=replace(file, global_defs=replace(file.global_defs, directors=directors)))


def _for_simulation(configuration: Configuration) -> Configuration:
    """Leave out what needs machines that are not simulated. Files of keys are on the nodes: all get the same key."""
    configuration = configuration.with_advert_keys(dict.fromkeys(configuration.advert_key_files(), bytes(MIN_KEY)))
    return replace(
        configuration,
        vrrp_instances=tuple(replace(instance, routes=(), rules=()) for instance in configuration.vrrp_instances),
        static=StaticNetwork(addresses=configuration.static.addresses),
        # Sessions that wait for a neighbour for ever: their verdicts are given like those of any tracker.
        bfd_sessions=tuple(replace(session, passive=True, idle_tx_s=NEVER_S) for session in configuration.bfd_sessions),
        virtual_servers=(),
    )


def _routers(files: Mapping[str, Configuration]) -> list[VirtualRouter]:
    """Match instances by their addresses, not by their numbers: a wrong number is a mistake that shall show."""
    routers: list[VirtualRouter] = []
    for node, configuration in files.items():
        for instance in configuration.vrrp_instances:
            router = next((router for router in routers if node not in router.instances and _belongs(instance, router)), None)
            if router is None:
                address = instance.addresses[0].address if instance.addresses else ""
                router = VirtualRouter(instance.name, _segment_of(node, instance.interface, routers), address, {})
                routers.append(router)
            router.instances[node] = instance
    return routers


def _belongs(instance: VrrpInstance, router: VirtualRouter) -> bool:
    if router.address:
        return any(virtual.address == router.address for virtual in instance.addresses)
    return not instance.addresses and any(i.virtual_router_id == instance.virtual_router_id for i in router.instances.values())


def _routers_on(node: str, link: str, routers: Iterable[VirtualRouter]) -> list[VirtualRouter]:
    return [router for router in routers if node in router.instances and router.instances[node].interface == link]


def _segment_of(node: str, link: str, routers: Iterable[VirtualRouter]) -> str:
    """Return the segment of a link. It is named after the first link on it: eth0 of one node may be ens3 of the next."""
    return next((router.segment for router in _routers_on(node, link, routers)), link)


def _ports(node: str, files: Mapping[str, Configuration], routers: tuple[VirtualRouter, ...]) -> Iterator[tuple[str, Port]]:
    """Yield the links that a node's file names. Each has the addresses that the files know of, and then made-up ones."""
    number = list(files).index(node) + 1
    links = sorted(name for name, is_virtual in links_to_observe(files[node], World()).items() if not is_virtual)
    # A source that was copied from an earlier file is that node's.
    taken = {instance.source_address for name in list(files)[: number - 1] for instance in files[name].vrrp_instances}
    segments = sorted({router.segment for router in routers})
    for position, link in enumerate(links):
        segment, has_routers = _segment_of(node, link, routers), bool(_routers_on(node, link, routers))
        # A made-up subnet goes by the segment: the links of two nodes on one cable need not sort alike.
        index = segments.index(segment) if has_routers else len(segments) + position
        named = [instance.source_address for instance in files[node].vrrp_instances if instance.interface == link]
        named += [_known_to_peers(node, router) for router in _routers_on(node, link, routers)]
        own = [_with_length(address) for address in dict.fromkeys(named) if address and address not in taken]
        # RFC 2544 and RFC 3849 keep these for tests and documents.
        spare = [(f"198.18.{index}.{number}", 24), (f"fe80::{index + 1}:{number}", 64), (f"2001:db8:{index + 1}::{number}", 64)]
        yield link, Port(segment, tuple(dict.fromkeys((*own, *spare))), f"198.18.{index}.254")


def _known_to_peers(node: str, router: VirtualRouter) -> str:
    """Return the address to which the others send the adverts for a node whose file does not name it; empty for none."""
    instances = router.instances
    listed = dict.fromkeys(peer for instance in instances.values() for peer in instance.unicast_peers)
    free = [peer for peer in listed if peer not in {instance.source_address for instance in instances.values()}]
    for name, instance in instances.items():
        if not instance.source_address and free:
            # A file lists the others, or all nodes; then the first file is taken for that of the first address.
            address = next((peer for peer in free if peer not in instance.unicast_peers), free[0])
            free.remove(address)
            if name == node:
                return address
    return ""
