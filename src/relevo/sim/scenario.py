"""Runs a scenario (a sequence of events) on a simulated cluster, and shrinks a scenario that violates an invariant.

    result = run(cluster, events, seed)
    result.timeline    the events, and each state change with its reason
    result.outages     the periods in which a VIP had no master or two masters
    result.violation   the first violated invariant, which ends the scenario

**Idle time is skipped.** A cluster has settled when no random packet loss is active, its last gratuitous ARPs have been sent,
and its ``Phase`` repeats. Every further cycle would be identical, so whole cycles are skipped up to the next event.

The nodes' clocks do not advance meanwhile and their state is not modified, so they run a valid scenario with shorter idle
periods. State that expires only after minutes (a late master, an address conflict) may thus still exist at the next event.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec

from relevo.fsm.preemption import PreemptionWait
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import AddAddress, Effect, InstanceChanged, RemoveAddress
from relevo.node.vrrp.engine import VrrpEngine
from relevo.sim.cluster import Cluster
from relevo.sim.fault_events import Event, Fault
from relevo.sim.fault_injection import SimulatedCluster
from relevo.sim.invariants import Invariant, InvariantChecker, Violation
from relevo.sim.outages import Outage, OutageTracker

_MAX_REMOVED: Final = 4
"""Maximum number of consecutive events that ``shrink`` tries to remove at once."""
_PERIODS_TO_REPEAT: Final = 4
"""Advert periods after the last permitted change within which the phase of a cluster must repeat."""


class TimelineEntry(msgspec.Struct, frozen=True):
    """A timeline entry: the start or end of an ``event``, or the new ``state`` of a node's instance of a ``router``."""

    at: float
    node: str
    text: str
    event: Event | None = None
    router: str = ""
    state: str = ""


class ScenarioResult(msgspec.Struct):
    """The result of a scenario. Second 0 is the time at which the cluster has settled after its start."""

    timeline: list[TimelineEntry]
    outages: list[Outage]
    violation: Violation | None
    simulated_s: float
    skipped_s: float
    """``simulated_s`` and ``skipped_s`` add up to the length of the scenario."""


def run(cluster: Cluster, events: Sequence[Event], seed: int, *, seconds: float = 0.0, skip: bool = True) -> ScenarioResult:
    """Run until ``seconds``, or until the cluster has settled after the last event. ``seed`` determines the lost packets."""
    return _Run(SimulatedCluster(cluster, seed), skip=skip).run(events, seconds)


def shrink_violation(cluster: Cluster, events: Sequence[Event], seed: int, invariant: Invariant) -> tuple[Event, ...]:
    """Return a minimal subset of the events that violates the same invariant. Another violation would be a different bug."""

    def fails(subset: Sequence[Event]) -> bool:
        violation = run(cluster, subset, seed).violation
        return violation is not None and violation.invariant is invariant

    return shrink(events, fails)


def shrink(events: Sequence[Event], fails: Callable[[Sequence[Event]], bool]) -> tuple[Event, ...]:
    """Remove events for as long as the remaining scenario still ``fails``."""
    kept = tuple(events)
    while (smaller := next(filter(fails, _shortened(kept)), None)) is not None:
        kept = smaller
    return kept


def _shortened(events: tuple[Event, ...]) -> Iterator[tuple[Event, ...]]:
    """Yield the scenarios with some consecutive events removed. The shortest come first, as each try costs a whole run."""
    for count in range(_MAX_REMOVED, 0, -1):
        for first in range(len(events) - count + 1):
            yield events[:first] + events[first + count :]


class _Edge(NamedTuple):
    """The beginning or the end of an event."""

    at: float
    event: Event
    begins: bool


def _edges(events: Sequence[Event]) -> list[_Edge]:
    beginnings = [_Edge(event.at, event, begins=True) for event in events]
    ends = [_Edge(event.at + event.lasts_s, event, begins=False) for event in events]
    return sorted(beginnings + ends, key=lambda edge: edge.at)  # stable, so an instantaneous event starts before it ends


