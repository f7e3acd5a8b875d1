"""Builds a ``Cluster`` from the configurations of its nodes, in three steps.

1. Remove from each configuration what is not simulated.
2. Match the instances of different nodes into virtual routers, and refuse nodes that share none.
3. Give each node its links and own addresses (``wiring``).

Whatever is assumed on the way must be told to the user: ``survey.not_known`` lists it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from ipaddress import ip_address, ip_network
from typing import Final

from msgspec.structs import replace

from relevo.errors import ConfigurationError
from relevo.model import Configuration, VrrpInstance
from relevo.model.auth_hmac import MIN_KEY
from relevo.model.configuration import StaticNetwork
from relevo.node.vrrp.inputs import World
from relevo.node.vrrp.links import links_to_observe
from relevo.sim.cluster import Cluster, Node, Port, VirtualRouter

_NEVER_S: Final = 1e12  # longer than any history


def cluster_of(files: Mapping[str, Configuration]) -> Cluster:
    """Return the cluster of these configurations, by node; ``ConfigurationError`` if they do not form one."""
    if len(files) < 2:
        raise ConfigurationError("one node is no cluster", hint="name the file of each node; relevo pair FILE prints the other")
    files = {node: _simulated_part(configuration) for node, configuration in files.items()}
    routers = _shared_routers(files)
    _refuse_outsiders(files, routers)
    nodes = wire(files, routers)
    return Cluster({name: _with_gateways_as_witnesses(node) for name, node in nodes.items()}, routers)


def _simulated_part(configuration: Configuration) -> Configuration:
    """Remove routes, rules and virtual servers, and replace the key files, which are on the real nodes, by one key for all."""
    configuration = configuration.with_advert_keys(dict.fromkeys(configuration.advert_key_files(), bytes(MIN_KEY)))
    return replace(
        configuration,
        vrrp_instances=tuple(replace(instance, routes=(), rules=()) for instance in configuration.vrrp_instances),
        static=StaticNetwork(addresses=configuration.static.addresses),
        # BFD sessions stay silent: events set their verdicts, like those of any other tracker.
        bfd_sessions=tuple(replace(session, passive=True, idle_tx_s=_NEVER_S) for session in configuration.bfd_sessions),
        virtual_servers=(),
    )


def _shared_routers(files: Mapping[str, Configuration]) -> tuple[VirtualRouter, ...]:
    """Return the virtual routers that have an instance on two nodes or more."""
    routers: list[VirtualRouter] = []
    for node, configuration in files.items():
        for instance in configuration.vrrp_instances:
            for router in routers:
                if node not in router.instances and _belongs(instance, router):
                    router.instances[node] = instance
                    break
            else:
                # A segment is named after the first link on it: eth0 of one node may be ens3 of the next.
                on_same_link = routers_on(node, instance.interface, routers)
                segment = on_same_link[0].segment if on_same_link else instance.interface
                address = instance.addresses[0].address if instance.addresses else ""
                routers.append(VirtualRouter(instance.name, segment, address, {node: instance}))
    return tuple(router for router in routers if len(router.instances) > 1)


def _belongs(instance: VrrpInstance, router: VirtualRouter) -> bool:
    """Match by virtual address where there is one: a mistyped ``virtual_router_id`` must show up as two masters."""
    if router.address:
        return any(virtual.address == router.address for virtual in instance.addresses)
    router_ids = {member.virtual_router_id for member in router.instances.values()}
    return not instance.addresses and instance.virtual_router_id in router_ids


def _refuse_outsiders(files: Mapping[str, Configuration], routers: tuple[VirtualRouter, ...]) -> None:
    # Files without VRRP first: such a file leaves its partner without a shared router too, and the partner is not at fault.
    for node, configuration in files.items():
        if not configuration.vrrp_instances:
            message = f"{node} has no vrrp_instance"
            raise ConfigurationError(message, hint="only VRRP is simulated; relevo lab drill tries the rest")
    for node in files:
        if not any(node in router.instances for router in routers):
            message = f"{node} shares no virtual address with another file: they are no cluster"
            raise ConfigurationError(message, hint="relevo pair FILE OTHER says what differs")


def _with_gateways_as_witnesses(node: Node) -> Node:
    """Replace the declared witnesses by the node's gateways: no other simulated host but a director would answer."""
    file = node.configuration
    if not file.directors.witnesses:
        return node
    gateways = tuple(port.gateway for port in node.ports.values() if port.gateway)
    global_defs = replace(file.global_defs, directors=replace(file.global_defs.directors, witnesses=gateways))
    return replace(node, configuration=replace(file, global_defs=global_defs))


