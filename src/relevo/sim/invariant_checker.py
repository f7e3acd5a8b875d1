"""Applies the ``invariants`` to a running history, and keeps the first violation.

    before_event    a trouble begins or ends    the limits count anew, and states may change again
    hear            a state changes             did anything cause that, and do the scripts get it once?
    look            anything has changed        two masters or none, split groups, states that scripts have missed
    at_rest         the cluster has settled     what is wrong now stays wrong: priorities, and the neighbours' ARP caches

Two masters, or none, are no violation at first: they become one by lasting longer than ``limits`` allows after the last event.
All times are seconds of the history.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from relevo.fsm.vrrp import State
from relevo.model import VrrpInstance
from relevo.node.vrrp.effects import InstanceChanged
from relevo.node.vrrp.engine import startup_hold_s
from relevo.sim import invariants
from relevo.sim.cluster import Cluster, VirtualRouter
from relevo.sim.events import Event, Trouble
from relevo.sim.fault_injection import Stage
from relevo.sim.invariants import Invariant, Violation
from relevo.sim.lan import LATENCY_S

_HARMLESS: Final = (Trouble.RELOAD, Trouble.DUPLICATES, Trouble.ADDRESS_REMOVED, Trouble.ADDRESS_CLAIMED)
"""Troubles that must change no state in a cluster that has settled."""
_MISLEADING: Final = (Trouble.CUT, Trouble.CUT_IN, Trouble.CUT_OUT, Trouble.LOSS, Trouble.LINK_DOWN, Trouble.ADDRESS_CLAIMED)
"""Troubles that may mislead the neighbours: announcements are lost, or a stranger's is answered after up to ten minutes."""


class _Breach(NamedTuple):
    """Two masters or none, which is tolerated for ``limit_s``."""

    invariant: Invariant
    text: str
    limit_s: float


class Judge:
    """Watches a stage; ``violation`` is the first one."""

    def __init__(self, stage: Stage) -> None:
        self.violation: Violation | None = None
        self.limits = limits_of(stage.cluster)
        self._stage = stage
        # ONE_MASTER and A_MASTER: a limit counts from the later of these two times.
        self._breached_since: dict[_Breach, float] = {}
        self._event_at = -math.inf
        # CAUSE: when the last event came that may change a state, and whether the cluster has settled since.
        self._cause_at = -math.inf
        self._is_calm = False
        # SCRIPTS: by node, the last state that the scripts of each instance got.
        self._told: dict[str, dict[str, str]] = {node: {} for node in stage.hosts}
        # NEIGHBOURS: whether a misleading trouble came since the neighbours were last right.
        self._neighbours_excused = False

    def violate(self, invariant: Invariant, now: float, text: str) -> None:
        """Record a violation, unless there is an earlier one."""
        self.violation = self.violation or Violation(invariant, now, text)

    def before_event(self, event: Event, now: float, *, begins: bool) -> None:
        """Note that a trouble is about to begin or end."""
        self._check_limits(now)
        self._event_at = now
        if event.trouble in _MISLEADING:
            self._neighbours_excused = True
        if not (self._is_calm and self._is_harmless(event, begins=begins)):
            self._is_calm, self._cause_at = False, now
        if event.trouble in (Trouble.CRASH, Trouble.KILL):  # the next daemon knows nothing of what the scripts were told
            self._told[event.node].clear()

    def hear(self, node: str, router: VirtualRouter, change: InstanceChanged, now: float) -> None:
        """Judge a change of state at the moment in which its scripts would start."""
        if self._is_calm:
            self.violate(Invariant.CAUSE, now, f"{change.name} on {node} becomes {change.state}, and nothing has caused that")
        if self._told[node].get(change.name) == change.state:
            self.violate(Invariant.SCRIPTS, now, f"the scripts of {change.name} on {node} get {change.state} twice")
        self._told[node][change.name] = change.state
        self._violate_each(Invariant.SCRIPTS, now, invariants.misplaced_address(self._stage, node, router, change.state))

    def look(self, now: float) -> None:
        """Judge the cluster after something has changed."""
        self._check_limits(now)  # first: what has just ended may have lasted too long
        stage = self._stage
        breaches = []
        for router in stage.cluster.routers:
            breaches += [_Breach(Invariant.ONE_MASTER, text, self.limits.two_s) for text in invariants.two_masters(stage, router)]
            breaches += [_Breach(Invariant.A_MASTER, text, self.limits.none_s) for text in invariants.no_master(stage, router)]
            for node in router.instances:
                self._violate_each(Invariant.GROUPS, now, invariants.split_group(stage, node, router))
                self._check_scripts(node, router, now)
        self._breached_since = {breach: self._breached_since.get(breach, now) for breach in breaches}

    def at_rest(self, now: float) -> None:
        """Judge a cluster that has settled."""
        self._is_calm = True
        self._check_limits(math.inf)  # nothing will end a breach any more
        all_neighbours_right = True
        for router in self._stage.cluster.routers:
            self._violate_each(Invariant.PRIORITY, now, invariants.wrong_master(self._stage, router))
            all_neighbours_right &= self._check_neighbours(router, now)
        if all_neighbours_right:
            self._neighbours_excused = False
        if any(event.trouble in _MISLEADING for event in self._stage.troubles):
            self._neighbours_excused = True

    def _violate_each(self, invariant: Invariant, now: float, texts: Iterable[str]) -> None:
        for text in texts:
            self.violate(invariant, now, text)

    def _check_limits(self, now: float) -> None:
        for breach, since in self._breached_since.items():
            due = max(since, self._event_at) + breach.limit_s
            if due < now:
                self.violate(breach.invariant, due, breach.text)

    def _check_scripts(self, node: str, router: VirtualRouter, now: float) -> None:
        machine, name = self._stage.machine(node, router), router.instances[node].name
        if machine is None or machine.state not in (State.MASTER, State.BACKUP, State.FAULT):
            return
        if self._told[node].get(name) != machine.state:
            self.violate(Invariant.SCRIPTS, now, f"the scripts of {name} on {node} miss {machine.state}")
        self._violate_each(Invariant.SCRIPTS, now, invariants.misplaced_address(self._stage, node, router, machine.state))

    def _check_neighbours(self, router: VirtualRouter, now: float) -> bool:
        """Return whether the neighbours send to the right node. A wrong node is a violation, unless that is excused."""
        if not all(map(_tells_neighbours, router.instances.values())):
            return True
        masters = self._stage.masters(router)
        holders = [node for node in router.instances if self._stage.holds(node, router)]
        if len(masters) != 1 or masters != holders:
            return False  # there is no one right node
        receiver = self._stage.simulation.segment(router.segment).owners.get(router.address)
        if receiver != masters[0] and not self._neighbours_excused:
            self.violate(Invariant.NEIGHBOURS, now, f"clients send to {receiver}, and {masters[0]} has {router.address}")
        return receiver == masters[0]

    def _is_harmless(self, event: Event, *, begins: bool) -> bool:
        """Whether a cluster that has settled must go through an event without any change of state."""
        routers = [router for router in self._stage.cluster.routers if event.node in router.instances]
        match event.trouble:
            case Trouble.PAUSE if begins:  # nobody misses a backup
                return not any(self._stage.holds(event.node, router) for router in routers)
            case Trouble.PAUSE:  # a backup must not take its own pause for the master's silence
                return self._cause_at < event.at - LATENCY_S
            case Trouble.CLOCK:  # only signed adverts carry the time
                return not any(router.instances[event.node].auth_hmac for router in routers)
            case Trouble.DELAY:
                return all(event.amount < router.instances[event.node].advert_interval_s / 2 for router in routers)
        return event.trouble in _HARMLESS


