"""Invariants that must hold in every scenario of every cluster with consistent configurations, and their checker.

``Invariant`` lists the rules. A stateless function for each rule inspects the current state and yields a message for every
breach. ``InvariantChecker`` calls these functions, and decides when a breach has lasted too long.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterable, Iterator
from itertools import permutations
from typing import Final, NamedTuple

import msgspec

from relevo.model import VrrpInstance
from relevo.model.vrrp import PRIORITY_LAST_RESORT
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import InstanceChanged
from relevo.node.vrrp.engine import startup_hold_s
from relevo.node.vrrp.reconcile_addresses import RESTORE_PAUSE_S
from relevo.sim.cluster import Cluster, VirtualRouter
from relevo.sim.fault_events import Event, Fault
from relevo.sim.fault_injection import SimulatedCluster
from relevo.sim.lan import LATENCY_S
from relevo.wire.heartbeat import MAX_INSTANCES

# -- the rules ---------------------------------------------------------------------------------------------------------


class Invariant(enum.StrEnum):
    """The values appear in JSON and must not change."""

    ONE_MASTER = "one_master"
    """If two masters receive each other's adverts, one steps down within an advert interval. If they receive only
    heartbeats, one steps down when the ARP probes have a result.
    """
    A_MASTER = "a_master"
    """An eligible node that detects no master with client connectivity becomes master within the master-down time."""
    GROUPS = "groups"
    """No member of a sync group is master while another one is backup or has a fault."""
    CAUSE = "cause"
    """In a settled cluster, no state changes without an event that can cause the change."""
    SCRIPTS = "scripts"
    """Notify scripts receive every state exactly once, at a time when the VIPs match that state."""
    SETTLES = "settles"
    """Without further events, a cluster settles."""
    PRIORITY = "priority"
    """In a settled cluster, no backup that may preempt receives adverts from a master of lower priority."""
    NEIGHBOURS = "neighbours"
    """In a settled cluster, the neighbours send to the master, unless its gratuitous ARPs may have been lost."""
    RUNS = "runs"
    """No VRRP engine raises an exception."""


class Violation(msgspec.Struct, frozen=True):
    """An invariant that is violated at second ``at``."""

    invariant: Invariant
    at: float
    text: str


def two_masters(sim: SimulatedCluster, router: VirtualRouter) -> Iterator[tuple[str, bool]]:
    """``ONE_MASTER``: describe each pair of masters that can communicate, with whether only heartbeats connect them."""
    for one, other in permutations(sim.masters(router), 2):
        if sim.adverts_reach(one, other, router, reliably=True) and sim.adverts_reach(other, one, router, reliably=True):
            yield f"{one} and {other} are both master of {router.name} although adverts pass between them", False
        elif _are_joined_by_heartbeats(sim, one, other, router):
            yield f"{one} and {other} are both master of {router.name} although heartbeats pass between them", True


def _are_joined_by_heartbeats(sim: SimulatedCluster, one: str, other: str, router: VirtualRouter) -> bool:
    if not (_heartbeats_cover(sim, one, router) and _heartbeats_cover(sim, other, router)):
        return False
    # If neither master reaches the clients, both may stay master (``node.vrrp.heartbeat.decision``).
    if not sim.reaches_clients(one, router):
        return False
    if sim.simulation.segment(router.segment).losses.get(one):  # packet loss makes its ARP probes unreliable
        return False
    return sim.heartbeats_reach(one, other, reliably=True) and sim.heartbeats_reach(other, one, reliably=True)


def _heartbeats_cover(sim: SimulatedCluster, node: str, router: VirtualRouter) -> bool:
    """Whether heartbeats cover an instance: only the first ones fit, and one with authenticated adverts requires a key."""
    file, instance = sim.cluster.nodes[node].configuration, router.instances[node]
    has_signed_adverts = instance.auth_hmac is not None or instance.has_ah
    if has_signed_adverts and not file.directors.key_file:
        return False
    return instance in file.vrrp_instances[:MAX_INSTANCES]


def no_master(sim: SimulatedCluster, router: VirtualRouter) -> Iterator[str]:
    """``A_MASTER``: find the nodes that could be master and have no master to defer to."""
    masters = sim.masters(router)
    for node in router.instances:
        if node in masters or not sim.is_candidate(node, router):
            continue
        members = sim.group(node, router)  # a group stays backup while any of its members has a master
        if any(machine and machine.awaits_fencing for machine in (sim.state_machine(node, member) for member in members)):
            continue
        if not any(_may_defer(sim, node, master, member) for member in members for master in sim.masters(member)):
            yield f"{node} does not take over {router.name} although it detects no master"


def _may_defer(sim: SimulatedCluster, node: str, master: str, router: VirtualRouter) -> bool:
    """Whether a node detects a master: by adverts or, unless that cuts off the clients, by heartbeats."""
    if sim.adverts_reach(master, node, router, reliably=False):
        return True
    if not sim.cluster.nodes[node].heartbeat_link():
        return False
    if sim.reaches_clients(node, router) and not sim.reaches_clients(master, router):
        return False
    return sim.heartbeats_reach(master, node, reliably=False)


def split_group(sim: SimulatedCluster, node: str, router: VirtualRouter) -> Iterator[str]:
    """``GROUPS``: check that the members of a router's sync group agree on a node."""
    machines = (sim.state_machine(node, member) for member in sim.group(node, router))
    states = {machine.state for machine in machines if machine is not None}
    if VrrpState.MASTER in states and states & {VrrpState.BACKUP, VrrpState.FAULT}:
        yield f"only some members of the sync group of {router.instances[node].name} on {node} are master"


