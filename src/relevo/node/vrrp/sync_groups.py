"""The sync groups of a node (``vrrp_sync_group``): their members, and the state that members share.

The members of a group change state together. A fault of one member is therefore a fault of all, and all wait for a tracker that
one of them waits for. ``fsm.sync_group`` decides a group's state, and ``virtual_routers`` passes its commands to the members.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from relevo.fsm.sync_group import Effect, MemberReport, Symbol, SyncGroupMachine
from relevo.fsm.tracker_weights import TrackingResult
from relevo.model import SyncGroup
from relevo.model.vrrp_state import VrrpState


class SyncGroups:
    """The state machines of the groups: ``machines`` by the name of the group, and ``by_member`` by the name of a member."""

    def __init__(self) -> None:
        self.machines: dict[str, SyncGroupMachine] = {}
        self.by_member: dict[str, SyncGroupMachine] = {}

    def configure(self, declared: tuple[SyncGroup, ...], routers: Collection[str]) -> list[SyncGroupMachine]:
        """Apply the configured groups, with those members that are among ``routers``; return the removed groups."""
        previous, self.machines, self.by_member = self.machines, {}, {}
        for group in declared:
            members = tuple(name for name in group.members if name in routers)
            machine = self.machines[group.name] = previous.get(group.name) or SyncGroupMachine(group.name, members)
            machine.members = members
            self.by_member.update(dict.fromkeys(members, machine))
        return [machine for name, machine in previous.items() if name not in self.machines]

    def members_with(self, router: str) -> tuple[str, ...]:
        """Return the members of a router's group, or the router alone if it has no group."""
        group = self.by_member.get(router)
        return (router,) if group is None else group.members

    def failed(self, states: Mapping[str, TrackingResult]) -> dict[str, set[str]]:
        """Return the members of each group that have faults of their own."""
        return {name: {member for member in group.members if states[member].faults} for name, group in self.machines.items()}

    def others_failed(self, member: str, failed: Mapping[str, set[str]]) -> bool:
        """Whether another member of the same group has a fault of its own."""
        group = self.by_member.get(member)
        return group is not None and bool(failed[group.name] - {member})

    def is_failing(self, member: str, states: Mapping[str, TrackingResult]) -> bool:
        """Whether a weighted tracker fails in a router or its group: a backup takes over all members of a group, or none."""
        return any(states[name].failing for name in self.members_with(member))

    def pending_tracker(self, member: str, trackers: Mapping[str, str]) -> str:
        """Return the tracker that a router or its group waits for, given the ``trackers`` by router; empty if there is none.

        A member that did not wait would make its group master, and the group would step down at another member's first fault.
        """
        return next((trackers[name] for name in (member, *self.members_with(member)) if trackers.get(name)), "")


def update_group_state(group: SyncGroupMachine, now: float, *, has_fault: bool) -> list[Effect]:
    """Start a new group, and update its FAULT state. For its scripts, a group that starts with a fault was never BACKUP."""
    started = group.receive(MemberReport(Symbol.START), now) if group.state is VrrpState.INIT else []
    if (group.state is VrrpState.FAULT) is has_fault:
        return started
    return group.receive(MemberReport(Symbol.FAIL if has_fault else Symbol.RECOVER), now)
