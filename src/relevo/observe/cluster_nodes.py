"""The nodes of the cluster with their roles, as far as this node knows them.

With ``directors``, each peer reports its own state. Without it, only the sender of adverts, unicast peers that reject adverts,
and connection sync peers are known.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from relevo.model.problem_kinds import Kind
from relevo.model.readiness import MAX_NAME, LocalService, LocalServiceState
from relevo.model.reason import Reason
from relevo.model.snapshot import DirectorPeerSnapshot, Snapshot
from relevo.model.vrrp_state import VrrpState
from relevo.node.cluster.local_service import local_service
from relevo.non_utf8 import truncate


class Role(enum.StrEnum):
    MASTER = "MASTER"
    """The node is master of at least one VRRP instance."""
    BACKUP = "BACKUP"
    FAULT = "FAULT"
    ACTIVE = "ACTIVE"
    """The node has no VRRP instance, and receives traffic."""
    STANDBY = "STANDBY"
    """The node has another role than the VIPs follow, or it has no VRRP instance and announces none of its BGP routes."""
    UNREACHABLE = "UNREACHABLE"
    UNKNOWN = "UNKNOWN"


class Node(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    """The ``router_id`` or, if that is unknown, the address."""
    address: str = ""
    """Empty for this node."""
    role: Role
    masters: tuple[str, ...] = ()
    """The VRRP instances of which the node is master."""
    since_at: float | None = None
    """When the node assumed its role, if that is known."""
    rate: float | None = None
    """New connections per second, if they are known."""
    report: DirectorPeerSnapshot | None = None
    """The last hello of a reachable peer."""
    service: LocalService | None = None
    maintenance: tuple[str, ...] = ()
    """What ``relevo failover --keep`` holds on the node."""

    @property
    def is_local(self) -> bool:
        return not self.address

    def is_master_of(self, instance: str) -> bool:
        return instance in self.masters or truncate(instance, MAX_NAME) in self.masters


def cluster_nodes(snapshot: Snapshot) -> list[Node]:
    """Return the known nodes, this one first."""
    peers = {report.address: _reporting_peer(report, snapshot) for report in snapshot.balancer.directors[1:]}
    for lost in snapshot.balancer.unreachable_directors:  # a peer is in both lists for a moment after its last hello
        name = lost.name or lost.address
        node = Node(name=name, address=lost.address, role=Role.UNREACHABLE, since_at=lost.since_at)
        peers[lost.address] = replace(node, maintenance=lost.maintenance)
    for master in _advertising_masters(snapshot):
        # Adverts and hellos may come from different addresses of one node.
        is_listed = any(peer.report and all(map(peer.is_master_of, master.masters)) for peer in peers.values())
        known = peers.get(master.address)
        if known is not None:  # adverts are more recent than hellos, and a keepalived peer sends no hellos
            masters = known.masters if is_listed else master.masters
            peers[master.address] = replace(known, role=Role.MASTER, masters=masters, since_at=None)
        elif not snapshot.balancer.directors[1:]:
            peers[master.address] = master
    if not snapshot.balancer.directors:
        peers = {peer.address: peer for peer in _other_peers(snapshot)} | peers
    return [_local_node(snapshot), *peers.values()]


def _local_node(snapshot: Snapshot) -> Node:
    instances, routes, rates = snapshot.vrrp.instances, snapshot.bgp.routes, snapshot.balancer.rates
    node = Node(name=snapshot.router_id, role=Role.UNKNOWN, rate=rates.connections if rates else None)
    node = replace(node, service=local_service(snapshot), maintenance=snapshot.maintenance)
    for role in (Role.MASTER, Role.FAULT, Role.BACKUP, Role.STANDBY):
        if members := [instance for instance in instances if instance.display_state == role]:
            masters = tuple(member.name for member in members if role is Role.MASTER)
            return replace(node, role=role, masters=masters, since_at=max(member.since_at for member in members))
    if instances or not all(worker.answered for worker in snapshot.workers):
        return node
    return replace(node, role=Role.STANDBY if routes and not any(route.announced for route in routes) else Role.ACTIVE)


def _reporting_peer(report: DirectorPeerSnapshot, snapshot: Snapshot) -> Node:
    # A hello from before a takeover by this node still lists the instance, which would look like a split brain.
    instances = snapshot.vrrp.instances
    taken = {
        truncate(each.name, MAX_NAME) for each in instances if each.state == VrrpState.MASTER and each.since_at > report.heard_at
    }
    masters = tuple(name for name in report.masters if name not in taken)
    service = report.readiness.service if report.readiness else None
    if masters:
        role = Role.MASTER
    elif is_in_fault(report):
        role = Role.FAULT
    elif service is not None and service.lacks_role:
        role = Role.STANDBY if service.state == LocalServiceState.OTHER_ROLE else Role.FAULT
    elif report.masters or not report.level:
        role = Role.UNKNOWN
    elif instances:
        role = Role.BACKUP
    else:
        role = Role.STANDBY if snapshot.bgp.routes and not report.routes else Role.ACTIVE
    rate = report.rate if report.rate_known else None
    node = Node(name=report.name, address=report.address, role=role, masters=masters, rate=rate, report=report, service=service)
    return replace(node, maintenance=report.maintenance)


def is_in_fault(report: DirectorPeerSnapshot) -> bool:
    """Whether the worst problem of a peer is an instance in FAULT state on that peer."""
    worst = report.why
    if not worst:
        return False
    return _mentions(worst, Kind.INSTANCE_FAULT) and not _mentions(worst, Kind.PEER_CRITICAL)


def _mentions(reason: Reason, kind: str) -> bool:
    return reason.kind == kind or any(isinstance(value, Reason) and _mentions(value, kind) for value in reason.values)


def _advertising_masters(snapshot: Snapshot) -> Iterator[Node]:
    by_address: dict[str, list[str]] = {}
    for instance in snapshot.vrrp.instances:
        if instance.state != VrrpState.MASTER and instance.master_address:
            by_address.setdefault(instance.master_address, []).append(instance.name)
    for address, names in by_address.items():
        yield Node(name=address, address=address, role=Role.MASTER, masters=tuple(names))


def _other_peers(snapshot: Snapshot) -> Iterator[Node]:
    sync = snapshot.balancer.sync
    for peer in sync.directors if sync else ():
        yield Node(name=peer.address, address=peer.address, role=Role.UNKNOWN)
    for missing in snapshot.vrrp.missing_peers:
        yield Node(name=missing.address, address=missing.address, role=Role.UNREACHABLE, since_at=missing.since_at)