def misplaced_address(sim: SimulatedCluster, node: str, router: VirtualRouter, notified_state: str) -> Iterator[str]:
    """``SCRIPTS``: check that the presence of a node's VIP matches the state reported to its scripts."""
    if sim.has_vip(node, router) is not (notified_state == VrrpState.MASTER):
        yield f"{router.name} on {node} is reported as {notified_state}, but its VIP does not match that state"


def wrong_master(sim: SimulatedCluster, router: VirtualRouter) -> Iterator[str]:
    """``PRIORITY``: find the backups that should have preempted the only master, in every member of their group."""
    masters = sim.masters(router)
    if len(masters) != 1:
        return
    for node in router.instances:
        if all(_should_preempt(sim, node, masters[0], member) for member in sim.group(node, router)):
            yield f"{node} does not preempt {masters[0]} in {router.name} although it has a higher priority"


def _should_preempt(sim: SimulatedCluster, node: str, master: str, router: VirtualRouter) -> bool:
    ours = sim.state_machine(node, router)
    theirs = sim.state_machine(master, router) if master in router.instances else None
    if not ours or not theirs or ours.state is not VrrpState.BACKUP or sim.has_fault(node, Fault.HAND_OVER):
        return False
    replaces_failing = ours.instance.preempt_failing_master and theirs.priority == PRIORITY_LAST_RESORT
    return (ours.instance.preempt or replaces_failing) and ours.priority > theirs.priority


# -- the checker -------------------------------------------------------------------------------------------------------

_HARMLESS: Final = (Fault.RELOAD, Fault.DUPLICATES, Fault.ADDRESS_REMOVED, Fault.ADDRESS_CLAIMED)
"""Faults that must not change any state in a settled cluster."""
_ADVERT_FAULTS: Final = (Fault.CUT, Fault.CUT_IN, Fault.CUT_OUT, Fault.FILTER)
"""Faults that a node notices only when an advert is overdue."""
_ARP_FAULTS: Final = (Fault.CUT, Fault.CUT_IN, Fault.CUT_OUT, Fault.LOSS, Fault.LINK_DOWN, Fault.ADDRESS_CLAIMED)
"""Faults that may leave wrong ARP entries: gratuitous ARPs are lost, or a foreign one is answered up to ten minutes later."""


class _Breach(NamedTuple):
    """Two masters or none, which is tolerated for ``limit_s``."""

    invariant: Invariant
    text: str
    limit_s: float
    needs_probes: bool = False
    """Whether only heartbeats connect the two masters. They then have at least ``Limits.probed_s`` from the loss of adverts."""