class _Run:
    """Runs one scenario, and passes every change to the invariant checker and the outage tracker."""

    def __init__(self, sim: SimulatedCluster, *, skip: bool) -> None:
        self._sim = sim
        self._skip = skip
        self._period_s = period_s(sim.cluster)
        self._garp_repeat_s = garp_repeat_s(sim.cluster)
        self._node_names = sim.cluster.nodes_by_address()

        self._checker = InvariantChecker(sim)
        self._outages = OutageTracker(sim)
        self._timeline: list[TimelineEntry] = []

        self._offset_s = 0.0  # offset of ``now`` from the nodes' clock
        self._skipped_s = 0.0
        self._changed_at = 0.0  # time of the last event, address change or state change
        self._has_unseen_change = False  # set while a host executes effects, and checked afterwards

    @property
    def now(self) -> float:
        """Scenario time. Unlike the nodes' clock, it excludes the start-up and includes skipped time."""
        return self._sim.simulation.now + self._offset_s

    def run(self, events: Sequence[Event], seconds: float) -> ScenarioResult:
        try:
            self._start()
            for edge in _edges(events):
                self._advance(edge.at)
                if self._checker.violation is not None:
                    break
                self._apply(edge.event, begins=edge.begins)
            self._settle(math.inf)
            self._advance(seconds)
        except Exception as error:  # report it as a violation, so that it gets a seed and a timeline and is shrunk
            self._checker.record_violation(
                Invariant.RUNS, self.now, f"the simulation failed with {error!r}, which is a bug in Relevo"
            )
        self._outages.end_all(self.now)
        simulated_s = self.now - self._skipped_s
        return ScenarioResult(self._timeline, self._outages.ended, self._checker.violation, simulated_s, self._skipped_s)

    def _start(self) -> None:
        for name, host in self._sim.hosts.items():
            host.listener = partial(self._on_effect, name)
            self._sim.start(host)
        self._check()
        self._settle(math.inf)
        if self._checker.violation is None:  # the start-up is excluded from the scenario unless it fails
            self._discard_startup()

    def _discard_startup(self) -> None:
        """Reset the scenario time to 0, and keep only the settled state of each instance."""
        self._offset_s = -self._sim.simulation.now
        self._changed_at += self._offset_s
        self._outages.restart()
        last = {(entry.router, entry.node): entry for entry in self._timeline}
        self._timeline = [msgspec.structs.replace(entry, at=0.0) for entry in last.values()]

    # -- changes -----------------------------------------------------------------------------------------------

    def _apply(self, event: Event, *, begins: bool) -> None:
        self._checker.before_event(event, self.now, begins=begins)
        if begins:
            self._outages.record_fault(event)
        if text := event.describe(begins=begins):
            self._timeline.append(TimelineEntry(self.now, event.node, text, event))
        self._sim.apply(event, begins=begins)
        self._check()

    def _on_effect(self, node: str, effect: Effect) -> None:
        if isinstance(effect, AddAddress | RemoveAddress | InstanceChanged):
            self._has_unseen_change = True
        if not isinstance(effect, InstanceChanged):
            return
        router = self._sim.cluster.router_of(node, effect.name)
        if router is None:  # no other node has this instance
            return
        # Show node names, because most node addresses are generated and mean nothing to the user.
        reason = " ".join(self._node_names.get(word, word) for word in str(effect.reason).split())
        text = f"{effect.name} is {effect.state}: {reason}"
        self._timeline.append(TimelineEntry(self.now, node, text, router=router.name, state=effect.state))
        self._checker.on_state_change(node, router, effect, self.now)

    def _check(self) -> None:
        self._has_unseen_change = False
        self._changed_at = self.now
        self._checker.check(self.now)
        self._outages.update(self.now)

    # -- time --------------------------------------------------------------------------------------------------

    def _advance(self, until: float) -> None:
        """Advance to second ``until``, skipping idle time."""
        cycle_s = self._settle(until)
        if cycle_s and self._skip:
            cycle_s = math.lcm(round(cycle_s * 1000), 1000) / 1000  # ARP probes and the defence of a VIP recur in whole seconds
            skipped_s = max(0.0, until - self.now) // cycle_s * cycle_s  # whole cycles preserve the phase
            self._offset_s += skipped_s
            self._skipped_s += skipped_s
        self._simulate(until)

    def _settle(self, until: float) -> float | None:
        """Simulate whole periods until a phase repeats, and return the length of that cycle; ``None`` if none does in time."""
        if any(event.fault is Fault.LOSS for event in self._sim.active_faults):
            return None  # with random packet loss no period predicts the next
        limit = self.now + self._checker.limits.settle_s + _PERIODS_TO_REPEAT * self._period_s
        self._simulate(min(until, self._changed_at + self._garp_repeat_s - self._period_s))
        # The key includes the time of the last change, so that earlier phases do not match.
        seen_at: dict[tuple[float, Phase | None], float] = {(self._changed_at, phase_of(self._sim)): self.now}
        while self.now + self._period_s <= until and self._checker.violation is None:
            self._simulate(self.now + self._period_s)
            phase = phase_of(self._sim)
            repeats = phase is not None and (self._changed_at, phase) in seen_at
            if repeats and self.now >= self._changed_at + self._garp_repeat_s:
                self._checker.on_settled(self.now)
                self._outages.on_settled(self.now)
                return round(self.now - seen_at[self._changed_at, phase], 3)  # periods are whole milliseconds
            seen_at[self._changed_at, phase] = self.now
            if self.now > limit:
                self._checker.check(self.now)
                self._checker.record_violation(
                    Invariant.SETTLES, self.now, "the cluster keeps changing state although no fault starts or ends"
                )
        return None

    def _simulate(self, until: float) -> None:
        until_on_nodes = until - self._offset_s
        while self._checker.violation is None and self._sim.simulation.step(until_on_nodes):
            if self._has_unseen_change:
                self._check()


