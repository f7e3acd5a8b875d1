"""Runs a series of events on a simulated cluster, and shrinks a series that violates an invariant.

    history = run(cluster, events, seed)
    history.moments     what happened: the events, and each change of state with its reason
    history.spells      when an address had no master, or two
    history.violation   the first invariant that did not hold; the history ends there

**Quiet time is skipped.** A cluster has settled when no packet is left to chance, its last announcements are over, and its
``phase`` has come round again. Each further cycle would repeat that one, so whole cycles are left out up to the next event.

The clocks of the nodes stand meanwhile, and nothing in a node is touched: they live through a true history with shorter calms.
So what they forget only after minutes (a master that was late, a rival's announcements) they may still know at the next event.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec

from relevo.fsm.preemption import Waiting
from relevo.fsm.vrrp import State, VrrpMachine
from relevo.node.vrrp.effects import AddAddress, Effect, InstanceChanged, RemoveAddress
from relevo.node.vrrp.engine import Director
from relevo.sim.cluster import Cluster
from relevo.sim.events import Event, Trouble
from relevo.sim.fault_injection import Stage
from relevo.sim.invariant_checker import Judge
from relevo.sim.invariants import Invariant, Violation
from relevo.sim.outages import Spell, Spells

_LONGEST_CUT: Final = 4
"""Consecutive events that ``shrink`` tries to leave out at once."""
_PERIODS_TO_REPEAT: Final = 4
"""Periods of adverts that a cluster gets after its last permitted change, to show that it repeats itself."""


class Moment(msgspec.Struct, frozen=True):
    """A line of a timeline: the beginning or end of an ``event``, or the new ``state`` of the instance of a ``router``."""

    at: float
    node: str
    text: str
    event: Event | None = None
    router: str = ""
    state: str = ""


class History(msgspec.Struct):
    """What came of some events. Second 0 is when the cluster has settled after its start."""

    moments: list[Moment]
    spells: list[Spell]
    violation: Violation | None
    simulated_s: float
    skipped_s: float
    """These two add up to the length of the history."""


def run(cluster: Cluster, events: Sequence[Event], seed: int, *, seconds: float = 0.0, skip: bool = True) -> History:
    """Return the history up to ``seconds``, or until the cluster has settled after the last event. ``seed`` decides losses."""
    return _Run(Stage(cluster, seed), skip=skip).through(events, seconds)


def shrunk(cluster: Cluster, events: Sequence[Event], seed: int, invariant: Invariant) -> tuple[Event, ...]:
    """Return the events that it takes to violate an invariant. A part that violates another invariant shows another fault."""

    def fails(part: Sequence[Event]) -> bool:
        violation = run(cluster, part, seed).violation
        return violation is not None and violation.invariant is invariant

    return shrink(events, fails)


def shrink(events: Sequence[Event], fails: Callable[[Sequence[Event]], bool]) -> tuple[Event, ...]:
    """Leave out events for as long as the rest still ``fails``."""
    kept = tuple(events)
    while (smaller := next(filter(fails, _shortened(kept)), None)) is not None:
        kept = smaller
    return kept


def _shortened(events: tuple[Event, ...]) -> Iterator[tuple[Event, ...]]:
    """Yield the series that lack some consecutive events, the shortest first: each try costs a whole history."""
    for count in range(_LONGEST_CUT, 0, -1):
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
    return sorted(beginnings + ends, key=lambda edge: edge.at)  # stable: an event that takes no time begins before it ends


class _Run:
    """Drives a stage through one history, and shows every change to the judge and to the record of spells."""

    def __init__(self, stage: Stage, *, skip: bool) -> None:
        self._stage = stage
        self._skip = skip
        self._period_s = period_s(stage.cluster)
        self._announcing_s = announcing_s(stage.cluster)
        self._node_names = stage.cluster.nodes_by_address()

        self._judge = Judge(stage)
        self._spells = Spells(stage)
        self._moments: list[Moment] = []

        self._ahead_s = 0.0  # of ``now``, compared with the clock of the nodes
        self._skipped_s = 0.0
        self._changed_at = 0.0  # when an event came, or an address or a state changed
        self._has_unseen_change = False  # set while a host executes effects, and looked at when it is done

    @property
    def now(self) -> float:
        """The second of the history. Unlike the clock of the nodes, it leaves out the start and includes skipped time."""
        return self._stage.simulation.now + self._ahead_s

    def through(self, events: Sequence[Event], seconds: float) -> History:
        try:
            self._start()
            for edge in _edges(events):
                self._advance(edge.at)
                if self._judge.violation is not None:
                    break
                self._act(edge.event, begins=edge.begins)
            self._settle(math.inf)
            self._advance(seconds)
        except Exception as error:  # as a violation it gets a seed and a timeline, and shrinks like any other
            self._judge.violate(Invariant.RUNS, self.now, f"the simulation ended with {error!r}: a fault of Relevo")
        self._spells.end_all(self.now)
        simulated_s = self.now - self._skipped_s
        return History(self._moments, self._spells.ended, self._judge.violation, simulated_s, self._skipped_s)

    def _start(self) -> None:
        for name, host in self._stage.hosts.items():
            host.listener = partial(self._on_effect, name)
            self._stage.start(host)
        self._look()
        self._settle(math.inf)
        if self._judge.violation is None:  # the start is no part of the history, unless it fails
            self._forget_start()

    def _forget_start(self) -> None:
        """Make the present second 0, and keep only the state in which each instance has come to rest."""
        self._ahead_s = -self._stage.simulation.now
        self._changed_at += self._ahead_s
        self._spells.restart()
        last = {(moment.router, moment.node): moment for moment in self._moments}
        self._moments = [msgspec.structs.replace(moment, at=0.0) for moment in last.values()]

    # -- changes -----------------------------------------------------------------------------------------------

    def _act(self, event: Event, *, begins: bool) -> None:
        self._judge.before_event(event, self.now, begins=begins)
        if begins:
            self._spells.note_trouble(event)
        if words := event.words(begins=begins):
            self._moments.append(Moment(self.now, event.node, words, event))
        self._stage.act(event, begins=begins)
        self._look()

    def _on_effect(self, node: str, effect: Effect) -> None:
        if isinstance(effect, AddAddress | RemoveAddress | InstanceChanged):
            self._has_unseen_change = True
        if not isinstance(effect, InstanceChanged):
            return
        router = self._stage.cluster.router_of(node, effect.name)
        if router is None:  # no other node has this instance
            return
        # Most addresses of nodes are made up, and would tell a reader nothing.
        reason = " ".join(self._node_names.get(word, word) for word in str(effect.reason).split())
        text = f"{effect.name} is {effect.state}: {reason}"
        self._moments.append(Moment(self.now, node, text, router=router.name, state=effect.state))
        self._judge.hear(node, router, effect, self.now)

    def _look(self) -> None:
        self._has_unseen_change = False
        self._changed_at = self.now
        self._judge.look(self.now)
        self._spells.look(self.now)

    # -- time --------------------------------------------------------------------------------------------------

    def _advance(self, until: float) -> None:
        """Go on to the second ``until``, and skip what is quiet on the way."""
        cycle_s = self._settle(until)
        if cycle_s and self._skip:
            skipped_s = max(0.0, until - self.now) // cycle_s * cycle_s  # whole cycles: the next event meets the same phase
            self._ahead_s += skipped_s
            self._skipped_s += skipped_s
        self._simulate(until)

    def _settle(self, until: float) -> float | None:
        """Simulate whole periods until a phase repeats, and return the length of that cycle; ``None`` if none does in time."""
        if any(event.trouble is Trouble.LOSS for event in self._stage.troubles):
            return None  # each packet is left to chance, so no period tells what the next will do
        limit = self.now + self._judge.limits.unrest_s + _PERIODS_TO_REPEAT * self._period_s
        self._simulate(min(until, self._changed_at + self._announcing_s - self._period_s))
        # A phase from before the last change does not count, so the time of that change is a part of the key.
        seen_at: dict[tuple[float, Phase | None], float] = {(self._changed_at, phase_of(self._stage)): self.now}
        while self.now + self._period_s <= until and self._judge.violation is None:
            self._simulate(self.now + self._period_s)
            phase = phase_of(self._stage)
            repeats = phase is not None and (self._changed_at, phase) in seen_at
            if repeats and self.now >= self._changed_at + self._announcing_s:
                self._judge.at_rest(self.now)
                self._spells.at_rest(self.now)
                return round(self.now - seen_at[self._changed_at, phase], 3)  # periods are whole milliseconds
            seen_at[self._changed_at, phase] = self.now
            if self.now > limit:
                self._judge.look(self.now)
                self._judge.violate(Invariant.SETTLES, self.now, "the cluster does not come to rest, though nothing happens")
        return None

    def _simulate(self, until: float) -> None:
        until_on_nodes = until - self._ahead_s
        while self._judge.violation is None and self._stage.simulation.step(until_on_nodes):
            if self._has_unseen_change:
                self._look()


# Recognises that a simulated cluster repeats itself, so that ``history`` can skip quiet time.
#
# A cluster that is left alone only sends adverts and restarts timers. Its *phase* is all on which the next change of state
# depends, with times counted from the present. If the phase is the same after whole periods of the adverts, it will be so for
# ever.
#
# Whoever gives a VRRP machine a new timer, or new memory that decides a transition, adds it to ``InstancePhase``. Otherwise the
# transition is skipped, which ``test_skipping_quiet_time_changes_nothing`` looks for.


_DIGITS: Final = 6
"""Times are compared to the microsecond, as sums of floats differ in their last bits."""


class InstancePhase(NamedTuple):
    """What the next change of one instance depends on."""

    state: State
    priority: int
    master_address: str
    waiting: Waiting | None
    vouched: object  # the master that beats tell of
    timer_s: float | None  # what is left of its timer; ``None`` if no timer can change its state
    delayed_s: float | None  # how much of ``preempt_delay`` has passed, while it waits for that


Phase = tuple[InstancePhase, ...]


def period_s(cluster: Cluster) -> float:
    """Return the time after which the adverts of all instances are in step again."""
    intervals_ms = (max(1, round(instance.advert_interval_s * 1000)) for instance in cluster.instances())
    return math.lcm(*intervals_ms) / 1000


def announcing_s(cluster: Cluster) -> float:
    """Return how long after a change a master may still announce its addresses a second time. No phase shows that."""
    return max(max(instance.garp.delay_s, instance.garp.lower_prio_delay_s) for instance in cluster.instances())


def phase_of(stage: Stage) -> Phase | None:
    """Return the phase of the daemons that run; ``None`` while ``interface_up_down_delays`` holds back a change of a link."""
    phase: list[InstancePhase] = []
    for node, host in stage.hosts.items():
        director = stage.director(node)
        if director is None:
            continue
        if any(link.up != host.kernel.links[name].up for name, link in director.world.links.items()):
            return None
        phase += _instance_phases(director, stage.simulation.now)
    return tuple(phase)


def _instance_phases(director: Director, now: float) -> Iterator[InstancePhase]:
    # A member of a group that asks for mastery goes on asking, wherever its timer is.
    asking = {name for group in director.virtual_routers.groups.machines.values() for name in group.asking}
    for name, router in director.routers.items():
        machine, due = router.machine, router.deadline()
        timer_s = delayed_s = None
        if due is not None and machine.state is not State.MASTER and name not in asking and not _is_held_by_beats(machine):
            timer_s = round(due - now, _DIGITS)
        if machine.waiting is Waiting.DELAY:  # between a higher and a lower master the delay begins anew with every advert
            delayed_s = round(now - (machine.preemption.lower_since or 0.0), _DIGITS)
        yield InstancePhase(
            machine.state, machine.priority, machine.master_address, machine.waiting, machine.vouched, timer_s, delayed_s
        )


def _is_held_by_beats(machine: VrrpMachine) -> bool:
    """Whether beats keep a backup from taking over, however often its timer fires."""
    master = machine.vouched
    if not machine.defers or master is None:
        return False
    return master.firm or master.priority >= machine.priority or bool(machine.waiting)
