"""Compares the virtual servers that this node could serve as master with those that its peers could serve.

Only a known failure counts. A virtual server whose checks are pending or suspended is not reported as unserved, and one that
fails on both nodes is no reason to prefer either node.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from relevo.model.problem_kinds import Kind, Level
from relevo.model.readiness import (
    FILTER_BYTES,
    FROM_TEXT,
    MAX_MASTERS,
    MAX_NAME,
    MAX_UNSERVED,
    Attachment,
    CheckedPort,
    LocalServiceState,
    Readiness,
    Section,
)
from relevo.model.reason import Reason, ReasonKind, join_reasons, text_reason
from relevo.model.server_states import ServiceStatus
from relevo.model.service_names import title
from relevo.model.snapshot import DirectorPeerSnapshot, InstanceSnapshot, ServiceSnapshot, Snapshot
from relevo.model.vrrp_state import VrrpState, router_number
from relevo.node.cluster.local_service import local_service, state_of, takeover_obstacle
from relevo.non_utf8 import truncate

COMPARISON_DELAY_S: Final = 2.0
"""For this long after a reload, a snapshot may still have the comparison of the previous configuration."""
_RISKS: Final = (Kind.SEVERAL_WRITERS, Kind.WRITER_NOT_CHECKED)
"""Critical problems during which clients are served."""


# -- this node --------------------------------------------------------------------------------------------------------


def readiness_of(snapshot: Snapshot) -> Readiness | None:
    """Return the report for this node's hellos; ``None`` if the state of its virtual servers is unknown."""
    if snapshot.missing_reason("balancer"):
        return None
    unserved = _unserved(snapshot)
    return Readiness(
        unserved=len(unserved),
        digests=tuple(map(_digest, unserved[:MAX_UNSERVED])),
        routed=snapshot.host.routed,
        maintenance=tuple(truncate(name, MAX_NAME) for name in snapshot.maintenance[:MAX_MASTERS]),
        configured=_configured(snapshot),
        needs_script=tuple(map(_digest, _needing_script(snapshot)[:MAX_UNSERVED])),
        restricted=tuple(map(_digest_of_title, snapshot.host.restricted[:MAX_UNSERVED])),
        service=local_service(snapshot),
        obstacle=takeover_obstacle(snapshot),
        attached=_router_numbers(snapshot, Attachment.ATTACHED, as_master=True) if snapshot.attachments else None,
        no_provider=_router_numbers(snapshot, Attachment.UNKNOWN, as_master=False),
        open_ports=tuple(_digest_of_title(port.name) for port in snapshot.checked_ports if port.is_open),
        closed_ports=tuple(_digest_of_title(port.name) for port in snapshot.checked_ports if port.obstacle),
    )


def _router_numbers(snapshot: Snapshot, attachment: Attachment, *, as_master: bool) -> tuple[int, ...]:
    instances = (each for each in snapshot.vrrp.instances if snapshot.attachments.get(each.name) == attachment)
    return tuple(sorted({_number_of(each) for each in instances if (each.state == VrrpState.MASTER) is as_master}))


def _number_of(instance: InstanceSnapshot) -> int:
    return router_number(instance.virtual_router_id, instance.ordinal)


def obstacle(service: ServiceSnapshot, snapshot: Snapshot) -> Reason | None:
    """Return why this host would serve no remote client. A site needs no default route if none of its nodes has one."""
    host = snapshot.host
    if host.obstacles and (text := host.obstacles.get(title(service))):
        return text_reason(text)
    version = 6 if ":" in service.address else 4
    for peer in snapshot.balancer.directors[1:] if host.unrouted else ():
        if peer.readiness and version in peer.readiness.routed and title(service) in host.unrouted:
            return Reason(ReasonKind.NO_DEFAULT_ROUTE, (f"IPv{version}", peer.name))
    return None


