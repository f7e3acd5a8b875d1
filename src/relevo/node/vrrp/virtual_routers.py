"""All virtual routers and sync groups of a node: passes inputs to their state machines, and turns the results into effects.

A router's transition is reported to its sync group, whose commands may change the state of other members in the same step. All
consequences of an input have therefore been processed when ``feed`` returns::

    feed(outside, an advert of a higher priority)
        outside: MASTER → BACKUP
        its group: MASTER → BACKUP, and the other members must follow
            feed(inside, GroupCommand(BACKUP))
                inside: MASTER → BACKUP
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from heapq import heapify, heappop, heappush
from typing import ClassVar, Final

from msgspec.structs import replace

from relevo.fsm import sync_group
from relevo.fsm.base import earliest
from relevo.fsm.events import Log
from relevo.fsm.reporting import RaiseProblem
from relevo.fsm.sync_group import SyncGroupMachine
from relevo.fsm.vrrp import states_and_inputs as vrrp
from relevo.model import Configuration, VrrpInstance
from relevo.model.extensions import Extension
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.reason import Reason, ReasonKind
from relevo.model.reload import changes
from relevo.model.subject import Subject, SubjectKind
from relevo.model.vrrp import ordinals
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp import inputs
from relevo.node.vrrp.effects import (
    CloseSocket,
    Confirm,
    Effect,
    GroupChanged,
    GroupHandover,
    InstanceChanged,
    InstanceContested,
    InstanceHandover,
    InstanceNoticed,
    SecondMasterEnded,
    TryAddress,
    VipsHandedOver,
    state_name,
)
from relevo.node.vrrp.garp import GarpScheduler
from relevo.node.vrrp.reconcile_addresses import routes_through_virtual_mac, virtual_addresses
from relevo.node.vrrp.resume_state import ResumeState, StalledMasters
from relevo.node.vrrp.router import Router, identity_change
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.sync_groups import SyncGroups
from relevo.wire.vrrp import PRIORITY_STOP

VIRTUAL_MAC_REPEATS_S: Final = (0.1, 0.3, 0.6, 1.2)
"""Seconds after a takeover from a running master, a split brain or a long stall at which a virtual MAC is announced again.

