"""Intended differences from keepalived. docs/reference/keepalived-differences.md has a row for each."""

from __future__ import annotations

from msgspec.structs import replace

from relevo.fsm.vrrp import GroupCommand, Reconfigure, State
from relevo.model.vrrp import PRIORITY_OWNER
from relevo.sim.build_cluster import build_cluster
from relevo.sim.cluster_description import Cluster
from relevo.sim.fault_events import Event, Fault
from relevo.sim.host import Host
from tests.interop.failover_differential.real_cluster import TOLERANCE_S, Record

QUEUED_S = 3.0
"""How long the kernel queues a packet while it resolves a neighbour (arp(7), mcast_solicit)."""


def is_comparable(event: Event, cluster: Cluster) -> bool:
    """Whether both programs handle an event alike.

    They do not for a VIP removed by another program, a short carrier loss with unicast peers, or a planned failover, which
    keepalived does not have.
    """
    if event.trouble is Fault.LINK_DOWN and event.lasts_s < QUEUED_S:
        return not any(instance.unicast_peers for instance in cluster.nodes[event.node].configuration.vrrp_instances)
    return event.trouble not in (Fault.HAND_OVER, Fault.ADDRESS_REMOVED)


def as_keepalived(cluster: Cluster) -> Cluster:
    """Return the cluster as keepalived runs it: `state MASTER` with a priority below 255 waits like ``state BACKUP``."""
    files = {}
    for name, node in cluster.nodes.items():
        instances = (replace(i, starts_as_master=i.priority == PRIORITY_OWNER) for i in node.configuration.vrrp_instances)
        files[name] = replace(node.configuration, vrrp_instances=tuple(instances))
    return build_cluster(files)


def is_graceful_stop(node: str, begins: float, ends: float, real: Record) -> bool:
    """Whether an interval is part of a graceful stop, in which keepalived releases the VIPs up to a second before Relevo."""
    stops = (edge for edge in real.edges if edge.begins and (edge.event.trouble, edge.event.node) == (Fault.STOP, node))
    return any(stop.earliest - TOLERANCE_S < begins and ends < stop.latest + 1 + TOLERANCE_S for stop in stops)


def ignore_pause(host: Host) -> None:
    """Hide a pause of the host from a simulated backup, because keepalived does not detect it."""
    host.paused_at = None


def renew_timers(host: Host) -> None:
    """Restart the timers as keepalived does on a reload. Its master also sends an advert before and after the reload."""
    for router in host.engine.routers.values():
        router.machine.preemption.reset()
        is_backup = router.machine.state is State.BACKUP
        event = GroupCommand(State.BACKUP) if is_backup else Reconfigure(router.instance, router.machine.grouped)
        host.engine.virtual_routers.feed(router, event, host.simulation.now)
    host.observe()
    host.expire()


def in_any_order(ran: list[tuple[float, str]], simulated: list[str]) -> bool:
    """Whether the notify scripts match apart from their order. keepalived starts simultaneous ones concurrently."""
    states = [state for _, state in ran]
    ends = [n for n in range(1, len(ran)) if ran[n][0] - ran[n - 1][0] > TOLERANCE_S]
    return all(sorted(states[:end]) == sorted(simulated[:end]) for end in (*ends, None))


def is_owner_group(cluster: Cluster, node: str, name: str) -> bool:
    """Whether this is a sync group that starts with priority 255, for which keepalived runs no scripts."""
    configuration = cluster.nodes[node].configuration
    is_owner = any(instance.priority == PRIORITY_OWNER for instance in configuration.vrrp_instances)
    return is_owner and any(group.name == name for group in configuration.sync_groups)
