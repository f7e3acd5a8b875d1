"""What must hold in every history of every cluster whose files agree.

The judge looks at three kinds of moments: at each change that scripts are told of (``hear``), after anything has changed
(``look``), and when the cluster has settled (``at_rest``). Two masters, or none, are no violation at first: they become one by
lasting longer than ``Limits`` allows after the last event.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Iterator
from itertools import permutations
from typing import Final

import msgspec

from relevo.machines.vrrp import State
from relevo.model.vrrp import PRIORITY_LAST_RESORT, VrrpInstance
from relevo.node.director.director import startup_hold_s
from relevo.node.director.effects import InstanceChanged
from relevo.sim.cluster import Cluster, VirtualRouter
from relevo.sim.events import Event, Trouble
from relevo.sim.lan import LATENCY_S
from relevo.sim.stage import Stage
from relevo.wire.beats import MAX_STANCES


class Invariant(enum.StrEnum):
    """The values are names in JSON; they do not change."""

    ONE_MASTER = "one_master"
    """Of two masters that hear each other by adverts or by beats, one gives way within an advert interval."""
    A_MASTER = "a_master"
    """A node that could be master, and hears none that reaches the clients, is master within the master-down time."""
    GROUPS = "groups"
    """No member of a sync group is master while another one is backup or has a fault."""
    CAUSE = "cause"
    """In a cluster that has settled, no state changes without an event that can cause that."""
    SCRIPTS = "scripts"
    """Notify scripts get every state once, when the addresses are as it says."""
    SETTLES = "settles"
    """A cluster that is left alone comes to rest."""
    PRIORITY = "priority"
    """At rest, no backup that may preempt hears a master of lower priority."""
    NEIGHBOURS = "neighbours"
    """At rest, the neighbours send to the master, unless its announcements may have been lost."""
    RUNS = "runs"
    """No director raises an exception."""


class Violation(msgspec.Struct, frozen=True):
    """An invariant that does not hold at the second ``at``."""

    invariant: Invariant
    at: float
    text: str


class Limits(msgspec.Struct, frozen=True):
    """Seconds after the last event for which there may be two masters, no master, and changes."""

    two_s: float
    none_s: float
    unrest_s: float


_ON_THE_WAY_S: Final = 0.1 + 3 * LATENCY_S
"""An advert and its answer, with the longest delay that the generator draws."""
_ASKING_S: Final = 2.0
"""Until directors know that a neighbour has ceased to answer, or answers again, and have told each other."""
_LATE_MASTER_S: Final = 0.3
"""What a backup waits for a master that has been late before, however short the interval is."""
_HARMLESS: Final = (Trouble.RELOAD, Trouble.DUPLICATES, Trouble.ADDRESS_REMOVED, Trouble.ADDRESS_CLAIMED)
"""These must change no state in a cluster that has settled."""
_LOSING: Final = (Trouble.CUT, Trouble.CUT_IN, Trouble.CUT_OUT, Trouble.LOSS, Trouble.LINK_DOWN, Trouble.ADDRESS_CLAIMED)
"""Announcements may be lost in these; and a stranger's is answered after ten minutes at worst."""


def limits_of(cluster: Cluster) -> Limits:
    """Work the limits out from the files, by RFC 9568 §6.1 and not by the code that is judged."""
    files = [node.configuration for node in cluster.nodes.values()]
    instances = [instance for file in files for instance in file.vrrp_instances]
    interval_s = max(instance.advert_interval_s for instance in instances)
    # The master-down time, with the longest skew time: a second in version 2, an interval in version 3.
    down_s = max(i.down_timer_adverts * interval_s + (1.0 if i.version == 2 else interval_s) for i in instances)
    held_s = max(startup_hold_s(file, 0.0) for file in files)
    held_s += max((delay.up_s + delay.down_s for file in files for delay in file.link_delays), default=0.0)
    none_s = max(down_s, _LATE_MASTER_S + interval_s) + held_s + _ON_THE_WAY_S
    two_s = interval_s + _ON_THE_WAY_S  # the next advert of the better master ends it
    if any(file.directors.addresses for file in files):
        two_s, none_s = max(two_s, _ASKING_S), none_s + _ASKING_S
    waits_s = max(i.preempt_delay_s + i.garp.delay_s + i.garp.lower_prio_delay_s for i in instances)
    return Limits(two_s, none_s, unrest_s=len(files) * (none_s + waits_s))  # at worst the nodes take over one after the other


def _tells_neighbours(instance: VrrpInstance) -> bool:
    """Whether the neighbours on an instance's segment depend on its announcements, and its file turns none of them off."""
    if not instance.addresses or instance.addresses[0].device not in ("", instance.interface) or instance.transport.udp_port:
        return False  # the address is elsewhere, or has a virtual hardware address, which nobody has to learn anew
    return bool(instance.garp.repeat and instance.garp.lower_prio_repeat) and not instance.lower_prio_no_advert