class InvariantChecker:
    """Checks the invariants on a ``SimulatedCluster``; ``violation`` is the first violation.

        before_event      a fault starts or ends     restarts the time limits, and allows state changes again
        on_state_change   a state changes            checks that it has a cause, and that the scripts are notified once
        check             anything has changed       checks for two masters or none, split groups and missed notifications
        on_settled        the cluster has settled    checks the steady state: priorities, and the neighbours' ARP caches

    Having two masters or none is a violation only if it lasts longer after the last event than ``Limits`` allows.
    All times are in seconds since the start of the scenario.
    """

    def __init__(self, sim: SimulatedCluster) -> None:
        self.violation: Violation | None = None
        self.limits = limits_of(sim.cluster)
        self._sim = sim
        # ONE_MASTER and A_MASTER: a time limit starts at the later of these two times.
        self._breached_since: dict[_Breach, float] = {}
        self._event_at = -math.inf
        self._adverts_stopped_at = -math.inf
        # CAUSE: the time of the last event that may change a state, and whether the cluster has settled since.
        self._cause_at = -math.inf
        self._is_settled = False
        # SCRIPTS: by node, the last state that each instance's notify scripts received.
        self._notified: dict[str, dict[str, str]] = {node: {} for node in sim.hosts}
        self._removed_at: dict[str, float] = {}  # by node: when another program last removed a VIP
        # NEIGHBOURS: whether such a fault has occurred since the ARP caches were last correct.
        self._stale_arp_allowed = False

    def record_violation(self, invariant: Invariant, now: float, text: str) -> None:
        """Record a violation, unless there is an earlier one."""
        self.violation = self.violation or Violation(invariant, now, text)

    def before_event(self, event: Event, now: float, *, begins: bool) -> None:
        self._check_limits(now)
        self._event_at = now
        if begins and event.fault in _ADVERT_FAULTS:
            self._adverts_stopped_at = now
        if event.fault is Fault.ADDRESS_REMOVED:
            self._removed_at[event.node] = now
        if event.fault in _ARP_FAULTS:
            self._stale_arp_allowed = True
        if not (self._is_settled and self._is_harmless(event, begins=begins)):
            self._is_settled, self._cause_at = False, now
        if event.fault in (Fault.CRASH, Fault.KILL):  # the next daemon has no record of earlier notifications
            self._notified[event.node].clear()

    def on_state_change(self, node: str, router: VirtualRouter, change: InstanceChanged, now: float) -> None:
        """Check a state change at the moment when its notify scripts would start."""
        if self._is_settled:
            self.record_violation(Invariant.CAUSE, now, f"{change.name} on {node} enters {change.state} without a cause")
        if self._notified[node].get(change.name) == change.state:
            self.record_violation(
                Invariant.SCRIPTS, now, f"the notify scripts of {change.name} on {node} receive {change.state} twice"
            )
        self._notified[node][change.name] = change.state
        self._record_violations(Invariant.SCRIPTS, now, misplaced_address(self._sim, node, router, change.state))

    def check(self, now: float) -> None:
        self._check_limits(now)  # first: a breach that has just ended may have lasted too long
        sim = self._sim
        breaches = []
        for router in sim.cluster.routers:
            breaches += [
                _Breach(Invariant.ONE_MASTER, text, self.limits.two_masters_s, needs_probes)
                for text, needs_probes in two_masters(sim, router)
            ]
            breaches += [_Breach(Invariant.A_MASTER, text, self.limits.no_master_s) for text in no_master(sim, router)]
            for node in router.instances:
                self._record_violations(Invariant.GROUPS, now, split_group(sim, node, router))
                self._check_scripts(node, router, now)
        self._breached_since = {breach: self._breached_since.get(breach, now) for breach in breaches}

    def on_settled(self, now: float) -> None:
        self._is_settled = True
        self._check_limits(math.inf)  # a remaining breach would last for ever
        all_neighbours_right = True
        for router in self._sim.cluster.routers:
            self._record_violations(Invariant.PRIORITY, now, wrong_master(self._sim, router))
            all_neighbours_right &= self._check_neighbours(router, now)
        if all_neighbours_right:
            self._stale_arp_allowed = False
        if any(event.fault in _ARP_FAULTS for event in self._sim.active_faults):
            self._stale_arp_allowed = True

    def _record_violations(self, invariant: Invariant, now: float, texts: Iterable[str]) -> None:
        for text in texts:
            self.record_violation(invariant, now, text)

    def _check_limits(self, now: float) -> None:
        for breach, since in self._breached_since.items():
            due = max(since, self._event_at) + breach.limit_s
            if breach.needs_probes:
                due = max(due, self._adverts_stopped_at + self.limits.probed_s)
            if due < now:
                self.record_violation(breach.invariant, due, breach.text)

    def _check_scripts(self, node: str, router: VirtualRouter, now: float) -> None:
        machine, name = self._sim.state_machine(node, router), router.instances[node].name
        if machine is None or machine.state not in (VrrpState.MASTER, VrrpState.BACKUP, VrrpState.FAULT):
            return
        if self._notified[node].get(name) != machine.state:
            self.record_violation(
                Invariant.SCRIPTS, now, f"the notify scripts of {name} on {node} do not receive {machine.state}"
            )
        if now > self._removed_at.get(node, -math.inf) + RESTORE_PAUSE_S:  # a VIP that is removed again is not restored at once
            self._record_violations(Invariant.SCRIPTS, now, misplaced_address(self._sim, node, router, machine.state))

    def _check_neighbours(self, router: VirtualRouter, now: float) -> bool:
        """Return whether the neighbours send to the master. Any other receiver is a violation, unless a fault explains it."""
        if not all(map(_relies_on_garp, router.instances.values())):
            return True
        masters = self._sim.masters(router)
        holders = [node for node in router.instances if self._sim.has_vip(node, router)]
        if len(masters) != 1 or masters != holders:
            return False  # there is no single master
        receiver = self._sim.simulation.segment(router.segment).arp_cache.get(router.address)
        if receiver != masters[0] and not self._stale_arp_allowed:
            self.record_violation(Invariant.NEIGHBOURS, now, f"clients send to {receiver}, but {masters[0]} has {router.address}")
        return receiver == masters[0]

    def _is_harmless(self, event: Event, *, begins: bool) -> bool:
        """Whether an event must not cause any state change in a settled cluster."""
        routers = [router for router in self._sim.cluster.routers if event.node in router.instances]
        match event.fault:
            case Fault.PAUSE if begins:  # pausing a backup affects no other node
                return not any(self._sim.has_vip(event.node, router) for router in routers)
            case Fault.PAUSE:  # a backup must not mistake its own pause for a master failure
                return self._cause_at < event.at - LATENCY_S
            case Fault.CLOCK:  # only authenticated adverts carry a timestamp
                return not any(router.instances[event.node].auth_hmac for router in routers)
            case Fault.DELAY:
                return all(event.amount < router.instances[event.node].advert_interval_s / 2 for router in routers)
        return event.fault in _HARMLESS


