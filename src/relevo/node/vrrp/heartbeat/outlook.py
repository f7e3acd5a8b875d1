"""Predicts the next failover of an instance for ``relevo explain``, ``relevo failover`` and the dashboard."""

from __future__ import annotations

from typing import NamedTuple

from relevo.fsm.evidence import detection_s
from relevo.fsm.heartbeat import LOST_AFTER_S
from relevo.fsm.vrrp import timers
from relevo.model.configuration import Directors
from relevo.model.reason import Reason, ReasonKind, join_reasons
from relevo.node.vrrp.heartbeat.failover import HeartbeatFailover
from relevo.node.vrrp.heartbeat.peer_instances import PeerInstance
from relevo.node.vrrp.peer_probes import PeerProbes
from relevo.node.vrrp.router import Router
from relevo.wire.vrrp import address_rank


class Outlook(NamedTuple):
    takeover_s: float
    """The longest time from a crash of the master to the takeover or, with fencing, to the start of the script."""
    takeover_by: str
    """``vrrp``, ``heartbeats`` or ``fencing``."""
    no_successor: Reason | None = None
    """Why no peer can take over from this master; ``None`` if one can, or if that is unknown."""
    successor: str = ""
    """The peer that would take over from this master, if that is known."""


def outlook(router: Router, failover: HeartbeatFailover, declared: Directors, probes: PeerProbes, now: float) -> Outlook:
    machine, instance = router.machine, router.instance
    others = failover.evidence.by_instance.get(instance.name, [])
    down_s = machine.master_down_s()
    no_successor = _no_successor(router, others, declared, probes, now) if machine.has_addresses else None
    successor = ""
    if machine.has_addresses:
        backups = (other for other in others if other.peer.is_alive and other.status.priority and not other.status.has_given_up)
        other = max(backups, key=lambda backup: (backup.status.priority, address_rank(backup.peer.address)), default=None)
        if other is not None:
            successor = other.peer.address
            adverts = instance.down_timer_adverts
            down_s = timers.master_down_s(instance.version, other.status.priority, instance.advert_interval_s, adverts)
    else:
        other = next((other for other in others if other.is_master), None)
    if other is None:
        return Outlook(down_s, "vrrp", no_successor)
    if declared.fence is not None:
        return Outlook(max(down_s, _turn_begins_s(other, failover, declared)), "fencing", no_successor, successor)
    early_s = max(LOST_AFTER_S, detection_s(instance, declared))
    if other.peer.is_on_time and failover.network.can_probe(other) and early_s < down_s:
        return Outlook(early_s, "heartbeats", no_successor, successor)
    return Outlook(down_s, "vrrp", no_successor, successor)


def has_foreign_master(router: Router, failover: HeartbeatFailover, declared: Directors, now: float) -> bool:
    """Whether the heartbeats of all peers show that the master is none of the nodes. A ``unicast_peer`` is meant to take part."""
    master, _ = router.current_master(now)
    if not master or router.machine.has_addresses or not declared.addresses or master in router.instance.unicast_peers:
        return False
    alive = [other for other in failover.evidence.by_instance.get(router.instance.name, []) if other.peer.is_alive]
    is_peer = any(other.status.master or other.status.source == master for other in alive)
    return len(alive) >= len(declared.addresses) - 1 and not is_peer


def _turn_begins_s(other: PeerInstance, failover: HeartbeatFailover, declared: Directors) -> float:
    """Return the wait for the turn to fence, which applies only if both nodes are master of an instance."""
    others = failover.evidence.others
    shared = [each for each in others if each.peer is other.peer]
    if not (any(each.is_master for each in shared) and any(each.router.machine.has_addresses for each in shared)):
        return 0.0
    possibly_own = set(declared.addresses) - {each.peer.address for each in others}
    return max(map(failover.fencing.turn_begins_s, [other.peer.address] if other.is_master else possibly_own), default=0.0)


def _no_successor(
    router: Router, others: list[PeerInstance], declared: Directors, probes: PeerProbes, now: float
) -> Reason | None:
    """Return the blocker of each peer, if every peer has one. ``directors`` includes this node, which has none."""
    alive = {other.peer.address: other for other in others if other.peer.is_alive}
    unicast = [address for address in router.instance.unicast_peers if address != router.machine.own_address]
    blockers: list[Reason] = []
    for address in declared.addresses or unicast:
        if address in alive:
            blockers += filter(None, [_blocker(alive[address])])
        elif reason := probes.absence_reason(router, address, now):
            blockers.append(Reason(ReasonKind.PEER_ABSENT, (address, reason)))
    return join_reasons(blockers) if blockers and len(blockers) >= max(len(declared.addresses) - 1, len(unicast)) else None


def _blocker(other: PeerInstance) -> Reason | None:
    """Return why a live peer cannot serve, according to its heartbeats."""
    if other.status.misses_adverts and not other.status.counterpart_reachable:
        return Reason(ReasonKind.PEER_CUT_OFF, (other.peer.address, other.router.instance.interface))
    if not other.status.priority:
        return Reason(ReasonKind.PEER_NOT_READY, (other.peer.address,))
    return Reason(ReasonKind.PEER_SERVICE_FAILS, (other.peer.address,)) if other.status.has_given_up else None