def wrongly_closed_ports(snapshot: Snapshot) -> Iterator[tuple[CheckedPort, Reason]]:
    """Yield the checked ports that have an obstacle on this node, and are open on a peer or have been open here."""
    for port in snapshot.checked_ports:
        digest = _digest_of_title(port.name)
        peers = [peer.name for peer in snapshot.balancer.directors[1:] if peer.readiness and digest in peer.readiness.open_ports]
        if port.obstacle and peers:
            yield port, Reason(ReasonKind.OPEN_ON_PEER, (port.obstacle, peers[0]))
        elif port.obstacle and port.was_open:
            yield port, Reason(ReasonKind.WAS_OPEN, (port.obstacle,))


def vips_of(instances: Iterable[InstanceSnapshot]) -> set[str]:
    return {address.partition("/")[0] for instance in instances for address in instance.addresses}


def _is_unserved(service: ServiceSnapshot, snapshot: Snapshot) -> bool:
    if snapshot.balancer.plane_error or obstacle(service, snapshot):
        return True
    if service.state is ServiceStatus.UP or service.critical_problem in _RISKS:
        return False
    return not service.awaiting_checks and not service.is_suspended


def _unserved(snapshot: Snapshot) -> list[ServiceSnapshot]:
    return [service for service in snapshot.balancer.services if _is_unserved(service, snapshot)]


def _needing_script(snapshot: Snapshot) -> list[ServiceSnapshot]:
    """Return the services with an obstacle that no notify script has been seen to remove."""
    names = snapshot.host.obstacles_before_script.keys() - snapshot.host.cleared_by_script
    return [service for service in snapshot.balancer.services if title(service) in names] if names else []


def _digest(service: ServiceSnapshot) -> int:
    return _digest_of_title(title(service))


def _digest_of_title(name: str) -> int:
    return zlib.crc32(name.encode(errors="replace"))


def _configured(snapshot: Snapshot) -> bytes:
    if snapshot.missing_reason("vrrp"):
        return b""
    bits = 0
    for name in (*map(title, snapshot.balancer.services), *vips_of(snapshot.vrrp.instances)):
        bits |= _filter_bits(name)
    return bits.to_bytes(FILTER_BYTES)


def _filter_bits(name: str) -> int:
    """Return the two bits that represent a name in ``Readiness.configured``."""
    first, second = divmod(_digest_of_title(name), 1 << 16)
    return 1 << first % (8 * FILTER_BYTES) | 1 << second % (8 * FILTER_BYTES)


# -- planned failover -------------------------------------------------------------------------------------------------


def unserved_only_by(peer: DirectorPeerSnapshot, services: Sequence[ServiceSnapshot], snapshot: Snapshot) -> Reason | None:
    """Name those of the services that this node could serve, and the peer could not."""
    report = peer.readiness
    if report is None or not (report.unserved or report.restricted):
        return None
    served = [service for service in services if not _is_unserved(service, snapshot)]
    if names := [title(service) for service in served if _digest(service) in report.digests]:
        return text_reason(", ".join(names))
    if names := _restricted_only_by(report, served, snapshot):
        return Reason(ReasonKind.ADMITS_FEW, (", ".join(names),))
    is_truncated = report.unserved > len(report.digests)
    if served and is_truncated and report.unserved > len(_unserved(snapshot)):
        return Reason(ReasonKind.MORE_SERVICES, (str(report.unserved),))
    return None


def ports_closed_only_on(peer: DirectorPeerSnapshot, vips: Collection[str], snapshot: Snapshot) -> Reason | None:
    """Name the checked ports of these VIPs that are open on this node, and have an obstacle on the peer."""
    closed = peer.readiness.closed_ports if peer.readiness else ()
    open_here = (port.name for port in snapshot.checked_ports if port.is_open and port.vip in vips)
    names = [name for name in open_here if _digest_of_title(name) in closed]
    return text_reason(", ".join(names)) if names else None


def _restricted_only_by(report: Readiness, served: Sequence[ServiceSnapshot], snapshot: Snapshot) -> list[str]:
    """An allow list is intended if the master has one too. On a backup alone, it is a closed port with a few trusted hosts."""
    held = vips_of(router for router in snapshot.vrrp.instances if router.state == VrrpState.MASTER)
    restricted = (title(service) for service in served if service.address in held and _digest(service) in report.restricted)
    return [name for name in restricted if name not in snapshot.host.restricted]