# Gives each simulated node its links and own addresses, of which a configuration says little.
#
# A link gets the addresses that the files reveal: ``unicast_src_ip``, the ``unicast_peer`` of other nodes, ``directors``. It also
# gets made-up ones, from the ranges for tests and documents (RFC 2544, RFC 3849). The second node has on the first segment:
#
#     198.18.0.2/24   fe80::1:2/64   2001:db8:1::2/64      and the gateway 198.18.0.254


_BEATS_LINK: Final = "directors"  # also the name of its segment


def wire(files: Mapping[str, Configuration], routers: Collection[VirtualRouter]) -> dict[str, Node]:
    """Return the nodes with their ports; ``ConfigurationError`` if an instance has no link."""
    nodes: dict[str, Node] = {}
    taken: set[str] = set()  # a `unicast_src_ip` that was copied into several files belongs to the first
    for number, (name, configuration) in enumerate(files.items(), 1):
        nodes[name] = Node(configuration, _ports(name, number, configuration, routers, taken))
        taken.update(instance.source_address for instance in configuration.vrrp_instances)
    for router in routers:
        for name, instance in router.instances.items():
            if instance.interface not in nodes[name].ports:
                message = f"{name}: {instance.name} is on no interface of the machine: its network is not known"
                raise ConfigurationError(message, hint="write the interface that its adverts use")
    _assign_directors(nodes.values())
    return nodes


def routers_on(node: str, link: str, routers: Iterable[VirtualRouter]) -> list[VirtualRouter]:
    """Return the routers whose instance on ``node`` uses ``link``."""
    return [router for router in routers if node in router.instances and router.instances[node].interface == link]


def _ports(node: str, number: int, file: Configuration, routers: Collection[VirtualRouter], taken: set[str]) -> dict[str, Port]:
    """Return a port for each link that a node's file names. ``number`` is the host part of its made-up addresses."""
    links = sorted(link for link, is_virtual in links_to_observe(file, World()).items() if not is_virtual)
    segments = sorted({router.segment for router in routers})
    ports = {}
    for position, link in enumerate(links):
        on_link = routers_on(node, link, routers)
        segment = on_link[0].segment if on_link else link
        # Subnets are numbered by segment, because the links of two nodes on one cable need not sort alike.
        subnet = segments.index(segment) if on_link else len(segments) + position
        known = [instance.source_address for instance in file.vrrp_instances if instance.interface == link]
        known += [_addresses_from_peers(router).get(node, "") for router in on_link]
        own = [address for address in known if address and address not in taken]
        own += [f"198.18.{subnet}.{number}", f"fe80::{subnet + 1}:{number}", f"2001:db8:{subnet + 1}::{number}"]
        ports[link] = Port(segment, tuple(map(_with_length, dict.fromkeys(own))), gateway=f"198.18.{subnet}.254")
    return ports


def _addresses_from_peers(router: VirtualRouter) -> dict[str, str]:
    """Return the addresses of nodes without ``unicast_src_ip``, as far as the lists of ``unicast_peer`` reveal them."""
    sources = {instance.source_address for instance in router.instances.values()}
    peers = dict.fromkeys(peer for instance in router.instances.values() for peer in instance.unicast_peers)
    free = [peer for peer in peers if peer not in sources]
    addresses = {}
    for node, instance in router.instances.items():
        if free and not instance.source_address:
            # A node is the peer that its own file omits. If the file lists all nodes, the order of the files decides.
            omitted = [peer for peer in free if peer not in instance.unicast_peers]
            addresses[node] = (omitted or free)[0]
            free.remove(addresses[node])
    return addresses


def _assign_directors(nodes: Collection[Node]) -> None:
    """Give each node an address of ``directors``, unless it has one. Every file lists all, so the order of the files decides."""
    taken = {address for node in nodes for port in node.ports.values() for address, _ in port.addresses}
    for node in nodes:
        free = [address for address in node.configuration.directors.addresses if address not in taken]
        if free and not node.link_of_beats():
            taken.add(free[0])
            link = _link_for(free[0], node.configuration)
            port = node.ports.get(link, Port(_BEATS_LINK, ()))
            node.ports[link] = replace(port, addresses=(*port.addresses, _with_length(free[0])))


def _link_for(address: str, configuration: Configuration) -> str:
    """Return the link with a virtual address in the network of ``address``, else a link for beats alone."""
    network = ip_network(_with_length(address), strict=False)
    for instance in configuration.vrrp_instances:
        if any(ip_address(virtual.address) in network for virtual in instance.addresses):
            return instance.interface
    return _BEATS_LINK


def _with_length(address: str) -> tuple[str, int]:
    """Add the usual prefix length: files name own addresses without one."""
    return address, 64 if ":" in address else 24
