"""Builds the VRRP snapshot: copies the state of the state machines into frozen values that can be sent to other processes.

This module neither evaluates health (see ``health``) nor modifies any state. The state machines use monotonic time, so ``offset``
is added to every timestamp, but not to durations.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import UNSET
from msgspec.structs import asdict, replace

from relevo.fsm.bfd import BfdMachine
from relevo.fsm.fault_kinds import FaultKind
from relevo.fsm.tracker_weights import tracker_effect
from relevo.model import TrackerKind, VrrpInstance
from relevo.model.reason import Reason
from relevo.model.snapshot import (
    BfdSnapshot,
    DroppedSnapshot,
    GroupSnapshot,
    InstanceSnapshot,
    MissingPeerSnapshot,
    TrackerSnapshot,
    VrrpSnapshot,
)
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.engine import VrrpEngine
from relevo.node.vrrp.heartbeat.outlook import has_foreign_master, outlook
from relevo.node.vrrp.inputs import NetworkState
from relevo.node.vrrp.reconcile_addresses import resolve, static_network, virtual_addresses
from relevo.node.vrrp.reconcile_routes import entries_of, missing_entries
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.tracker_values import SourceKey
from relevo.observe.network_entries import Entry, entry_name

_WITHOUT_VIPS: Final = (VrrpState.INIT, VrrpState.BACKUP, VrrpState.FAULT)


def vrrp_snapshot(engine: VrrpEngine, offset: float, realtime: str, now: float) -> VrrpSnapshot:
    """Return the snapshot of the VRRP process. ``offset`` converts its monotonic times to Unix seconds."""
    masters = {name: router.instance for name, router in engine.routers.items() if router.machine.state not in _WITHOUT_VIPS}
    static, *of_masters = _not_set([static_network(engine.configuration), *masters.values()], engine.network)
    not_set = dict(zip(masters, of_masters, strict=True))
    return VrrpSnapshot(
        instances=tuple(_instance(engine, router, not_set.get(name, ()), offset, now) for name, router in engine.routers.items()),
        static_not_set=static,
        groups=tuple(
            GroupSnapshot(name=group.name, state=group.state.value, members=group.members)
            for group in engine.virtual_routers.groups.machines.values()
        ),
        sessions=tuple(_session(machine, offset) for machine in engine.sessions.machines.values()),
        missing_peers=tuple(
            MissingPeerSnapshot(address=address, reason=str(error), why=error, since_at=peer.since + offset)
            for address, peer in engine.context.peers.rows.items()
            if peer.down and (error := peer.error)
        ),
        refused_bfd={str(reason): count for reason, count in engine.sessions.refused.items()},
        unknown_adverts=dict(engine.receiver.unknown),
        realtime=realtime,
    )


def _not_set(holders: list[VrrpInstance], network: NetworkState) -> Iterator[tuple[str, ...]]:
    """Yield for each instance the names of its addresses, routes and rules that the kernel does not have."""
    present, missing = {observed.set.key for observed in network.addresses}, missing_entries(holders, network)
    for instance in holders:
        resolved = ((address, resolve(address, instance, network)) for address in virtual_addresses(instance))
        addresses = (address for address, expected in resolved if expected is None or expected.key not in present)
        entries: list[Entry] = [*addresses, *filter(missing.__contains__, entries_of([instance]))]
        yield tuple(entry_name(entry, instance.interface) for entry in entries)


def _session(machine: BfdMachine, offset: float) -> BfdSnapshot:
    return BfdSnapshot(
        name=machine.session.name,
        neighbour=machine.session.neighbour,
        state=machine.state.name,
        reason=machine.reason,
        since_at=machine.since + offset,
        detection_s=machine.detection_s,
    )


def _instance(engine: VrrpEngine, router: Router, not_set: tuple[str, ...], offset: float, now: float) -> InstanceSnapshot:
    instance, machine = router.instance, router.machine
    counters, last = asdict(machine.counters), router.dropped
    counters["refused"] = {str(reason): count for reason, count in machine.counters.refused.items()}
    takeover = outlook(router, engine.heartbeat_failover, engine.configuration.directors, engine.peer_probes, now)
    master_address, master_priority = router.current_master(now)
    return InstanceSnapshot(
        name=instance.name,
        state=machine.state.value,
        reason=str(machine.reason),  # plain text; ``why`` is the translatable form
        why=machine.reason,
        since_at=machine.since + offset,
        waiting=machine.waiting.value if machine.waiting is not None else "",
        interface=instance.interface,
        interface_description=instance.interface_description,
        virtual_router_id=instance.virtual_router_id,
        ordinal=router.ordinal,
        version=instance.version,
        priority=machine.priority,
        base_priority=instance.priority,
        advert_interval_s=instance.advert_interval_s,
        master_interval_s=machine.master_interval_s,
        garp_delay_s=instance.garp.delay_s,
        master_down_s=machine.master_down_s(),
        takeover_s=takeover.takeover_s,
        takeover_by=takeover.takeover_by,
        successor=takeover.successor,
        has_foreign_master=has_foreign_master(router, engine.heartbeat_failover, engine.configuration.directors, now),
        in_maintenance=machine.preemption.in_maintenance,
        no_successor=takeover.no_successor or UNSET,
        # Advertised addresses come first; ``advertised`` is the index of the first excluded one.
        addresses=tuple(map(str, instance.all_addresses)),
        devices=tuple(map(instance.device_description, instance.all_addresses)),
        not_set=not_set,
        advertised=len(instance.addresses),
        own_address=machine.own_address,
        master_address=master_address,
        master_priority=master_priority,
        master_hardware_address=machine.master_mac,
        faults=tuple(map(str, machine.faults)),
        is_standby=_is_standby(engine, router),
        trackers=_trackers(engine, router),
        **counters,
        dropped=None if last is None else DroppedSnapshot(last.source, last.reason, last.at + offset, last.interval_s),
    )


def _is_standby(engine: VrrpEngine, router: Router) -> bool:
    if router.machine.state is not VrrpState.FAULT:
        return False
    members = engine.virtual_routers.groups.members_with(router.instance.name)
    kinds = {fault.kind for name in members for fault in engine.routers[name].machine.faults}
    return kinds <= {FaultKind.ROLE_MISSING, FaultKind.SYNC_GROUP}


def _trackers(engine: VrrpEngine, router: Router) -> tuple[TrackerSnapshot, ...]:
    """Return an instance's trackers. Each contribution is calculated by the same function that the state machine uses."""
    values = engine.context.tracker_values
    observed = values.lookup(engine.network)
    effects = [tracker_effect(tracked, observed(tracked)) for tracked in router.instance.tracked]
    return tuple(
        TrackerSnapshot(
            kind=effect.tracked.kind.value,
            name=effect.tracked.name,
            weight=effect.tracked.weight,
            reverse=effect.tracked.reverse,
            value=effect.value,
            contribution=effect.weight,
            fault=effect.fault is not None,
            passes_on=effect.tracked.passes_on.value,
            has_other_role=values.observation(effect.tracked.kind, effect.tracked.name).has_other_role,
        )
        for effect in effects
    )


def with_findings(snapshot: VrrpSnapshot, findings: Mapping[SourceKey, Reason]) -> VrrpSnapshot:
    """Add what the trackers have found. They run in the supervisor, and the VRRP process knows only their values."""
    if not findings:
        return snapshot
    instances = []
    for instance in snapshot.instances:
        trackers = []
        for each in instance.trackers:
            finding = findings.get((TrackerKind(each.kind), each.name), UNSET)
            trackers.append(replace(each, finding=finding))
        instances.append(replace(instance, trackers=tuple(trackers)))
    return replace(snapshot, instances=tuple(instances))
