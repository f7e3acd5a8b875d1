"""The soak test's invariants: the cluster must recover fully soon after the last fault is reverted."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from relevo.errors import ControlError
from relevo.model.plane_state import SyncRole
from relevo.model.problem_kinds import Kind
from relevo.model.snapshot import Snapshot
from relevo.observe.event_history import Event
from relevo.observe.health import health_of
from tests.deployments.soak.plan import Round
from tests.deployments.soak.rig import HELD, PRIORITIES, ROUTERS, SERVERS, SYNCED, Process, SoakCluster

SETTLE_S: Final = 25.0
"""Time allowed for recovery. Health checks, a full connection sync and a worker restart each take seconds."""
STABLE_S: Final = 2.5
"""How long the cluster must stay healthy. A check that started while a server was unreachable fails within this time."""
REQUESTS: Final = 6
"""The number of requests sent to each service, each from a different client."""
CALM_GAP_S: Final = 1.0
"""Longest allowed outage in a round without a failover or a server failure."""
CLEAN: Final = {"power", "kill", "stop", "unplug", "silence", "interface", "flush", "gate", "priority", "failover", "worker"}
"""Faults after which the peer becomes master within four advert intervals."""
CLEAN_GAP_S: Final = 2.0
"""Longest allowed outage if one of the ``CLEAN`` faults is the only fault in the round."""
GAP_S: Final = 8.0
"""Outage allowed in all other rounds, in addition to the duration of the faults."""
GROWTH_KB: Final = 1_500
"""Memory growth allowed per process in a block of rounds, to cover normal heap fluctuation."""
GROWTH_DESCRIPTORS: Final = 6
"""Allowed growth in file descriptors, excluding those of proxied connections."""
GROWTH_CONNECTIONS: Final = HELD
"""Allowed growth in proxied connections. After a failover, the previous master keeps a service's connections until TCP keepalive
detects that the clients have closed them on the peer.
"""
WARMUP_ROUNDS: Final = 4
"""The number of rounds at the start of a block before processes are measured."""
COMPARED_ROUNDS: Final = 4
"""The number of rounds to compare at each end of the measurement."""
_LINK: Final = {"unplug", "interface", "flush", "power"}
_PARTITION: Final = {"loss", "silence", "partition", "stall", "stall-worker"}
CAUSES: Final = {
    Kind.TWO_MASTERS: {*_PARTITION, "steal", "unplug"},
    Kind.ADVERTS_BLOCKED: {*_PARTITION, *_LINK},
    Kind.HEARTBEATS_BLOCKED: {*_PARTITION, *_LINK},
    Kind.CANNOT_SEND: {*_LINK, "silence", "loss"},
    Kind.KERNEL_REJECTED: _LINK,
    Kind.PLANE_LIMITED: _LINK,
    Kind.FLAPPING: {"worker"},
    Kind.NOT_IN_EFFECT: {"flush"},  # a reload reopens the `directors` socket while the node has no address
    Kind.TRACKER_FAILS: {"gate"},
    Kind.SYNC_INCOMPLETE: {*_PARTITION, *_LINK},
    Kind.PROCESS_UNRESPONSIVE: {"stall", "stall-worker"},
    Kind.CLIENTS_REFUSED: {"servers"},  # until the checks notice it, the proxy's connection attempts fail
    Kind.CLIENTS_NOT_SERVED: {"servers", "steal", *_PARTITION, *_LINK},  # each can stop all clients of a master for seconds
}
"""The faults that can cause each problem. A problem is spurious if its kind is not listed or the round has none of its causes."""
DELAYED: Final = {Kind.CLIENTS_REFUSED, Kind.CLIENTS_NOT_SERVED}
"""Problems that are derived from counters every few seconds, so that their cause may be in the previous round."""


def kind_of(event: Event) -> Kind:
    """Return the problem kind of an event."""
    reason = event.why
    while reason.kind not in set(Kind):
        reason = reason.values[0]
    return Kind(reason.kind)


def is_spurious(event: Event, now: Round, previous: Round | None) -> bool:
    """Return whether no recent fault can have caused the event's problem."""
    kind = kind_of(event)
    faults = [*now.faults, *(previous.faults if previous and kind in DELAYED else ())]
    return CAUSES.get(kind, set()).isdisjoint(fault.kind.name for fault in faults)


def deviations(rig: SoakCluster) -> list[str]:
    """Return the deviations from the healthy state."""
    found = []
    for number in (0, 1):
        try:
            found += [f"director-{number + 1}: {each}" for each in _of_director(rig, number, rig.snapshot(number))]
        except ControlError as error:
            found.append(f"director-{number + 1}: does not respond: {error}")
    if not found:  # requests to an unavailable service take seconds to time out
        for name in ROUTERS:
            answered = [rig.request(name) for _ in range(REQUESTS)]
            if not all(answered):
                found.append(f"{name}: {answered.count('')} of {REQUESTS} requests without a response")
    return found


