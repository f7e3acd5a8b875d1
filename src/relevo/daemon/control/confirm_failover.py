"""Checks a planned failover: before it, that a peer may be able to take over, and after it, that the VIPs have moved.

One advert from a peer ends the handover, but proves little: the peer's kernel may still reject a VIP. The peer announces the VIPs
only when it has them, so its gratuitous ARP is the confirmation. A virtual MAC address or a routed network hides that packet; the
peer must then stay master for an advert interval, within which this node would take the VIPs back.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import Final

from relevo.api.schema import MovedInstance
from relevo.daemon.component import Daemon
from relevo.errors import ControlError, NoResponse
from relevo.observe.snapshot import InstanceSnapshot, Snapshot

POLL_S: Final = 0.1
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
        if member.no_successor:
            hint = "this node is still master; check its peers with relevo status"
            raise ControlError(f"cannot fail over {member.name}: {member.no_successor}", hint=hint)


async def confirm_moved(daemon: Daemon, instance: str) -> tuple[MovedInstance, ...]:
    """Return the instances that have moved, with their new master. Raise ``ControlError`` unless all have."""
    started = time.monotonic()
    while True:
        observed_s = time.monotonic() - started
        snapshot = await daemon.snapshot()
        members = members_with(snapshot, instance)
        if not members:
            raise NoResponse(f"cannot confirm the planned failover of {instance}: the VRRP process does not report the instance")
        is_announced = all(member.state == "BACKUP" and member.master_hardware_address for member in members)
        if is_announced or observed_s >= min(max(member.advert_interval_s for member in members), MAX_OBSERVATION_S):
            _require_new_master(members)
            return tuple(_moved(member, snapshot) for member in members)
        await asyncio.sleep(POLL_S)


def _require_new_master(members: Sequence[InstanceSnapshot]) -> None:
    for member in members:
        if member.state != "BACKUP" or not member.master_address:
            cause = f"this node is in state {member.state} ({member.reason})"
            raise ControlError(f"the planned failover of {member.name} did not leave another node as master: {cause}")


def _moved(member: InstanceSnapshot, snapshot: Snapshot) -> MovedInstance:
    """Describe a moved instance. A peer's address in ``directors`` may differ from the source of its adverts."""
    peers = snapshot.balancer.directors[1:]
    names = [peer.name for peer in peers if peer.address == member.master_address]
    names = names or [peer.name for peer in peers if member.name in peer.masters]
    return MovedInstance(member.name, member.addresses, member.master_address, names[0] if len(names) == 1 else "")