The previous master has the address until it processes the first advert, and a switch follows the last frame that it has seen.
"""


class VirtualRouters:
    """The component that owns the VRRP state machines."""

    INPUTS: ClassVar[tuple[type, ...]] = (
        inputs.Observation,
        inputs.PlaneReady,
        inputs.Synced,
        inputs.Standby,
        inputs.Stalled,
        inputs.SocketOpened,
        inputs.SocketFailed,
        inputs.SendFailed,
        inputs.FailoverRequested,
        inputs.AnnouncementRequested,
    )

    def __init__(self, context: VrrpContext, announcements: GarpScheduler, state: ResumeState, utc: Callable[[], float]) -> None:
        self.groups = SyncGroups()
        self.by_vrid: dict[int, tuple[str, ...]] = {}
        """The names of the routers for each virtual router ID, used to dispatch adverts."""
        self.hold_until = 0.0
        """No router becomes master before this time."""
        self._context = context
        self._announcements = announcements
        self.resume = state.masters
        """The instances that were master before a crash, and have not started again yet."""
        self.stalled = StalledMasters(state.stalled)
        self.kept: frozenset[str] = frozenset()
        """The instances whose addresses, routes and links remain after the stop (``--dont-release-vrrp``)."""
        self.standby = state.standby
        self._handed_over = state.handed_over
        self._plane_ready = state.plane_ready
        self._synced = state.synced
        self._utc = utc
        self._timers = TimerQueue()
        self._retrying: set[str] = set()  # the routers that have retried a failed operation, and wait for ``confirm``

    def has_addresses(self, router: Router) -> bool:
        """Whether a router must hold its addresses now.

        The state machine alone cannot tell. After a crash of the VRRP process, it starts only when its socket is open, and the
        first reconciliation would remove the VIPs of a master that its peers still follow. And a provider sends clients to a
        former master until the new master has attached the VIPs.
        """
        name, machine = router.instance.name, router.machine
        if machine.state is VrrpState.BACKUP and name in self.standby.routed_here:
            return True
        return machine.has_addresses or name in self.resume or name in self.kept

    def is_master(self, change: InstanceChanged | GroupChanged) -> bool:
        """Whether the router or group of a change is master now."""
        if isinstance(change, GroupChanged):
            group = self.groups.machines.get(change.name)
            return group is not None and group.state is VrrpState.MASTER
        router = self._context.routers.get(change.name)
        return router is not None and router.machine.state is VrrpState.MASTER

    # -- inputs ------------------------------------------------------------------------------------------------

    def receive(self, observed: inputs.Input, now: float) -> list[Effect]:
        match observed:
            case inputs.Observation():
                self._context.tracker_values.update(observed)
                return []
            case inputs.PlaneReady(ready=ready):
                self._plane_ready = ready
                return self._feed_all(vrrp.SetPlaneReady(ready), now)
            case inputs.Synced(synced=synced):
                self._synced = synced
                return self._feed_all(vrrp.SetSynced(synced), now)
            case inputs.Standby():
                self.standby = observed
                return []
            case inputs.Stalled(seconds=seconds):
                for each in self._context.routers.values():
                    if each.machine.state is VrrpState.MASTER and each.machine.may_have_been_replaced(seconds):
                        self._repeat_virtual_mac(each, now)
                return self._feed_all(vrrp.StallDetected(seconds), now)
            case inputs.FailoverRequested():
                return self._start_failover(observed, now)
            case inputs.AnnouncementRequested(instance=name):
                router = self._context.routers.get(name)
                if router is not None and router.machine.state is VrrpState.MASTER:
                    self._announcements.announce_all(router, 1, now)
                return []
            case inputs.SocketOpened(router=name) | inputs.SocketFailed(router=name) | inputs.SendFailed(router=name):
                router = self._context.routers.get(name)  # a reload may have removed it meanwhile
                return [] if router is None else self._socket_result(router, observed, now)
        raise AssertionError(observed)

    def _feed_all(self, event: vrrp.Input, now: float) -> list[Effect]:
        return [effect for router in self._context.routers.values() for effect in self.feed(router, event, now)]

    def _socket_result(
        self, router: Router, result: inputs.SocketOpened | inputs.SocketFailed | inputs.SendFailed, now: float
    ) -> list[Effect]:
        effects: list[Effect] = []
        match result:
            case inputs.SocketOpened():
                router.opened = router.spec is not None  # the socket may have been closed again meanwhile
                router.socket_backoff.record_success()
            case inputs.SocketFailed(reason=reason, hint=hint):
                router.spec, router.opened = None, False
                router.socket_backoff.record_failure(f"{reason} ({hint})" if hint else reason, now)
            case inputs.SendFailed(destination=destination, reason=reason):
                router.record_send_failure(destination, reason, now)
                # Not for a backup's final advert: its virtual link is down on purpose.
                if router.machine.state is VrrpState.MASTER:
                    effects = self._report_send_failure(router, destination, reason, now)
        self.arm(router)
        return effects

    def _report_send_failure(self, router: Router, destination: str, reason: str, now: float) -> list[Effect]:
        """This is a problem of its own: a failure to one of several peers, or with dont_track_primary, causes no FAULT."""
        instance, text = router.instance, f"cannot send adverts to {destination}: {reason}"
        since = router.failing_since.get(destination)
        if since is not None and now - since < instance.advert_interval_s / 2:  # a reload of firewalld drops a single advert
            line = f"({instance.name}) cannot send an advert to {destination}: {reason}"
            return self._context.warn_once((instance.name, destination), line, IncidentKind.CONTINUED)
        owner, lasts_s = Subject(SubjectKind.INSTANCE, instance.name), 3 + 3 * instance.advert_interval_s
        problem = RaiseProblem(Kind.CANNOT_SEND, owner.name, text, expires_after_s=lasts_s, owners=(owner,))
        return self._context.raise_throttled(problem, now)

    def _start_failover(self, request: inputs.FailoverRequested, now: float) -> list[Effect]:
        """Start a planned failover of an instance, or allow preemption again. The members of a sync group stay together."""
        members = self.groups.members_with(request.instance)
        routers = [self._context.routers[name] for name in members if name in self._context.routers]
        wait_s = max((router.machine.failover_wait_s() for router in routers), default=0.0)
        command = vrrp.AllowPreemption() if request.back else vrrp.BeginFailover(wait_s)
        effects = [effect for router in routers for effect in self.feed(router, command, now)]
        if request.takes_back:
            takeover = vrrp.ImmediateTakeover(Reason(ReasonKind.FAILOVER_UNDONE), outranks_master=True)
            effects += (effect for router in routers for effect in self.feed(router, takeover, now))
        return effects

    def cancel_resume(self, name: str) -> None:
        """Let a stalled master and its sync group start as on a new node, because a peer is master or they have a fault."""
        if not self.stalled.is_listening(name):
            return
        members = self.groups.members_with(name)
        self.stalled.discard(members)
        self.resume = self.resume.difference(members)
        self._context.needs_reconcile = True

    def confirm(self) -> bool:
        """Count the retries as successful, unless a failure was reported; return whether there were any.

        The worker reports an advert or an address only if it fails, so a successful retry has no input of its own. A retry
        therefore ends with ``Confirm``, whose response arrives after the failures of all earlier effects.
        """
        tried, self._retrying = self._retrying, set()
        for name in tried & self._context.routers.keys():
            self._context.routers[name].confirm()
        return bool(tried)

    def stop(self, now: float, *, keep_vips: bool) -> list[Effect]:
        """Stop every router: the first time gracefully, the second time immediately."""
        if keep_vips:
            self.kept = frozenset(name for name, router in self._context.routers.items() if self.has_addresses(router))
        self.resume = frozenset()  # their state machines have not started, so only their addresses must be removed
        running = [router for router in self._context.routers.values() if router.machine.state is not VrrpState.INIT]
        effects = [effect for router in running for effect in self.feed(router, vrrp.Stop(resign=not keep_vips), now)]
        for router in running:
            if router.machine.state is VrrpState.LEAVING and not self._may_delay_release(router):
                effects += self.feed(router, vrrp.Stop(), now)
        return effects

    def _may_delay_release(self, router: Router) -> bool:
        if Extension.DELAYED_RELEASE not in self._context.extensions:
            return False
        # Each frame that it sent after the takeover would move the virtual MAC address back to this node's switch port.
        return not routes_through_virtual_mac(router.instance, self._context.network)

    # -- time --------------------------------------------------------------------------------------------------

    def arm(self, router: Router) -> None:
        """Put a router's next deadline into the timer queue, which avoids polling each of a thousand routers."""
        self._timers.set(router.instance.name, router.deadline())

    def deadline(self) -> float | None:
        return earliest((self._timers.earliest(), self.stalled.deadline()))

    def expire(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        self._context.needs_reconcile |= self.stalled.expire(now)
        placed = self._context.addresses.placed
        for router in [self._context.routers[name] for name in self._timers.due(now)]:
            self._context.needs_reconcile |= router.retry(now)
            if router.is_retrying_send or router.address_failures.is_retrying:
                self._retrying.add(router.instance.name)
                self._context.needs_reconcile = True
                effects.append(Confirm())
            if router.is_retrying_send:
                # Only another advert can show that sending works again. With the real priority, it would make a working master
                # step down for a router that is still in FAULT. A master responds to priority 0, and stays master.
                effects += router.send(PRIORITY_STOP)
            if router.address_failures.is_retrying:  # a retry ends by removing the address, so skip those that are in place
                effects += (TryAddress(address) for address in router.address_failures.rejected if address.key not in placed)
            effects += self._execute(router, router.machine.expire(now), now)
        return effects

    # -- configuration -----------------------------------------------------------------------------------------

    def configure(self, previous: Configuration, configuration: Configuration, now: float) -> list[Effect]:
        """Apply a configuration. Unchanged instances are not touched; changed ones keep their state where possible."""
        routers = self._context.routers
        instances = changes(previous.vrrp_instances, configuration.vrrp_instances)
        for instance in instances.added:
            router = routers[instance.name] = Router(instance, grouped=False, utc=self._utc)
            router.machine.since = now
            router.machine.hold_until = self.hold_until
            router.machine.was_announced = self._has_leftover_address(instance)
            router.machine.preemption.suppressed = instance.name in self._handed_over
        effects: list[Effect] = []
        for removed in self.groups.configure(configuration.sync_groups, routers):
            effects += self.report(removed, sync_group.Symbol.STOP, "", now)  # first, so that it reacts to no deleted member
        for instance in instances.removed:
            effects += self._delete(instance.name, now)
        # Keep the order of the file, as keepalived does: logs and notify scripts then follow that order.
        self._context.routers = {instance.name: routers[instance.name] for instance in configuration.vrrp_instances}
        self._index_by_router_id(configuration)
        self.stalled.start(configuration, now)
        for instance in configuration.vrrp_instances:
            router, grouped = routers[instance.name], instance.name in self.groups.by_member
            router.machine.defends_vips = Extension.VIP_DEFENCE in self._context.extensions
            router.machine.announces_after_stall = Extension.EXTRA_ANNOUNCEMENTS in self._context.extensions
            if router.instance != instance or router.machine.grouped is not grouped:
                effects += self._change(router, instance, grouped, now)
        for instance in instances.added:
            effects += self.feed(routers[instance.name], vrrp.SetSynced(self._synced), now)
            effects += self.feed(routers[instance.name], vrrp.SetPlaneReady(self._plane_ready), now)
        for group in self.groups.machines.values():
            effects += self.synchronise_group(group, now)
        return effects

    def _has_leftover_address(self, instance: VrrpInstance) -> bool:
        """Whether a previous daemon has left one of the VIPs on its configured interface."""
        network = self._context.network
        for address in virtual_addresses(instance):
            link = network.links.get(address.device or instance.interface)
            if link is not None and any(present.address == address.address for present in network.addresses_on(link.index)):
                return True
        return False

    def _index_by_router_id(self, configuration: Configuration) -> None:
        for name, ordinal in ordinals(configuration.vrrp_instances).items():
            self._context.routers[name].ordinal = ordinal
        names = defaultdict(list)
        for instance in configuration.vrrp_instances:
            names[instance.virtual_router_id].append(instance.name)
        self.by_vrid = {router_id: tuple(sharing) for router_id, sharing in names.items()}

    def _delete(self, name: str, now: float) -> list[Effect]:
        """Stop a router that the new configuration does not have, and remove its addresses immediately."""
        router = self._context.routers[name]
        effects: list[Effect] = []
        for _ in range(2):  # the first stop waits for a new master, the second does not
            if router.machine.state is not VrrpState.INIT:
                effects += self.feed(router, vrrp.Stop(), now)
        self.resume -= {name}
        self.stalled.discard([name])
        self._timers.set(name, None)
        del self._context.routers[name]
        deletion = (_as_deletion(effect, name) for effect in effects if not isinstance(effect, InstanceHandover))
        return [*deletion, CloseSocket(name)]

    def _change(self, router: Router, instance: VrrpInstance, grouped: bool, now: float) -> list[Effect]:
        effects: list[Effect] = []
        reason = identity_change(router.instance, instance)
        if reason is not None:
            effects += self.feed(router, vrrp.Restart(reason), now)  # priority 0 is sent with the old identity
            router.socket_backoff.record_success()
            router.send_backoff.record_success()
        router.instance = instance
        router.address_failures.reset()
        router.adverts.clear_cache()
        return [*effects, *self.feed(router, vrrp.Reconfigure(instance, grouped), now)]

    def synchronise_group(self, group: SyncGroupMachine, now: float) -> list[Effect]:
        """Bring a group and its members into one state."""
        masters = [name for name in group.members if self._context.routers[name].machine.has_addresses]
        return self.execute_commands(group, group.align_members(masters), now)

    # -- state machine effects ---------------------------------------------------------------------------------

    def feed(self, router: Router, event: vrrp.Input, now: float) -> list[Effect]:
        """Pass an input to a router's state machine; return all effects, including those in its sync group."""
        return self._execute(router, router.machine.receive(event, now), now)

    def _execute(self, router: Router, machine_effects: Iterable[vrrp.Effect], now: float) -> list[Effect]:
        """Translate a state machine's effects into the engine's."""
        name = router.instance.name
        effects: list[Effect] = []
        self.arm(router)
        for effect in machine_effects:
            match effect:
                case vrrp.SendAdvert(priority=priority):
                    effects += router.send(priority)
                case vrrp.Announce():
                    self._announce(router, effect, now)
                case vrrp.HeartbeatStatusChanged():
                    self._context.needs_reconcile = True
                case vrrp.LowerPriority():
                    effects += self._end_split_brain(router, now)
                case vrrp.SuccessorSeen():
                    effects += map(VipsHandedOver, self.groups.members_with(name))
                case vrrp.VipConflict(reason=reason):
                    effects.append(InstanceContested(name, reason))
                case Log():
                    effects.append(effect)
                case vrrp.Transition():
                    effects += self._report_transition(router, effect, now)
                case vrrp.Handover(target=target):
                    effects += self._report_handover(router, state_name(target))
                case vrrp.GroupRequest(requested=wants_master):
                    symbol = sync_group.Symbol.REQUEST if wants_master else sync_group.Symbol.WITHDRAW
                    effects += self.report(self.groups.by_member.get(name), symbol, name, now)
        return effects

    def _announce(self, router: Router, announce: vrrp.Announce, now: float) -> None:
        if announce.other_interfaces:
            self._announcements.announce_on_other_links(router, now)
        else:
            self._announcements.announce_all(router, announce.count, now)

    def _end_split_brain(self, router: Router, now: float) -> list[Effect]:
        """Follow up the reply to a master of lower priority, which is about to step down."""
        if router.instance.garp.lower_prio_repeat:
            self._repeat_virtual_mac(router, now)
        name = router.instance.name
        return [InstanceNoticed(name, "MASTER_RX_LOWER_PRI", router.machine.priority), SecondMasterEnded(name)]

    def _repeat_virtual_mac(self, router: Router, now: float) -> None:
        if router.instance.virtual_links and Extension.EXTRA_ANNOUNCEMENTS in self._context.extensions:
            for delay_s in VIRTUAL_MAC_REPEATS_S:
                self._announcements.announce_all(router, 1, now + delay_s)

    def _report_transition(self, router: Router, transition: vrrp.Transition, now: float) -> list[Effect]:
        """Report a change of state, and notify the sync group, whose other members then follow."""
        name, after = router.instance.name, transition.after
        group = self.groups.by_member.get(name)
        self._context.needs_reconcile = True
        change = InstanceChanged(name, state_name(after), router.machine.priority, transition.reason)
        if after is VrrpState.MASTER:
            had_running_master = transition.reason.kind not in (ReasonKind.NO_ADVERT, ReasonKind.MASTER_TIMED_OUT)
            if had_running_master:
                self._repeat_virtual_mac(router, now)
            return [change, *self.report(group, sync_group.Symbol.MASTER, name, now)]
        if after is VrrpState.BACKUP and transition.before is VrrpState.MASTER:
            return [change, *self.report(group, sync_group.Symbol.BACKUP, name, now)]
        if after is VrrpState.BACKUP:
            self._announcements.announce_source(router, now)
        if after is VrrpState.BACKUP and group is not None:
            return [change, *self.synchronise_group(group, now)]  # it may have joined a group that is master
        return [change]

    def _report_handover(self, router: Router, target: str) -> list[Effect]:
        """Report the start or abort of a handover; for a sync group too, once its last member has followed."""
        name, routers = router.instance.name, self._context.routers
        if router.instance.virtual_links:
            self._context.needs_reconcile = True  # a macvlan ignores gratuitous ARP during a handover
        effects: list[Effect] = [InstanceHandover(name, target, router.machine.priority)]
        if (group := self.groups.by_member.get(name)) is not None:
            states = {routers[member].machine.state for member in group.members if routers[member].machine.has_addresses}
            if states == {router.machine.state}:
                effects.append(GroupHandover(group.name, target))
        return effects

    def report(self, group: SyncGroupMachine | None, symbol: sync_group.Symbol, member: str, now: float) -> list[Effect]:
        """Report a member's event to its group, and execute the group's commands."""
        if group is None:
            return []
        return self.execute_commands(group, group.receive(sync_group.MemberReport(symbol, member), now), now)

    def execute_commands(self, group: SyncGroupMachine, commands: Iterable[sync_group.Effect], now: float) -> list[Effect]:
        """Pass a group's commands to its members."""
        effects: list[Effect] = []
        for command in commands:
            match command:
                case sync_group.SetMemberState(name=name, state=state):
                    effects += self.feed(self._context.routers[name], vrrp.GroupCommand(state), now)
                case sync_group.GroupTransition(after=after):
                    if after is not VrrpState.INIT:
                        effects.append(Log(f"VRRP_Group({group.name}) Syncing instances to {after} state"))
                    effects.append(GroupChanged(group.name, state_name(after)))
        return effects


def _as_deletion(effect: Effect, name: str) -> Effect:
    """Turn the report of a router's stop into that of its deletion, for ``notify_deleted``."""
    if isinstance(effect, InstanceChanged) and (effect.name, effect.state) == (name, "STOP"):
        return replace(effect, state="DELETED")
    return effect


class TimerQueue:
    """Deadlines by name, at most one per name, so that only the routers that are due are visited."""

    def __init__(self) -> None:
        self._at: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []  # includes stale deadlines

    def set(self, name: str, at: float | None) -> None:
        """Set the deadline of a name; ``None`` removes it."""
        if self._at.get(name) == at:
            return
        if at is None:
            self._at.pop(name, None)
            return
        self._at[name] = at
        heappush(self._heap, (at, name))
        # An entry in the middle of a heap cannot be removed cheaply. A backup restarts its timer with each advert, so stale
        # entries would pile up until they are due.
        if len(self._heap) > 2 * len(self._at) + 64:
            self._heap = [(due, name) for name, due in self._at.items()]
            heapify(self._heap)

    def earliest(self) -> float | None:
        while self._heap:
            at, name = self._heap[0]
            if self._at.get(name) == at:
                return at
            heappop(self._heap)
        return None

    def due(self, now: float) -> list[str]:
        """Remove and return the names whose deadline has come, the earliest first."""
        names = []
        while (at := self.earliest()) is not None and at <= now:
            _, name = heappop(self._heap)
            del self._at[name]
            names.append(name)
        return names
