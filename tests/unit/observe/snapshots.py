"""Builds snapshots of healthy nodes, and of nodes with each kind of problem."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from relevo.model.active_problem import Problem
from relevo.model.plane_state import FloodProtectionState, LimitedSource, SyncPeer, SyncRole, SyncState
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind, text_reason
from relevo.model.snapshot import (
    BalancerSnapshot,
    BgpRouteSnapshot,
    BgpSnapshot,
    CheckSnapshot,
    DirectorPeerSnapshot,
    DroppedSnapshot,
    InstanceSnapshot,
    MailSnapshot,
    MissingPeerSnapshot,
    ServerSnapshot,
    ServiceSnapshot,
    Snapshot,
    SourceSnapshot,
    TrackerSnapshot,
    UnreachableDirectorSnapshot,
    VrrpSnapshot,
    WorkerSnapshot,
)
from relevo.model.tls import Certificate

NOW = 1_800_000_000.0
LIMITED_SOURCE = LimitedSource(source="198.51.100.7", refused=9)


REFUSED = CheckSnapshot(kind="TCP_CHECK", target="x", up=False, state="DOWN", last_result="connection refused", last_at=NOW)
AWAITED = CheckSnapshot(kind="TCP_CHECK", target="x", up=True, state="unproven-up", awaited=True)
EXPIRED = Certificate(name="shop.example.com", fingerprint_sha256="ab", begins_at=NOW - 9e6, ends_at=NOW - 1)
TLS = CheckSnapshot(kind="SSL_GET", target="10.0.0.1:80", up=True, state="UP", certificate=EXPIRED)
MISSING = MissingPeerSnapshot(address="192.0.2.2", reason="", why=text_reason("no VRRP there"), since_at=NOW - 9)
BEHIND = SyncPeer(address="192.0.2.2", state="syncing", heard_at=NOW, missing_here=3, missing_there=0)


def instance(**changes: Any) -> InstanceSnapshot:
    defaults = InstanceSnapshot(
        name="VI_1", state="MASTER", reason="started", since_at=NOW - 60, interface="eth0", virtual_router_id=51, version=2,
        priority=150, base_priority=150, advert_interval_s=1.0, master_down_s=3.6, addresses=("192.0.2.80/24",), advertised=1,
        own_address="192.0.2.1", master_address="", master_priority=0,
    )  # fmt: skip
    return replace(defaults, **changes)


def server(number: int, **changes: Any) -> ServerSnapshot:
    defaults = ServerSnapshot(
        address=f"10.0.0.{number}", port=80, up=True, in_plane=True, weight=1, declared_weight=1, forwarding="NAT",
        since_at=NOW - number,
    )  # fmt: skip
    return replace(defaults, **changes)


DOWN = {"up": False, "in_plane": False, "checks": (REFUSED,)}


def service(*servers: ServerSnapshot, **changes: Any) -> ServiceSnapshot:
    defaults = ServiceSnapshot(
        name="[192.0.2.80]:tcp:80", protocol="TCP", address="192.0.2.80", port=80, scheduler="wrr", persistence_timeout_s=0,
        persistence_granularity=32, up=any(server.up for server in servers), since_at=NOW - 30, quorum=1,
        live_weight=sum(server.weight for server in servers if server.up), uses_sorry_server=False, servers=servers,
    )  # fmt: skip
    return replace(defaults, **changes)


def node(*services: ServiceSnapshot, balancer: dict[str, Any] | None = None, **changes: Any) -> Snapshot:
    defaults = Snapshot(
        version="1", router_id="node-1", pid=1, file="/etc/keepalived/keepalived.conf", started_at=NOW - 100, taken_at=NOW,
        reloaded_at=NOW - 100, workers=(WorkerSnapshot(role="vrrp", pid=2, restarts=0, since_at=NOW - 100),),
        vrrp=VrrpSnapshot(instances=(instance(),)),
        balancer=BalancerSnapshot(plane="ebpf", services=services, **(balancer or {})),
    )  # fmt: skip
    return replace(defaults, **changes)


def router(**changes: Any) -> dict[str, Any]:
    return {"vrrp": VrrpSnapshot(instances=(instance(**changes),))}


PEER = DirectorPeerSnapshot(name="node-1", services="a", table="a", heard_at=NOW)
STUCK = MailSnapshot(waiting=3, last_error="connection refused")
PRIMARY = TrackerSnapshot(kind="script", name="db", weight=0, value=1, passes_on="one_node")
REPLICA = replace(PRIMARY, value=0, fault=True, has_other_role=True)
STANDBY = {"state": "FAULT", "is_standby": True, "master_address": "192.0.2.2"}
HEALTHY = {
    "a primary": node(**router(trackers=(PRIMARY,))),
    "a replica": node(**router(**STANDBY, trackers=(REPLICA,))),
    "healthy": node(service(server(1), server(2))),
    "nothing is configured": node(vrrp=VrrpSnapshot()),
    "a backup": node(service(server(1)), **router(state="BACKUP", master_address="192.0.2.2")),
    "a server is drained": node(service(server(1), server(2, override="drain", weight=0))),
    "a server fails during maintenance": node(service(server(1), server(2, override="maint", **DOWN))),
    "a discovered server has not been checked yet": node(service(server(1, source="dns", checks=(AWAITED,)))),
    "a reversed tracker is down": node(
        **router(trackers=(TrackerSnapshot(kind="script", name="chk", weight=5, reverse=True, value=0),))
    ),
    "an email is being delivered": node(mail=MailSnapshot(waiting=1)),
    "rejected adverts have stopped": node(**router(dropped=DroppedSnapshot("192.0.2.2", "version", NOW - 5.5))),
}
ROUTE = BgpRouteSnapshot(prefix="10.9.0.0/24", announced=False, reason="flapping", detail="it is flapping", since_at=NOW - 8)
PASSED, REASON = replace(REFUSED, up=True, kind="SSL_GET"), Reason(ReasonKind.STOPPED)
PROBLEMS = {  # a snapshot, and the level, kind, text, age and suggested command of its only problem
    "a process is unresponsive": (
     node(workers=(WorkerSnapshot(role="vrrp", pid=2, restarts=0, since_at=NOW, answered=False),)),
     "critical process_unresponsive | VRRP process is not responding"),
    "the data plane fails": (node(service(server(1)), balancer={"plane_error": "Permission denied"}),
     "critical plane_failed | data plane ebpf has failed; new connections are not forwarded: Permission denied | relevo doctor"),
    "a fault, and no other node is master": (node(**router(state="FAULT", faults=("eth0 is down",))),
     "critical instance_fault | VI_1 is in FAULT state: eth0 is down, for 1 min 0 s | relevo explain VI_1"),
    "a fault, and another node is master": (node(**router(state="FAULT", faults=("eth0 is down",), master_address="192.0.2.2")),
     "warning instance_fault | VI_1 is in FAULT state: eth0 is down, for 1 min 0 s | relevo explain VI_1"),
    "no node has the role": (node(**router(state="FAULT", is_standby=True, reason="no role", trackers=(REPLICA,))),
     "critical no_node_with_role | VI_1 has no master: no role, and no other node advertises the VIPs | relevo explain VI_1"),
    "a backup has the role too": (node(**router(state="BACKUP", master_address="192.0.2.2", trackers=(PRIMARY,))),
     "critical several_nodes_with_role | VI_1 has more than one node with the role: vrrp_script db passes on this node and on "
     "192.0.2.2 | relevo explain VI_1"),
    "a replica does not answer": (node(**router(**STANDBY, trackers=(replace(REPLICA, has_other_role=False),))),
     "warning tracker_fails | VI_1 has a failed tracker: vrrp_script db failed | relevo explain VI_1"),
    "the master's local service is down": (node(**router(trackers=(replace(PRIMARY, passes_on="all_nodes", value=0),))),
     "critical tracker_fails | VI_1 has a failed tracker: vrrp_script db failed, and no other node has taken the VIPs | relevo "
     "explain VI_1"),
    "two masters": (node(**router(dropped=DroppedSnapshot("192.0.2.2", "version", NOW - 5))),
     "critical two_masters | VI_1 may have two masters (split brain): adverts from 192.0.2.2 are dropped: version | relevo "
     "explain VI_1"),
    "two masters, the other with a long advert interval": (
     node(**router(dropped=DroppedSnapshot("192.0.2.2", "interval", NOW - 105, pace_s=30.0))),
     "critical two_masters | VI_1 may have two masters (split brain): adverts from 192.0.2.2 are dropped: interval | relevo "
     "explain VI_1"),
    "all servers are down": (node(service(server(1, **DOWN))),
     "critical service_down | TCP 192.0.2.80:80 is down: 1 of 1 servers down: 10.0.0.1:80 TCP_CHECK: connection refused, for "
     "30 s | relevo explain 192.0.2.80:80"),
    "the sorry server is in use": (node(service(server(1, **DOWN), server(9, sorry=True), up=False, uses_sorry_server=True)),
     "critical service_on_sorry_server | TCP 192.0.2.80:80 is using its sorry server: 1 of 1 servers down: 10.0.0.1:80 "
     "TCP_CHECK: connection refused, for 30 s | relevo explain 192.0.2.80:80"),
    "the last server is in maintenance": (node(service(server(1, override="maint"), up=False)),
     "critical service_down | TCP 192.0.2.80:80 is down: 1 set to drain or maint, for 30 s | relevo explain 192.0.2.80:80"),
    "half of the servers are down": (node(service(server(1), server(2, **DOWN))),
     "warning servers_down | TCP 192.0.2.80:80 is degraded: 1 of 2 servers down: 10.0.0.2:80 TCP_CHECK: connection refused, "
     "for 2.0 s | relevo explain 192.0.2.80:80"),
    "the SYN challenge is active": (
     node(service(server(1),
                  flood_protection=FloodProtectionState(up=True, above=1000, since_at=NOW - 60, unverified_syns_per_s=250_000))),
     "warning under_attack | TCP 192.0.2.80:80 is under a SYN flood; the SYN challenge is active: 250000 SYNs per second from "
     "unverified clients, for 1 min 0 s | relevo explain 192.0.2.80:80"),
    "sources are above their limits": (
     node(service(server(1)), service(server(1),
                  flood_protection=FloodProtectionState(up=False, above=None, limited_sources=(LIMITED_SOURCE,)))),
     "warning sources_limited | TCP 192.0.2.80:80 is rejecting clients that exceed their connection limits: 198.51.100.7 (9 "
     "rejected) | relevo explain 192.0.2.80:80"),
    "emails are stuck": (node(mail=STUCK),
     "warning alerts_stuck | mails cannot be delivered: 3 queued: connection refused | relevo alert test"),
    "a reload was rejected": (node(reload_error="line 3: …"),
     "warning reload_rejected | /etc/keepalived/keepalived.conf was rejected at the last reload; the previous configuration is "
     "still active: line 3: … | relevo check /etc/keepalived/keepalived.conf"),
    "a discovery source does not respond": (
     node(sources=(SourceSnapshot(service="s", source="dns web", servers=1, changed_at=NOW, problem="no answer"),)),
     "warning source_unusable | dns web of s returned no usable server list: no answer"),
    "synchronisation fails": (node(balancer={"sync": SyncState(problem="eth0: no such device")}),
     "warning sync_fails | connection sync is failing; connections would be lost on failover: eth0: no such device | relevo "
     "sync status"),
    "the routing daemon is unreachable": (node(bgp=BgpSnapshot(daemon="BIRD", error="connection refused")),
     "critical routes_fail | BIRD is not accepting route updates: connection refused"),
    "the backup is unreachable": (
     node(balancer={"unreachable_directors": (
         UnreachableDirectorSnapshot(address="192.0.2.2", name="node-2", since_at=NOW - 9),)}),
     "warning peer_unreachable | peer node-2 is unreachable and may not take over if this node fails, for 9.0 s | relevo "
     "cluster status"),
    "the backup receives no adverts": (node(vrrp=VrrpSnapshot(instances=(instance(),), missing_peers=(MISSING,))),
     "warning backup_unreachable | peer 192.0.2.2 is not receiving adverts and may not take over if this node fails: no "
     "VRRP there, for 9.0 s"),
    "connections of the master are missing": (
     node(balancer={"sync": SyncState(roles=(SyncRole.BACKUP,), in_sync=False, directors=(replace(BEHIND, missing_here=0),
         *(replace(BEHIND, address=f"::{n}", state="synced", missing_here=n) for n in (0, 1))))}),
     "warning sync_incomplete | connection sync is incomplete; connections would be lost on failover now: connections from "
     "192.0.2.2, ::1 have not been received | relevo sync status"),
    "a peer is also master, and adverts are blocked": (
     node(balancer={"directors": (PEER, replace(PEER, name="node-2", masters=("VI_1",)))}, **router(since_at=NOW - 5)),
     "critical two_masters | VI_1 may have two masters (split brain): node-2 is also master, and adverts are not getting "
     "through | relevo explain VI_1"),
    "the file is empty": (node(workers=(), vrrp=VrrpSnapshot()),
     "warning nothing_configured | /etc/keepalived/keepalived.conf defines no VRRP instance, virtual server or BGP route; this "
     "node is idle | relevo check /etc/keepalived/keepalived.conf"),
    "a server certificate has expired": (node(service(server(1, checks=(TLS,)))),
     "critical certificate_expiry | certificate shop.example.com must be replaced: expired on 2027-01-15 07:59 UTC; presented by "
     "10.0.0.1:80, for 1.0 s | relevo explain 10.0.0.1:80"),
    "a script with a weight fails": (
     node(**router(trackers=(TrackerSnapshot(kind="script", name="chk", weight=-5, value=0, contribution=-5),))),
     "warning tracker_fails | VI_1 has a failed tracker: vrrp_script chk failed | relevo explain VI_1"),
    "nodes have different services": (node(balancer={"directors": (PEER, replace(PEER, name="node-2", services="b"))}),
     "warning directors_differ | peer node-2 has different settings from this node: virtual_server | relevo cluster status"),
}  # fmt: skip
# The remaining kinds cannot be derived from the snapshot; components raise them.
PROBLEMS |= {
    f"raised: {kind}": (
        node(raised_problems=(Problem.of(Level.WARNING, kind, "it", "no room"),)),
        f"warning {kind} | it {kind.sentence}: no room",
    )
    for kind in Kind
    if kind not in {expected.split()[1] for _, expected in PROBLEMS.values()}
}

SHOWN = node(service(server(1), server(2)), service(server(3), address="192.0.2.81"))