class Judge:
    """Watches a stage. ``violation`` is the first one; times are those of the history."""

    def __init__(self, stage: Stage) -> None:
        self.violation: Violation | None = None
        self.limits = limits_of(stage.cluster)
        self._stage = stage
        self._open: dict[tuple[Invariant, str], float] = {}  # what must not last, and since when it does
        self._told: dict[tuple[str, str], str] = {}  # the last state that scripts got, by node and instance
        self._event_at = -math.inf
        self._cause_at = -math.inf  # the last event that may change a state
        self._calm = False  # whether the cluster has settled since the last cause
        self._may_be_lost = False  # whether announcements were, since the neighbours were last right

    def violate(self, invariant: Invariant, now: float, text: str) -> None:
        """Record a violation, unless there is one."""
        self.violation = self.violation or Violation(invariant, now, text)

    def before_event(self, event: Event, now: float, *, begins: bool) -> None:
        """Note that a trouble is about to begin or end: the limits count anew."""
        self._check_limits(now)
        self._event_at = now
        self._may_be_lost |= event.trouble in _LOSING
        if not (self._calm and self._is_harmless(event, begins)):
            self._calm, self._cause_at = False, now
        if event.trouble in (Trouble.CRASH, Trouble.KILL):  # the next daemon knows nothing of what the scripts were told
            self._told = {key: state for key, state in self._told.items() if key[0] != event.node}

    def _is_harmless(self, event: Event, begins: bool) -> bool:
        """Whether a cluster that has settled must go through an event without any change of state."""
        routers = [router for router in self._stage.cluster.routers if event.node in router.instances]
        match event.trouble:
            case Trouble.PAUSE if begins:  # nobody misses a backup
                return not any(self._stage.holds(event.node, router) for router in routers)
            case Trouble.PAUSE:  # a backup that was away itself has heard no silence
                return self._cause_at < event.at - LATENCY_S
            case Trouble.CLOCK:  # only signed adverts carry the time
                return not any(router.instances[event.node].auth_hmac for router in routers)
            case Trouble.DELAY:
                return all(event.amount < router.instances[event.node].advert_interval_s / 2 for router in routers)
        return event.trouble in _HARMLESS

    def hear(self, node: str, router: VirtualRouter, change: InstanceChanged, now: float) -> None:
        """Judge a change at the moment in which its scripts would start."""
        if self._calm:
            self.violate(Invariant.CAUSE, now, f"{change.name} on {node} becomes {change.state}, and nothing has caused that")
        if self._told.get((node, change.name)) == change.state:
            self.violate(Invariant.SCRIPTS, now, f"the scripts of {change.name} on {node} get {change.state} twice")
        self._told[node, change.name] = change.state
        self._check_address(node, router, change.state, now)

    def _check_address(self, node: str, router: VirtualRouter, told: str, now: float) -> None:
        if self._stage.holds(node, router) is not (told == State.MASTER):
            self.violate(Invariant.SCRIPTS, now, f"{router.name} on {node} is said to be {told}, and its address is otherwise")

    def look(self, now: float) -> None:
        """Judge the cluster after something has changed."""
        self._check_limits(now)  # first: what has just ended may have lasted too long
        routers = self._stage.cluster.routers
        wrongs = [wrong for router in routers for wrong in (*self._two_masters(router), *self._no_master(router))]
        self._open = {wrong: self._open.get(wrong, now) for wrong in wrongs}
        for router in routers:
            for node in router.instances:
                self._check_group(node, router, now)
                self._check_scripts(node, router, now)

    def _check_group(self, node: str, router: VirtualRouter, now: float) -> None:
        machines = (self._stage.machine(node, member) for member in self._stage.group(node, router))
        states = {machine.state for machine in machines if machine is not None}
        if State.MASTER in states and states & {State.BACKUP, State.FAULT}:
            self.violate(Invariant.GROUPS, now, f"the group of {router.instances[node].name} on {node} is only in part master")

    def _check_scripts(self, node: str, router: VirtualRouter, now: float) -> None:
        machine, name = self._stage.machine(node, router), router.instances[node].name
        if machine is None or machine.state not in (State.MASTER, State.BACKUP, State.FAULT):
            return
        if self._told.get((node, name)) != machine.state:
            self.violate(Invariant.SCRIPTS, now, f"the scripts of {name} on {node} miss {machine.state}")
        self._check_address(node, router, machine.state, now)

    def _two_masters(self, router: VirtualRouter) -> Iterator[tuple[Invariant, str]]:
        """Yield the pairs of masters that could know of each other."""
        stage = self._stage
        for one, other in permutations(self._masters(router), 2):
            if stage.reaches(one, other, router, surely=True) and stage.reaches(other, one, router, surely=True):
                yield Invariant.ONE_MASTER, f"{one} and {other} are both master of {router.name}, though nothing is between them"
            elif self._are_joined_by_beats(one, other, router):
                yield Invariant.ONE_MASTER, f"{one} and {other} are both master of {router.name}, though beats pass between them"

    def _no_master(self, router: VirtualRouter) -> Iterator[tuple[Invariant, str]]:
        """Yield the nodes that could be master, and have nobody to leave that to."""
        masters = self._masters(router)
        for node in router.instances:
            if node in masters or not self._stage.is_candidate(node, router):
                continue
            members = self._stage.group(node, router)  # a group stays backup while one of its members hears a master
            if not any(self._may_defer(node, master, member) for member in members for master in self._masters(member)):
                yield Invariant.A_MASTER, f"{node} hears no master of {router.name}, and does not take over"

    def _are_joined_by_beats(self, one: str, other: str, router: VirtualRouter) -> bool:
        stage = self._stage
        for node in (one, other):
            file, instance = stage.cluster.nodes[node].configuration, router.instances[node]
            is_signed = instance.auth_hmac is not None or instance.has_ah
            if (is_signed and not file.directors.key_file) or instance not in file.vrrp_instances[:MAX_STANCES]:
                return False  # beats do not tell of it
        lan = stage.simulation.segment(router.segment)
        # Where neither reaches the clients, both may serve (``machines.precedence``); and loss makes the answers of ARP unsure.
        has_clients = stage.has_clients(one, router) and not lan.losses.get(one)
        return has_clients and stage.beats_reach(one, other, surely=True) and stage.beats_reach(other, one, surely=True)

    def _may_defer(self, node: str, master: str, router: VirtualRouter) -> bool:
        """Whether a node hears a master: by adverts, or by the directors' means if the clients lose nothing by that."""
        stage = self._stage
        if stage.reaches(master, node, router, surely=False):
            return True
        if not stage.cluster.nodes[node].link_of_beats():
            return False
        lan = stage.simulation.segment(router.segment)
        hears_announcements = lan.joins(master, node)
        # Those of any director: a third one tells which master it hears.
        hears_beats = any(stage.beats_reach(other, node, surely=False) for other in router.instances if other != node)
        return (hears_announcements or hears_beats) and (stage.has_clients(master, router) or not stage.has_clients(node, router))

    def _masters(self, router: VirtualRouter) -> list[str]:
        return [node for node in router.instances if (machine := self._stage.machine(node, router)) and machine.has_addresses]

    def _check_limits(self, now: float) -> None:
        for (invariant, text), since in self._open.items():
            limit_s = self.limits.two_s if invariant is Invariant.ONE_MASTER else self.limits.none_s
            if (due := max(since, self._event_at) + limit_s) < now:
                self.violate(invariant, due, text)

    def at_rest(self, now: float) -> None:
        """Judge a cluster that has settled: what is wrong now stays wrong."""
        self._calm = True
        self._check_limits(math.inf)
        misled = False
        for router in self._stage.cluster.routers:
            self._check_priority(router, now)
            misled |= self._check_neighbours(router, now)
        # A lost announcement stays an excuse until the neighbours of all routers have been right again.
        self._may_be_lost = (self._may_be_lost and misled) or any(event.trouble in _LOSING for event in self._stage.troubles)

    def _check_priority(self, router: VirtualRouter, now: float) -> None:
        masters = self._masters(router)
        if len(masters) != 1:
            return
        for node in router.instances:
            if all(self._outranks(node, masters[0], member) for member in self._stage.group(node, router)):
                self.violate(Invariant.PRIORITY, now, f"{node} leaves {router.name} to {masters[0]}, whose priority is lower")

    def _check_neighbours(self, router: VirtualRouter, now: float) -> bool:
        """Return whether the neighbours may send to a wrong node, be that a violation or not."""
        if not all(map(_tells_neighbours, router.instances.values())):
            return False
        stage, masters = self._stage, self._masters(router)
        if len(masters) != 1 or masters != [node for node in router.instances if stage.holds(node, router)]:
            return True  # there is no one right node
        owner = stage.simulation.segment(router.segment).owners.get(router.address)
        if owner != masters[0] and not self._may_be_lost:
            self.violate(Invariant.NEIGHBOURS, now, f"clients send to {owner}, and {masters[0]} has {router.address}")
        return owner != masters[0]

    def _outranks(self, node: str, master: str, router: VirtualRouter) -> bool:
        """Whether a node is a backup that should have preempted a master."""
        stage = self._stage
        ours = stage.machine(node, router)
        theirs = stage.machine(master, router) if master in router.instances else None
        if not ours or not theirs or ours.state is not State.BACKUP or stage.has_trouble(node, Trouble.HAND_OVER):
            return False
        misses_beats = stage.cluster.nodes[node].link_of_beats() and not stage.beats_reach(master, node, surely=True)
        if ours.preemption.suppressed and misses_beats:  # it has handed its group over, and only beats can end that
            return False
        if stage.cluster.nodes[node].link_of_beats() and not all(stage.has_clients(n, router) for n in (node, master)):
            return False  # who reaches the clients comes before priority
        is_failing = ours.instance.preempt_failing_master and theirs.priority == PRIORITY_LAST_RESORT
        return (ours.instance.preempt or is_failing) and ours.priority > theirs.priority