def _relies_on_garp(instance: VrrpInstance) -> bool:
    """Whether the neighbours on an instance's segment depend on its gratuitous ARPs, and none of these is disabled."""
    if not instance.addresses or instance.addresses[0].device not in ("", instance.interface) or instance.transport.udp_port:
        return False  # the VIP is on another link, or has a virtual MAC address, which does not change
    return bool(instance.garp.repeat and instance.garp.lower_prio_repeat) and not instance.lower_prio_no_advert


# Time limits after an event for two masters, no master, and state changes.
#
# They are computed from the configuration according to RFC 9568 §6.1, independently of the state machines under test.


_ROUND_TRIP_S: Final = 0.1 + 3 * LATENCY_S
"""Round-trip time of an advert and its response, with the longest delay that the generator injects."""
_PROBING_S: Final = 2.0
"""Time for the nodes to detect that a neighbour has stopped or resumed answering, and to report that to each other."""
_OVERDUE_INTERVALS: Final = 1.5
"""Advert intervals after which a node misses an advert, and begins to probe."""
_LATE_MASTER_S: Final = 0.3
"""Minimum time that a backup waits for a master that has been late before, regardless of the interval."""


class Limits(msgspec.Struct, frozen=True):
    """Seconds after the last event during which two masters, no master, and state changes are allowed."""

    two_masters_s: float
    no_master_s: float
    settle_s: float
    probed_s: float
    """Seconds from the loss of adverts to the result of the ARP probes. After a planned failover, a takeover can come first."""


def limits_of(cluster: Cluster) -> Limits:
    """Return the limits for all routers of a cluster: those of its slowest instance."""
    files = [node.configuration for node in cluster.nodes.values()]
    instances = cluster.instances()
    interval_s = max(instance.advert_interval_s for instance in instances)
    # The master-down time, with the longest skew time: a second in version 2, an interval in version 3.
    down_s = max(
        instance.down_timer_adverts * interval_s + (1.0 if instance.version == 2 else interval_s) for instance in instances
    )
    held_s = max(startup_hold_s(file, 0.0) for file in files)
    held_s += max((delay.up_s + delay.down_s for file in files for delay in file.link_delays), default=0.0)

    no_master_s = max(down_s, _LATE_MASTER_S + interval_s) + held_s + _ROUND_TRIP_S
    two_masters_s = interval_s + _ROUND_TRIP_S  # the next advert from the preferred master ends it
    if any(file.directors.addresses for file in files):
        two_masters_s = max(two_masters_s, _PROBING_S)
        no_master_s += _PROBING_S
    waits_s = max(instance.preempt_delay_s + instance.garp.delay_s + instance.garp.lower_prio_delay_s for instance in instances)
    # Nodes that may fence each other take turns.
    turns_s = (file.global_defs.effective_fence_timeout_s + 2 * down_s for file in files if file.directors.fence)
    waits_s += max(turns_s, default=0.0)
    settle_s = len(files) * (no_master_s + waits_s)  # at worst the nodes take over one after the other
    return Limits(two_masters_s, no_master_s, settle_s, probed_s=_OVERDUE_INTERVALS * interval_s + _PROBING_S)
