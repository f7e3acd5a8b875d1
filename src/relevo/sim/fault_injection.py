"""Runs a cluster on simulated hosts. A ``Stage`` injects faults and provides the ground truth for the invariant checker.

    stage = Stage(cluster, seed)
    for host in stage.hosts.values():
        stage.start(host)
    stage.act(Event(0.0, Trouble.CRASH, "lb1"), begins=True)
    stage.simulation.run(until=10.0)
    stage.masters(cluster.routers[0])                        # ["lb2"]

A fault affects a node's daemon, its host, or the packets on one link; a new kind needs a case in the corresponding method.
Reachability is derived from cables and segments, never from the state of a VRRP engine.
"""

from __future__ import annotations

import math
from typing import Final

from msgspec.structs import replace

from relevo.fsm.vrrp import State, VrrpMachine
from relevo.model import Configuration
from relevo.model.vrrp import PRIORITY_OWNER
from relevo.node.vrrp.engine import Director, startup_hold_s
from relevo.node.vrrp.inputs import HandOverRequested, NeighboursListed, Observation, SetAddress, Synced
from relevo.sim.cluster import Cluster, VirtualRouter
from relevo.sim.events import OF_DAEMON, OF_PACKETS, Event, Trouble
from relevo.sim.host import Host
from relevo.sim.kernel import Kernel
from relevo.sim.lan import NEIGHBOURS, Simulation

EPOCH_S: Final = 1.8e9
"""Initial wall-clock time. Authenticated packets carry a timestamp."""
STRANGER: Final = "stranger"
"""Name of the host outside the cluster that claims a VIP."""


