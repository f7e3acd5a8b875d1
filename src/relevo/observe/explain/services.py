"""Explains a virtual server: where its traffic goes, and any local cause of unanswered requests.

DOWN for 12 s: total server weight 0, quorum 1.             state
The sorry server receives the traffic.                      destination of traffic
The data plane has failed: …                                flood protection, socket, data plane, firewall
2 of 2 servers receive no new connections: …                idle servers, each with its reason
"""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_address

from relevo.model.plane_name import PlaneName
from relevo.model.plane_state import FloodProtectionState
from relevo.model.reason import Reason, ReasonKind, join_reasons, text_reason
from relevo.model.server_states import ServiceStatus
from relevo.model.service_names import server_label
from relevo.model.snapshot import BalancerSnapshot, InstanceSnapshot, ServiceSnapshot, Snapshot
from relevo.model.tracker_kinds import TrackerKind
from relevo.model.vrrp_state import VrrpState
from relevo.node.cluster.backup_readiness import vips_of
from relevo.observe.explain.sentence import RECENT_S, Sentence
from relevo.observe.health import MAX_LISTED
from relevo.observe.server_remarks import idle_reason
from relevo.observe.wording import format_duration


def service(virtual: ServiceSnapshot, balancer: BalancerSnapshot, now: float) -> Iterator[Sentence]:
    values = {"state": virtual.state, "weight": virtual.live_weight, "quorum": virtual.quorum}
    if virtual.up and virtual.state is not ServiceStatus.UP:
        yield Sentence("{state}, although it has quorum: total server weight {weight}, quorum {quorum}.", **values)
    else:
        time = format_duration(now - virtual.since_at)
        yield Sentence("{state} for {time}: total server weight {weight}, quorum {quorum}.", time=time, **values)
    yield from _traffic_destination(virtual)
    if virtual.flood_protection is not None:
        yield from _flood_protection(virtual.flood_protection, now)
    if virtual.listen_error:
        yield Sentence("It is not listening: {reason}.", reason=virtual.listen_error)
    if balancer.plane_error:
        yield Sentence("The data plane has failed: {reason}.", reason=balancer.plane_error)
    if filtered := firewall(balancer, now):
        yield filtered
    yield from _idle_servers(virtual, now)


def _traffic_destination(virtual: ServiceSnapshot) -> Iterator[Sentence]:
    if virtual.awaiting_checks:
        yield Sentence("It accepts no connections until the first health check results are available.")
    if writer := virtual.writer:
        yield Sentence("Only the writer, {server}, receives connections (single_writer).", server=server_label(writer))
    elif virtual.no_writer:
        yield Sentence("It has no writer: {reason}.", reason=virtual.no_writer)
    elif virtual.single_writer:
        yield Sentence("It has no writer until exactly one server passes its checks (single_writer).")
    elif virtual.uses_backup_servers:
        yield Sentence("The backup servers receive the traffic until enough primary servers have recovered.")
    elif virtual.uses_sorry_server:
        yield Sentence("The sorry server receives the traffic.")
    elif not virtual.up and any(real.gets_connections for real in virtual.servers):
        yield Sentence("The remaining servers receive the traffic because there is no sorry server.")
    elif not virtual.up:
        yield Sentence("No server is available to clients, and there is no sorry server.")


def _idle_servers(virtual: ServiceSnapshot, now: float) -> Iterator[Sentence]:
    servers = virtual.real_servers
    idle = [real for real in servers if real.unused or not real.gets_connections]
    if not idle:
        return
    named = [Reason(ReasonKind.SUBJECT, (server_label(real), idle_reason(real, now))) for real in idle[:MAX_LISTED]]
    if len(idle) > MAX_LISTED:
        named.append(text_reason("…"))
    yield Sentence(
        "{count} of {all} servers receive no new connections: {named}.",
        count=len(idle),
        all=len(servers),
        named=join_reasons(named),
    )


