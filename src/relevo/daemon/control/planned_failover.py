"""Executes ``relevo failover``: moves instances or BGP routes to the peers, holds them in maintenance, or undoes both.

Every instance is checked before the first one moves, and maintenance is stored only after the last one has moved.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import Final

from relevo.api import schema
from relevo.api.schema import MovedInstance
from relevo.daemon.balancer.find_component import balancer_of, existing_balancer
from relevo.daemon.component import Daemon
from relevo.daemon.control.provider_failover import confirm_or_take_back, require_reachable_providers
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.daemon.vrrp.maintenance_store import means_routes, whole_node
from relevo.errors import ControlError, NoResponse, UnknownName
from relevo.model import Configuration
from relevo.model.readiness import BGP
from relevo.model.reason import Reason
from relevo.model.service_names import is_same
from relevo.model.snapshot import InstanceSnapshot, Snapshot
from relevo.model.tracker_kinds import PassesOn
from relevo.model.vrrp_state import VrrpState
from relevo.node.cluster.backup_readiness import failover_objection, objection_to_all

REPORT_DELAY_S: Final = 5.0
"""The usual maximum age of a peer's report. A refusal waits this long, because the peer may just have been repaired."""
POLL_S: Final = 0.5


async def execute(request: schema.Failover, daemon: Daemon, requester: str) -> schema.FailoverResult:
    vrrp = daemon.find(VrrpComponent)
    name = _instance_named(request.instance, daemon.configuration)
    names = _selected(name, request, daemon.configuration)
    held = vrrp.maintenance.names(daemon.configuration)
    moved: list[schema.MovedInstance] = []
    if vrrp.process is None and not means_routes(names[0], daemon.configuration):
        raise NoResponse("the VRRP process is not running: see the log for the cause")
    if request.back:
        vrrp.maintenance.release(name, daemon.configuration)
        vrrp.update_standby(daemon.configuration)
        await _fail_back(daemon, names, force=request.force)
    else:
        moved = await _fail_over(daemon, names, request, requester)
        if request.keep:
            vrrp.maintenance.hold(name)
            vrrp.update_standby(daemon.configuration)
    now_held = vrrp.maintenance.names(daemon.configuration)
    if (request.keep or now_held != held) and (error := await vrrp.maintenance.write_error()):
        raise ControlError(f"the change is in effect, but may not survive a reboot: {error}")
    return schema.FailoverResult(not request.back, tuple(moved), tuple(sorted(now_held)))


def _instance_named(name: str, configuration: Configuration) -> str:
    """Resolve a name in any notation to an instance. A sync group fails over as a whole, so one member represents it."""
    matching = [instance.name for instance in configuration.vrrp_instances if is_same(name, instance.name)]
    matching += [member for group in configuration.sync_groups if is_same(name, group.name) for member in group.members]
    if not matching or name in matching:  # an exact match wins over names that differ only in case
        return name
    return matching[0]


def _selected(name: str, request: schema.Failover, configuration: Configuration) -> list[str]:
    """Return at least one name. Raise ``UnknownName`` if the request selects nothing."""
    instances = [instance.name for instance in configuration.vrrp_instances]
    if name in instances or means_routes(name, configuration):
        return [name]
    if name or not (request.keep or request.back):
        raise UnknownName(f"unknown vrrp_instance '{name}'; available: {' '.join(instances) or 'none'}")
    if request.back and means_routes(BGP, configuration):
        return [*instances, BGP]
    if everything := whole_node(configuration):
        return everything
    raise UnknownName("the configuration has no vrrp_instance and no bgp block")


async def _fail_back(daemon: Daemon, names: Sequence[str], *, force: bool) -> None:
    for name in names:
        if means_routes(name, daemon.configuration):
            await balancer_of(daemon).withdraw(back=True)
        else:
            daemon.find(VrrpComponent).undo_failover(name, accepts_outdated=force)


async def _fail_over(
    daemon: Daemon, names: Sequence[str], request: schema.Failover, requester: str
) -> list[schema.MovedInstance]:
    vrrp = daemon.find(VrrpComponent)
    if means_routes(names[0], daemon.configuration):
        await require_capable_peer(daemon, names, force=request.force)
        if problem := await balancer_of(daemon).withdraw():
            raise ControlError(f"the routes may still be announced: {problem}")
        return []
    groups = {daemon.configuration.members_with(name): name for name in names if name in vrrp.masters}
    masters = list(groups.values())
    if not masters and request.keep:
        return []
    if not masters:
        raise ControlError(f"{names[0]} is not master on this node: run the command on the master")
    await require_capable_peer(daemon, masters, force=request.force)
    await require_reachable_providers(daemon, masters)
    if balancer := existing_balancer(daemon):
        await balancer.complete_sync()  # first: the new master must have the connections before their packets arrive
    # All move at once, because one may be the NAT gateway of another.
    await asyncio.gather(*(vrrp.fail_over(name, requester) for name in masters))
    confirmed = await asyncio.gather(*(confirm_moved(daemon, name) for name in masters))
    await confirm_or_take_back(daemon, masters)
    return [instance for members in confirmed for instance in members]