def failover_objection(snapshot: Snapshot, members: Sequence[InstanceSnapshot]) -> Reason | None:
    """Return why these instances should not move to the peer that would take them over."""
    others = vips_of(snapshot.vrrp.instances) - vips_of(members)
    services = [service for service in snapshot.balancer.services if service.address not in others]
    peers = snapshot.balancer.directors[1:]
    for member in members:
        successors = [peer for peer in peers if peer.address == member.successor]
        if reason := _without_provider(successors or peers, member) or _without_service(successors or peers, member):
            return reason
        if reason := objection_to_all(successors or peers, member.name, services, snapshot, vips_of(members)):
            return reason
        # The heartbeats of an instance with other VIPs are not matched, so that peer may outrank the successor.
        vips = vips_of((member,))
        for peer in peers:
            if len(_missing_from(peer, vips)) < len(vips) and (reason := _unconfigured(peer, vips, (), snapshot)):
                return reason
    return None


def _without_provider(peers: Sequence[DirectorPeerSnapshot], member: InstanceSnapshot) -> Reason | None:
    names = [peer.name for peer in peers if peer.readiness and _number_of(member) in peer.readiness.no_provider]
    return Reason(ReasonKind.PEER_LACKS_PROVIDER, (", ".join(names),)) if names and len(names) == len(peers) else None


def _without_service(peers: Sequence[DirectorPeerSnapshot], member: InstanceSnapshot) -> Reason | None:
    """A failed tracker with a weight only lowers the priority of a peer, which would therefore take over."""
    working = {truncate(tracker.name, MAX_NAME) for tracker in member.trackers if state_of(tracker) is LocalServiceState.UP}
    reasons = []
    for peer in peers:
        service = peer.readiness.service if peer.readiness else None
        if service is None or service.state != LocalServiceState.DOWN or service.name not in working:
            return None
        reasons.append(Reason(ReasonKind.FAILS_ONLY_ON_PEER, (service.name, peer.name)))
    return join_reasons(reasons) if reasons else None


def objection_to_all(
    peers: Sequence[DirectorPeerSnapshot],
    name: str,
    services: Sequence[ServiceSnapshot],
    snapshot: Snapshot,
    vips: Collection[str] = (),
) -> Reason | None:
    """Return why each of these peers should not take over an instance or the routes; ``None`` if one of them may."""
    reasons = []
    for peer in peers:
        if reason := _objection(peer, name, services, snapshot) or _unconfigured(peer, vips, services, snapshot):
            reasons.append(reason)
        elif closed := ports_closed_only_on(peer, vips, snapshot):
            reasons.append(Reason(ReasonKind.PEER_CANNOT_SERVE_THESE, (peer.name, closed)))
    return join_reasons(reasons) if peers and len(reasons) == len(peers) else None


def _objection(peer: DirectorPeerSnapshot, name: str, services: Sequence[ServiceSnapshot], snapshot: Snapshot) -> Reason | None:
    if truncate(name, MAX_NAME) in peer.maintenance:
        return Reason(ReasonKind.PEER_IN_MAINTENANCE, (peer.name,))
    if unserved := unserved_only_by(peer, services, snapshot):
        return Reason(ReasonKind.PEER_CANNOT_SERVE_THESE, (peer.name, unserved))
    if obstructed := _left_to_script(peer, services, snapshot):
        return Reason(ReasonKind.PEER_NEEDS_SCRIPT, (peer.name, text_reason(", ".join(obstructed))))
    if _is_critical_without_report(peer) and not _unserved(snapshot):
        return Reason(ReasonKind.PEER_HAS_CRITICAL, (peer.name, peer.worst))
    return None