def _flood_protection(protection: FloodProtectionState, now: float) -> Iterator[Sentence]:
    rate = protection.unverified_syns_per_s
    if protection.since_at is not None:
        yield Sentence(
            "The SYN challenge has been active for {time}; unverified clients are sending {rate} SYNs per second.",
            time=format_duration(now - protection.since_at),
            rate=rate,
        )
    elif protection.above is not None:
        yield Sentence(
            "The SYN challenge activates above {above} SYNs per second from unverified clients; the current rate is {rate}.",
            above=protection.above,
            rate=rate,
        )
    if protection.limited_sources:
        named = ", ".join(limited_source.source for limited_source in protection.limited_sources)
        yield Sentence("New connections from sources that exceed their limits are rejected; top sources: {named}.", named=named)


def firewall(balancer: BalancerSnapshot, now: float) -> Sentence | None:
    """Report drops by the host firewall. The data plane does not count them per client or per service."""
    count = balancer.packets.get("drop_filtered")
    if not count:
        return None
    if balancer.filtered_at is None:
        return Sentence(
            "The host firewall has dropped new connections at an unknown time (packets dropped: {count}).", count=count
        )
    values = {"count": count, "time": format_duration(now - balancer.filtered_at)}
    if is_filtering(balancer, now):
        return Sentence(
            "The host firewall is dropping new connections, not necessarily to this service (packets dropped: {count}, "
            "most recently {time} ago); see nft list ruleset.",
            **values,
        )
    return Sentence("The host firewall has dropped no new connections for {time} (packets dropped earlier: {count}).", **values)


def is_filtering(balancer: BalancerSnapshot, now: float) -> bool:
    """Whether the host firewall dropped a first packet recently enough to explain an unanswered client."""
    return balancer.filtered_at is not None and now - balancer.filtered_at < RECENT_S


def not_master_here(snapshot: Snapshot, virtual: ServiceSnapshot) -> Iterator[Sentence]:
    """Explain why a healthy service receives no traffic on this node."""
    if (router := inactive_instance(snapshot, virtual.address)) is not None:
        yield Sentence(
            "This node receives no client traffic because {name} is in {state} state.", name=router.name, state=router.state
        )


def keeps_vip_without_servers(snapshot: Snapshot, virtual: ServiceSnapshot) -> Iterator[Sentence]:
    """Explain why no peer takes over when the only servers are on this node. Their failure says nothing about the peer's."""
    if virtual.up or virtual.awaiting_checks or not virtual.real_servers:
        return
    for router in snapshot.vrrp.instances:
        if router.state != VrrpState.MASTER or virtual.address not in vips_of((router,)):
            continue
        is_tracked = any(tracker.kind == TrackerKind.VIRTUAL_SERVER for tracker in router.trackers)
        addresses = {real.address for real in virtual.real_servers} - {router.own_address, virtual.address}
        if not is_tracked and all(ip_address(address).is_loopback for address in addresses):
            yield Sentence(
                "The VIP stays on this node. To move it when its own servers fail, add track_virtual_server to {name}.",
                name=router.name,
            )


def inactive_instance(snapshot: Snapshot, address: str) -> InstanceSnapshot | None:
    """Return the VRRP instance that holds an address, if this node is not its master."""
    for router in snapshot.vrrp.instances:
        if router.state != VrrpState.MASTER and address in vips_of((router,)):
            return router
    return None


def unmanaged_service(balancer: BalancerSnapshot) -> Iterator[Sentence]:
    """Explain a service that is in the data plane but not in the configuration."""
    yield Sentence("It is not in the configuration, so its servers are not health-checked; list them with relevo ipvsadm -L -n.")
    if balancer.plane == PlaneName.IPVS:
        yield Sentence("It exists only in the kernel's IPVS table, and a reload does not change it.")
    else:
        yield Sentence("It was added with relevo ipvsadm and is lost when the daemon or the balancer process restarts.")