def _tells_neighbours(instance: VrrpInstance) -> bool:
    """Whether the neighbours on an instance's segment depend on its announcements, and its file turns none of them off."""
    if not instance.addresses or instance.addresses[0].device not in ("", instance.interface) or instance.transport.udp_port:
        return False  # the address is elsewhere, or has a virtual hardware address, which nobody has to learn anew
    return bool(instance.garp.repeat and instance.garp.lower_prio_repeat) and not instance.lower_prio_no_advert


# How long a cluster may have two masters, no master, or unrest after an event, before ``judge`` calls that a violation.
#
# The limits are worked out from the files by RFC 9568 §6.1. They do not use the timers of the machines, which are being judged.


_ON_THE_WAY_S: Final = 0.1 + 3 * LATENCY_S
"""An advert and its answer, with the longest delay that the generator draws."""
_ASKING_S: Final = 2.0
"""Until directors know that a neighbour has ceased to answer, or answers again, and have told each other."""
_LATE_MASTER_S: Final = 0.3
"""What a backup waits for a master that has been late before, however short the interval is."""


class Limits(msgspec.Struct, frozen=True):
    """Seconds after the last event for which there may be two masters, no master, and changes."""

    two_s: float
    none_s: float
    unrest_s: float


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

    none_s = max(down_s, _LATE_MASTER_S + interval_s) + held_s + _ON_THE_WAY_S
    two_s = interval_s + _ON_THE_WAY_S  # the next advert of the better master ends it
    if any(file.directors.addresses for file in files):
        two_s = max(two_s, _ASKING_S)
        none_s += _ASKING_S
    waits_s = max(instance.preempt_delay_s + instance.garp.delay_s + instance.garp.lower_prio_delay_s for instance in instances)
    return Limits(two_s, none_s, unrest_s=len(files) * (none_s + waits_s))  # at worst the nodes take over one after the other