def _left_to_script(peer: DirectorPeerSnapshot, services: Sequence[ServiceSnapshot], snapshot: Snapshot) -> list[str]:
    """Name the working services that need the peer's notify script, unless this node's own script has done that work."""
    digests = peer.readiness.needs_script if peer.readiness else ()
    working = (service for service in services if _digest(service) in digests and not _is_unserved(service, snapshot))
    return [name for name in map(title, working) if name not in snapshot.host.cleared_by_script]


def _unconfigured(
    peer: DirectorPeerSnapshot, vips: Collection[str], services: Sequence[ServiceSnapshot], snapshot: Snapshot
) -> Reason | None:
    """Name those of the VIPs, and of the working services on them, that the peer's configuration lacks."""
    # Equal settings may have different names: only one data plane has a single service for a port range.
    sections, names = peer.differs_in or (), []
    if Section.VIRTUAL_IPADDRESS in sections:
        names += sorted(vips)
    if Section.VIRTUAL_SERVER in sections:
        names += [title(service) for service in services if service.address in vips and not _is_unserved(service, snapshot)]
    missing = _missing_from(peer, names)
    return Reason(ReasonKind.PEER_CANNOT_SERVE_THESE, (peer.name, text_reason(", ".join(missing)))) if missing else None


def _missing_from(peer: DirectorPeerSnapshot, names: Iterable[str]) -> list[str]:
    if peer.readiness is None or not peer.readiness.configured:
        return []
    configured = int.from_bytes(peer.readiness.configured)
    return [name for name in names if _filter_bits(name) & ~configured]


def _is_critical_without_report(peer: DirectorPeerSnapshot) -> bool:
    """A peer whose balancer does not respond reports only the level of its worst problem."""
    return peer.readiness is None and peer.level == Level.CRITICAL


# -- preemption after a start -----------------------------------------------------------------------------------------


def may_preempt(snapshot: Snapshot) -> bool:
    """Whether a starting node may preempt: it has passed its first checks, or the master is not known to be better."""
    if snapshot.missing_reason("vrrp", "balancer") or not snapshot.balancer.services:
        return False
    services, peers = snapshot.balancer.services, snapshot.balancer.directors[1:]
    if snapshot.balancer.unreachable_directors and not peers:  # without hellos, VRRP alone decides
        return True
    passed = [service for service in services if _has_passed(service, snapshot)]
    pending = set(map(_digest, services)) - set(map(_digest, passed))
    for master in (peer for peer in peers if peer.masters):
        if _is_critical_without_report(master) or unserved_only_by(master, passed, snapshot):
            return True
        if master.readiness is None:
            continue
        if master.readiness.unserved > len(master.readiness.digests):
            return True
        pending.difference_update(master.readiness.digests)
    return not pending


def equals_its_peers(snapshot: Snapshot) -> bool:
    """Whether the configuration is known to equal that of every peer that is up, and there is one."""
    peers = snapshot.balancer.directors[1:]
    if not peers or snapshot.taken_at - snapshot.reloaded_at < COMPARISON_DELAY_S:
        return False
    return all(peer.differs_in is not None and FROM_TEXT.isdisjoint(peer.differs_in) for peer in peers)


def differs_from_healthy_master(snapshot: Snapshot) -> bool:
    """A master that was added since is not in this node's ``directors``. The peers that accept it then stand for it."""
    peers = snapshot.balancer.directors[1:]
    healthy = [peer for peer in peers if peer.level != Level.CRITICAL]
    if not any(peer.masters for peer in peers):
        return any(Section.DIRECTORS in (peer.differs_in or ()) for peer in healthy)
    return any(not FROM_TEXT.isdisjoint(peer.differs_in or ()) for peer in healthy if peer.masters)


def _has_passed(service: ServiceSnapshot, snapshot: Snapshot) -> bool:
    """Without ``alpha``, a server is in use before its first result, and until its last retry has failed."""
    if service.awaiting_checks or _is_unserved(service, snapshot):
        return False
    checks = (check for server in service.real_servers if server.up and not server.is_disabled for check in server.checks)
    return not any(check.awaited or (check.up and check.failures) for check in checks)