class Stage:
    """The hosts of a cluster, not yet started. ``troubles`` lists the active faults."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster = cluster
        self.simulation = Simulation(seed)
        self.hosts = {name: Host(name, self.simulation) for name in cluster.nodes}
        self.troubles: list[Event] = []
        self._stranger = Host(STRANGER, Simulation())  # it only sends
        self._moving: set[tuple[str, str]] = set()  # (node, VIP), unless the VIP is also a local address of the node
        for name, host in self.hosts.items():
            node = cluster.nodes[name]
            host.clock_s = EPOCH_S
            host.sources = {tracker: node.tracker_value(tracker, fails=False) for tracker in node.trackers().values()}
            self._reset_network(host)
            for router in cluster.routers:
                if router.address and not host.has(router.address):
                    self._moving.add((name, router.address))

    # -- events ------------------------------------------------------------------------------------------------

    def start(self, host: Host, *, booted: bool = True) -> None:
        """Start a daemon. It is synchronised at once, as connections are not simulated."""
        configuration = self.cluster.nodes[host.name].configuration
        uptime_s = 0.0 if booted else math.inf  # `vrrp_delay_after_boot` applies only after a boot
        host.start(configuration, hold_s=startup_hold_s(configuration, uptime_s))
        host.observe_source(Synced(synced=True))

    def act(self, event: Event, *, begins: bool) -> None:
        """Start or end a fault."""
        if begins:
            self.troubles.append(event)
        else:
            self.troubles.remove(event)
        if event.trouble in OF_DAEMON:
            self._on_daemon(event, begins)
        elif event.trouble in OF_PACKETS:
            self._on_packets(event, begins)
        else:
            self._on_host(event, begins)

    def _on_daemon(self, event: Event, begins: bool) -> None:
        host, configuration = self.hosts[event.node], self.cluster.nodes[event.node].configuration
        match event.trouble, begins:
            case Trouble.CRASH, True:
                host.crash()
                self._reset_network(host)
            case Trouble.KILL, True:
                host.crash()
            case Trouble.STOP, True:
                host.stop()
            case Trouble.CRASH | Trouble.KILL | Trouble.STOP, False:
                host.stop()  # a daemon that is still waiting for the new master must exit first
                self.start(host, booted=event.trouble is Trouble.CRASH)
            case Trouble.PAUSE, True:
                host.paused_at = self.simulation.now
            case Trouble.PAUSE, False:
                host.go_on()
            case (Trouble.RELOAD, True) | (Trouble.EDIT, False):
                host.reload(configuration)
            case Trouble.EDIT, True:
                host.reload(_with_priority(configuration, int(event.amount)))
            case Trouble.HAND_OVER, _:
                _run_failover(host, configuration, back=not begins)

    def _on_host(self, event: Event, begins: bool) -> None:
        host, node = self.hosts[event.node], self.cluster.nodes[event.node]
        match event.trouble, begins:
            case Trouble.CHECK_FAILS, _:
                tracker = node.trackers()[event.subject]
                kind, name = tracker
                host.observe_source(Observation(kind, node.tracker_value(tracker, fails=begins), name))
            case Trouble.CLOCK, _:
                host.clock_s = EPOCH_S + (event.amount if begins else 0.0)
            case Trouble.ADDRESS_REMOVED, True:
                _remove_address(host.kernel, event.subject)
                host.observe()
            case Trouble.ADDRESS_CLAIMED, True:
                router = next(router for router in self.cluster.routers if router.address == event.subject)
                self.simulation.announce(self._stranger, router.segment, event.subject)
            case Trouble.LINK_DOWN, _:
                host.kernel.set_up(event.subject, not begins)
                host.observe()

    def _on_packets(self, event: Event, begins: bool) -> None:
        lan = self.simulation.segment(self.cluster.nodes[event.node].ports[event.subject].segment)
        if event.trouble in (Trouble.LOSS, Trouble.DELAY):
            amounts = lan.losses if event.trouble is Trouble.LOSS else lan.delays_s
            amounts[event.node] = event.amount if begins else 0.0
            return
        affected_nodes = {
            Trouble.CUT: lan.cut,
            Trouble.CUT_IN: lan.cut_in,
            Trouble.CUT_OUT: lan.cut_out,
            Trouble.FILTER: lan.deaf,
            Trouble.DUPLICATES: lan.doubled,
        }[event.trouble]
        if begins:
            affected_nodes.add(event.node)
        else:
            affected_nodes.discard(event.node)

    def _reset_network(self, host: Host) -> None:
        """Give a host the links and addresses that it has after a boot. A link that is down stays down."""
        host.kernel = Kernel()
        pulled = [event.subject for event in self.troubles if (event.trouble, event.node) == (Trouble.LINK_DOWN, host.name)]
        for name, port in self.cluster.nodes[host.name].ports.items():
            link = host.kernel.add_link(name, up=name not in pulled)
            host.attach(name, port.segment)
            if port.gateway:
                host.neighbours[name] = NeighboursListed(name, (port.gateway,), ())
                self.simulation.segment(port.segment).gateways.add(port.gateway)
            for address, prefix_length in port.addresses:
                host.kernel.add(SetAddress(link.index, address, prefix_length))

    # -- ground truth ------------------------------------------------------------------------------------------

    def has_trouble(self, node: str, *kinds: Trouble) -> bool:
        """Whether a node has an active fault of one of these kinds."""
        return any(event.node == node and event.trouble in kinds for event in self.troubles)

    def director(self, node: str) -> Director | None:
        """Return a node's VRRP engine; ``None`` while its daemon is not running or is paused."""
        host = self.hosts[node]
        if host.director is None or host.director.finished or host.paused_at is not None:
            return None
        return host.director

    def machine(self, node: str, router: VirtualRouter) -> VrrpMachine | None:
        """Return a node's state machine for a router; ``None`` without a ``director``."""
        director = self.director(node)
        return None if director is None else director.routers[router.instances[node].name].machine

    def masters(self, router: VirtualRouter) -> list[str]:
        """Return the nodes whose state machines claim a router's VIPs."""
        return [node for node in router.instances if self._claims(node, router)]

    def _claims(self, node: str, router: VirtualRouter) -> bool:
        machine = self.machine(node, router)
        return machine is not None and machine.has_addresses

    def holds(self, node: str, router: VirtualRouter) -> bool:
        """Whether a node has a router's VIP. If the VIP is also its local address, its VRRP state decides."""
        if (node, router.address) in self._moving:
            return self.hosts[node].has(router.address)
        return self._claims(node, router)

    def is_plugged(self, node: str, router: VirtualRouter) -> bool:
        """Whether the link of a node's instance has a carrier."""
        return self.hosts[node].kernel.links[router.instances[node].interface].up

    def has_clients(self, node: str, router: VirtualRouter) -> bool:
        """Whether packets pass in both directions between a node and the clients of a router."""
        lan = self.simulation.segment(router.segment)
        return self.is_plugged(node, router) and lan.joins(node, NEIGHBOURS) and lan.joins(NEIGHBOURS, node)

    def reaches(self, sender: str, receiver: str, router: VirtualRouter, *, surely: bool) -> bool:
        """Whether adverts from one node reach another. With ``surely``, none may be lost or rejected for its timestamp."""
        lan = self.simulation.segment(router.segment)
        if not (self.is_plugged(sender, router) and self.is_plugged(receiver, router) and lan.carries_adverts(sender, receiver)):
            return False
        if not surely:
            return True
        clocks_differ = self.hosts[sender].clock_s != self.hosts[receiver].clock_s
        may_be_refused = clocks_differ and router.instances[receiver].auth_hmac is not None
        return not may_be_refused and not lan.losses.get(sender)

    def beats_reach(self, sender: str, receiver: str, *, surely: bool) -> bool:
        """Whether heartbeats from one node reach another. With ``surely``, none may be lost."""
        links = {node: self.cluster.nodes[node].link_of_beats() for node in (sender, receiver)}
        if not all(link and self.hosts[node].kernel.links[link].up for node, link in links.items()):
            return False
        lan = self.simulation.segment(self.cluster.nodes[sender].ports[links[sender]].segment)
        return lan.joins(sender, receiver) and not (surely and lan.losses.get(sender))

    def is_candidate(self, node: str, router: VirtualRouter) -> bool:
        """Whether a node could be master. The FAULT state rules that out only while an injected fault explains it."""
        machine = self.machine(node, router)
        if machine is None or self.has_trouble(node, Trouble.STOP):
            return False
        causes = [Trouble.LINK_DOWN, Trouble.CHECK_FAILS]
        if self.cluster.nodes[node].configuration.directors.yields_without_proof:
            causes += (Trouble.CUT, Trouble.CUT_IN, Trouble.CUT_OUT, Trouble.LOSS)
        return machine.state is not State.FAULT or not self.has_trouble(node, *causes)

    def group(self, node: str, router: VirtualRouter) -> list[VirtualRouter]:
        """Return the routers in the same sync group on a node, including ``router`` itself."""
        name = router.instances[node].name
        groups = self.cluster.nodes[node].configuration.sync_groups
        members = next((group.members for group in groups if name in group.members), (name,))
        return [other for other in self.cluster.routers if node in other.instances and other.instances[node].name in members]


def _run_failover(host: Host, configuration: Configuration, *, back: bool) -> None:
    """Run ``relevo failover`` for every instance. Without ``--back`` the command rejects an instance that is not master."""
    for instance in configuration.vrrp_instances:
        if back or (host.director and host.director.routers[instance.name].machine.state is State.MASTER):
            host.observe_source(HandOverRequested(instance.name, back=back))


def _with_priority(configuration: Configuration, priority: int) -> Configuration:
    """Set the priority of every instance, except address owners."""
    instances = tuple(
        instance if instance.priority == PRIORITY_OWNER else replace(instance, priority=priority)
        for instance in configuration.vrrp_instances
    )
    return replace(configuration, vrrp_instances=instances)


def _remove_address(kernel: Kernel, address: str) -> None:
    """Remove an address from every link. Its secondary addresses stay, as with ``promote_secondaries``."""
    for present in list(kernel.addresses):
        if present.set.address == address:
            kernel.remove(present.set, survivors=tuple(other.set for other in kernel.addresses))
