"""Where keepalived differs on purpose. Each docstring begins with a row of docs/reference/keepalived-differences.md."""

from __future__ import annotations

from msgspec.structs import replace

from relevo.fsm.vrrp import Order, Reconfigure, State
from relevo.model.vrrp import PRIORITY_OWNER
from relevo.sim.build_cluster import cluster_of
from relevo.sim.cluster import Cluster
from relevo.sim.events import Event, Trouble
from relevo.sim.host import Host
from tests.interop.failover_differential.real_cluster import SLACK_S, Record

QUEUED_S = 3.0
"""For so long the kernel keeps a packet while it asks for a neighbour (arp(7), mcast_solicit)."""


def is_alike(event: Event, cluster: Cluster) -> bool:
    """a virtual address removed by another program; a short loss of carrier with unicast peers. keepalived has no hand-over."""
    if event.trouble is Trouble.LINK_DOWN and event.lasts_s < QUEUED_S:
        return not any(instance.unicast_peers for instance in cluster.nodes[event.node].configuration.vrrp_instances)
    return event.trouble not in (Trouble.HAND_OVER, Trouble.ADDRESS_REMOVED)


def undone(cluster: Cluster) -> Cluster:
    """`state MASTER` with a priority below 255: keepalived waits as with ``state BACKUP``."""
    files = {}
    for name, node in cluster.nodes.items():
        instances = (replace(i, starts_as_master=i.priority == PRIORITY_OWNER) for i in node.configuration.vrrp_instances)
        files[name] = replace(node.configuration, vrrp_instances=tuple(instances))
    return cluster_of(files)


def leaves(node: str, begins: float, ends: float, real: Record) -> bool:
    """a graceful stop: keepalived lacks the addresses for up to a second in which Relevo has them."""
    stops = (edge for edge in real.edges if edge.begins and (edge.event.trouble, edge.event.node) == (Trouble.STOP, node))
    return any(stop.earliest - SLACK_S < begins and ends < stop.latest + 1 + SLACK_S for stop in stops)


def goes_on(host: Host) -> None:
    """a backup whose machine was paused: keepalived does not notice that."""
    host.paused_at = None


def renew_timers(host: Host) -> None:
    """timers at a reload: keepalived begins them anew, and its master sends an advert before the reload and one after it."""
    for router in host.director.routers.values():
        router.machine.preemption.reset()
        is_backup = router.machine.state is State.BACKUP
        anew = Order(State.BACKUP) if is_backup else Reconfigure(router.instance, router.machine.grouped)
        host.director.virtual_routers.feed(router, anew, host.simulation.now)
    host.observe()
    host.expire()


def in_any_order(ran: list[tuple[float, str]], simulated: list[str]) -> bool:
    """notify scripts: keepalived starts them all at once, so those of one moment overtake each other."""
    states = [state for _, state in ran]
    ends = [n for n in range(1, len(ran)) if ran[n][0] - ran[n - 1][0] > SLACK_S]
    return all(sorted(states[:end]) == sorted(simulated[:end]) for end in (*ends, None))


def is_of_owner(cluster: Cluster, node: str, name: str) -> bool:
    """the scripts of a sync group that starts with priority 255: keepalived runs none."""
    configuration = cluster.nodes[node].configuration
    is_owner = any(instance.priority == PRIORITY_OWNER for instance in configuration.vrrp_instances)
    return is_owner and any(group.name == name for group in configuration.sync_groups)
