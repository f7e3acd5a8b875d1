"""Builds a ``Cluster`` from the configurations of its nodes, in three steps.

1. Remove from each configuration what is not simulated.
2. Match the instances of different nodes into virtual routers, and refuse nodes that share none.
3. Give each node its links and own addresses (``wiring``).

Whatever is assumed on the way must be told to the user: ``survey.not_known`` lists it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from relevo.errors import ConfigurationError
from relevo.model import Configuration, VrrpInstance
from relevo.model.auth_hmac import MIN_KEY
from relevo.model.configuration import StaticNetwork
from relevo.sim.cluster import Cluster, Node, VirtualRouter
from relevo.sim.wiring import routers_on, wire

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