# Cycle detection, which allows idle time to be skipped.
#
# An idle cluster only sends adverts and restarts timers. Its *phase* is all the state on which the next transition depends, with
# times relative to the present. If the phase repeats after a whole number of advert periods, it repeats for ever.
#
# Any new timer or variable of the VRRP state machine that affects a transition must be added to ``InstancePhase``. Otherwise the
# transition is skipped, which ``test_skipping_idle_time_does_not_change_the_result`` checks.


_DIGITS: Final = 6
"""Times are compared to the microsecond, as sums of floats differ in their last bits."""


class InstancePhase(NamedTuple):
    """The state on which the next transition of one instance depends."""

    state: VrrpState
    priority: int
    master_address: str
    waiting: PreemptionWait | None
    timer_s: float | None  # remaining time of its timer; ``None`` if no timer can change its state
    delayed_s: float | None  # elapsed part of ``preempt_delay``, which is at most the whole delay; ``None`` before it begins


Phase = tuple[InstancePhase, ...]


def period_s(cluster: Cluster) -> float:
    """Return the time after which the adverts of all instances are in step again."""
    intervals_ms = (max(1, round(instance.advert_interval_s * 1000)) for instance in cluster.instances())
    return math.lcm(*intervals_ms) / 1000


def garp_repeat_s(cluster: Cluster) -> float:
    """Return how long after a change a master may still repeat its gratuitous ARPs. The phase does not include this."""
    return max(max(instance.garp.delay_s, instance.garp.lower_prio_delay_s) for instance in cluster.instances())


def phase_of(sim: SimulatedCluster) -> Phase | None:
    """Return the phase of the running daemons; ``None`` while a link change is delayed, or a heartbeat decision is pending."""
    phase: list[InstancePhase] = []
    for node, host in sim.hosts.items():
        engine = sim.engine(node)
        if engine is None:
            continue
        if any(link.up != host.kernel.links[name].up for name, link in engine.network.links.items()):
            return None
        if engine.heartbeat_failover.is_waiting:
            return None
        phase += _instance_phases(engine, sim.simulation.now)
    return tuple(phase)


def _instance_phases(engine: VrrpEngine, now: float) -> Iterator[InstancePhase]:
    # A sync group member that has requested the MASTER state keeps requesting it, regardless of its timer.
    requesting = {name for group in engine.virtual_routers.groups.machines.values() for name in group.requesting}
    for name, router in engine.routers.items():
        machine, due = router.machine, router.deadline()
        timer_s = delayed_s = None
        if due is not None and machine.state is not VrrpState.MASTER and name not in requesting and not machine.awaits_fencing:
            timer_s = round(due - now, _DIGITS)
        if (since := machine.preemption.lower_since) is not None:  # with a higher and a lower master, every advert restarts it
            delayed_s = round(min(now - since, machine.instance.preempt_delay_s), _DIGITS)
        yield InstancePhase(machine.state, machine.priority, machine.master_address, machine.waiting, timer_s, delayed_s)
