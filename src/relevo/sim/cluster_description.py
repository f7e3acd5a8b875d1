"""Describes a simulated cluster: its nodes with their links, and the virtual routers that they share.

``build_cluster`` builds it from one configuration per node, and a ``SimulatedCluster`` runs it on simulated hosts:

    cluster = build_cluster({"lb1": first, "lb2": second})
    cluster.routers[0].instances["lb2"]       # lb2's instance of the first virtual router
    cluster.nodes["lb2"].interfaces["eth0"]   # the segment of that link, and lb2's local addresses on it
"""

from __future__ import annotations

import msgspec

from relevo.model import Configuration, TrackerKind, VrrpInstance
from relevo.node.vrrp.tracker_values import SourceKey, declared_trackers


class Cluster(msgspec.Struct, frozen=True):
    """Nodes by name, and the virtual routers that at least two of them share."""

    nodes: dict[str, Node]
    routers: tuple[VirtualRouter, ...]

    def instances(self) -> list[VrrpInstance]:
        """Return the instances of all nodes, shared or not."""
        return [instance for node in self.nodes.values() for instance in node.configuration.vrrp_instances]

    def router_of(self, node: str, instance: str) -> VirtualRouter | None:
        """Return the router of a node's instance; ``None`` if no other node shares it."""
        on_node = (router for router in self.routers if node in router.instances)
        return next((router for router in on_node if router.instances[node].name == instance), None)

    def nodes_by_address(self) -> dict[str, str]:
        interfaces = [(name, interface) for name, node in self.nodes.items() for interface in node.interfaces.values()]
        return {address: name for name, interface in interfaces for address, _ in interface.addresses}


class VirtualRouter(msgspec.Struct, frozen=True):
    """The instances that can take over from each other, by node, and the LAN segment on which they send adverts."""

    name: str
    segment: str
    address: str  # a VIP that all instances have; empty if they have none
    instances: dict[str, VrrpInstance]


class Interface(msgspec.Struct, frozen=True):
    """A link of a node, plugged into a LAN segment."""

    segment: str
    addresses: tuple[tuple[str, int], ...]  # local addresses with their prefix lengths
    gateway: str = ""  # the default gateway, which answers ARP; a dedicated heartbeat link has none


class Node(msgspec.Struct, frozen=True):
    """A director: its configuration, and its links by name."""

    configuration: Configuration
    interfaces: dict[str, Interface]

    def heartbeat_link(self) -> str:
        """Return the link that carries the heartbeats, whose address is listed in ``directors``; empty if there is none."""
        for link, interface in self.interfaces.items():
            if any(address in self.configuration.directors.addresses for address, _ in interface.addresses):
                return link
        return ""

    def trackers(self) -> dict[str, SourceKey]:
        """Return the trackers that can fail, by their names in ``Event.subject``."""
        return {f"{kind} {name}": (kind, name) for kind, name in sorted(declared_trackers(self.configuration))}

    def tracker_value(self, tracker: SourceKey, *, fails: bool) -> int:
        """Return the value, 0 or 1, that a tracker reports while it is failing or healthy."""
        zero_is_healthy = tracker[0] is TrackerKind.FILE  # the other kinds report 1 for "up"
        uses = (use for instance in self.configuration.vrrp_instances for use in instance.tracked)
        if any((use.kind, use.name) == tracker and use.reverse and not use.weight for use in uses):
            zero_is_healthy = not zero_is_healthy  # with `weight 0 reverse`, "up" is the fault
        return int(fails if zero_is_healthy else not fails)