def _of_director(rig: SoakCluster, number: int, snapshot: Snapshot) -> Iterator[str]:
    expected = {"vrrp", "balancer", "proxy"} if rig.plane == "proxy" else {"vrrp", "balancer"}
    answering = {worker.role for worker in snapshot.workers if worker.answered}
    if answering != expected:
        yield f"responding workers: {', '.join(sorted(answering))}"
    if snapshot.reload_error:
        yield f"reload: {snapshot.reload_error}"
    expected_states = {
        name: "MASTER" if PRIORITIES[name][number] > PRIORITIES[name][1 - number] else "BACKUP" for name in ROUTERS
    }
    states = {each.name: each.state for each in snapshot.vrrp.instances}
    if states != expected_states:
        yield f"VRRP states: {states}"
    if {each.base_priority for each in snapshot.vrrp.instances} != {each[number] for each in PRIORITIES.values()}:
        yield "the priorities differ from the configuration"
    addresses = {rig.directors[number].address, *(ROUTERS[name] for name, state in expected_states.items() if state == "MASTER")}
    if rig.addresses(number) != addresses:
        yield f"addresses: {rig.addresses(number)}"
    notified = {name: rig.notified().get((number, name)) for name in ROUTERS}
    if notified != expected_states:
        yield f"last notified states: {notified}"
    yield from _of_balancer(rig, snapshot)
    yield from (f"problem: {each}" for each in health_of(snapshot).problems)


def _of_balancer(rig: SoakCluster, snapshot: Snapshot) -> Iterator[str]:
    balancer = snapshot.balancer
    if balancer.plane != rig.plane or balancer.plane_error:
        yield f"data plane {balancer.plane}: {balancer.plane_error}"
    seen = {}
    for service in balancer.services:
        if not service.up or service.uses_sorry_server:
            yield f"service {service.address} is {'up, on the sorry server' if service.up else 'down'}"
        for server in service.servers:
            if not server.sorry:
                seen[server.address] = server.weight if server.up and server.in_plane else None
    if seen != dict(zip(SERVERS, (2, 1, 2, 1), strict=True)):
        yield f"servers: {seen}"
    if rig.plane == "ebpf":
        if balancer.sync is None or balancer.sync.problem:
            yield f"connection sync: {balancer.sync and balancer.sync.problem}"
        elif SyncRole.BACKUP in balancer.sync.roles and not balancer.sync.in_sync:
            yield "connection sync: not in sync"


def transitions(rig: SoakCluster) -> dict[tuple[int, str], float]:
    """Return the time of the last transition of each instance on each director."""
    return {(number, each.name): each.since_at for number in (0, 1) for each in rig.snapshot(number).vrrp.instances}


def longest_gap_s(done: Round) -> float:
    """Return the longest outage that is allowed in a round."""
    if not done.moves_vips and not any(fault.kind.stops_servers for fault in done.faults):
        return CALM_GAP_S
    if len(done.faults) == 1 and done.faults[0].kind.name in CLEAN:
        return CLEAN_GAP_S
    return sum(fault.lasts_s for fault in done.faults) + GAP_S


def may_lose(done: Round, plane: str, lost: str) -> bool:
    """Return whether a round is allowed to lose this connection."""
    if any(fault.kind.stops_servers for fault in done.faults):
        return True
    synced = plane == "ebpf" and lost.startswith(SYNCED)
    return not done.keeps_connections if synced else done.moves_vips


def growth(samples: list[dict[str, Process]]) -> Iterator[str]:
    """Yield a message for each process that grew during a block. The measurement restarts when a process is replaced.

    Usage fluctuates with the connections, so the minimum of the last rounds is compared with the maximum of the first.
    """
    for role in samples[-1] if samples else ():
        same = [each[role] for each in samples[WARMUP_ROUNDS:] if role in each and each[role].pid == samples[-1][role].pid]
        if len(same) < 2 * COMPARED_ROUNDS:
            continue
        first, last = same[:COMPARED_ROUNDS], same[-COMPARED_ROUNDS:]
        for what, allowed, of in (
            ("kB", GROWTH_KB, _memory),
            ("descriptors", GROWTH_DESCRIPTORS, _descriptors),
            ("connections", GROWTH_CONNECTIONS, _connections),
        ):
            before, now = max(map(of, first)), min(map(of, last))
            if now > before + allowed:
                yield f"{role} has {now} {what}, up from {before} {len(same)} rounds earlier"


def _memory(process: Process) -> int:
    return process.memory_kb


def _descriptors(process: Process) -> int:
    return process.descriptors - 2 * process.connections


def _connections(process: Process) -> int:
    return process.connections