async def require_capable_peer(daemon: Daemon, names: Sequence[str], *, force: bool) -> None:
    """Raise ``ControlError`` if no peer can take over or, without ``force``, if that peer would serve less than this node."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + REPORT_DELAY_S
    while True:
        snapshot = await daemon.snapshot()
        for name in names:
            require_successor(snapshot, name)
        refusals = [f"cannot fail over {name}: {reason}" for name in names if (reason := _objection(snapshot, name))]
        if force or not refusals:
            return
        if loop.time() >= deadline:
            raise ControlError(
                refusals[0], hint="nothing has moved; run relevo status and relevo doctor on the peer, or repeat with --force"
            )
        await asyncio.sleep(POLL_S)


def _objection(snapshot: Snapshot, name: str) -> Reason | None:
    if members := members_with(snapshot, name):
        return failover_objection(snapshot, members)
    return objection_to_all(snapshot.balancer.directors[1:], name, snapshot.balancer.services, snapshot)


# -- the checks before and after the move ------------------------------------------------------------------------------

CONFIRM_POLL_S: Final = 0.1
"""The VRRP process reads gratuitous ARP at this interval."""
MAX_OBSERVATION_S: Final = 5.0
"""The longest wait for a confirmation, so that the command responds promptly with any advert interval."""


def members_with(snapshot: Snapshot, instance: str) -> list[InstanceSnapshot]:
    """Return the instances that fail over together with ``instance``, including itself."""
    vrrp = snapshot.vrrp
    names = next((group.members for group in vrrp.groups if instance in group.members), (instance,))
    return [member for member in vrrp.instances if member.name in names]


def require_successor(snapshot: Snapshot, instance: str) -> None:
    """Raise ``ControlError`` if no peer can take over a member. An attempt would run the notify scripts, or move the VIPs to a
    node that no client reaches.
    """
    for member in members_with(snapshot, instance):
        if any(tracker.passes_on == PassesOn.ONE_NODE for tracker in member.trackers) and not member.successor:
            hint = "move the role, for example with a switchover of the database; the VIPs follow it"
            raise ControlError(f"cannot fail over {member.name}: no peer is known to have the role that it follows", hint=hint)
        if member.no_successor:
            hint = "this node is still master; check its peers with relevo status"
            raise ControlError(f"cannot fail over {member.name}: {member.no_successor}", hint=hint)


async def confirm_moved(daemon: Daemon, instance: str) -> tuple[MovedInstance, ...]:
    """Return the instances that have moved, with their new master. Raise ``ControlError`` unless all have.

    One advert from a peer ends the handover, but proves little: the peer's kernel may still reject a VIP. The peer announces the
    VIPs only when it has them, so its gratuitous ARP is the confirmation. A virtual MAC address or a routed network hides that
    packet; the peer must then stay master for an advert interval, within which this node would take the VIPs back.
    """
    started = time.monotonic()
    while True:
        observed_s = time.monotonic() - started
        snapshot = await daemon.snapshot()
        members = members_with(snapshot, instance)
        if not members:
            raise NoResponse(f"cannot confirm the planned failover of {instance}: the VRRP process does not report the instance")
        is_announced = all(member.state == VrrpState.BACKUP and member.master_hardware_address for member in members)
        if is_announced or observed_s >= min(max(member.advert_interval_s for member in members), MAX_OBSERVATION_S):
            _require_new_master(members)
            return tuple(_moved(member, snapshot) for member in members)
        await asyncio.sleep(CONFIRM_POLL_S)


def _require_new_master(members: Sequence[InstanceSnapshot]) -> None:
    for member in members:
        if member.state != VrrpState.BACKUP or not member.master_address:
            cause = f"this node is in state {member.state} ({member.reason})"
            raise ControlError(f"the planned failover of {member.name} did not leave another node as master: {cause}")


def _moved(member: InstanceSnapshot, snapshot: Snapshot) -> MovedInstance:
    """Describe a moved instance. A peer's address in ``directors`` may differ from the source of its adverts."""
    peers = snapshot.balancer.directors[1:]
    names = [peer.name for peer in peers if peer.address == member.master_address]
    names = names or [peer.name for peer in peers if member.name in peer.masters]
    return MovedInstance(member.name, member.addresses, member.master_address, names[0] if len(names) == 1 else "")
