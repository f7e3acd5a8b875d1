"""Runs a series of events on a cluster, under the eyes of the judge; and shrinks a series that violates an invariant.

    history = run(cluster, events, seed)
    history.moments     what happened: the events, and each change of state with its reason
    history.spells      when an address had no master, or two
    history.violation   the first invariant that did not hold; the history ends there

**Quiet time is skipped.** A cluster has settled when no packet is left to chance, its last announcements are over, and a whole
period of its adverts leaves every instance with the same state and master, and every backup with the same time on its timer. Each
further period would repeat that one, so whole periods are left out up to the next event. The clocks of the nodes stand meanwhile,
and nothing in a node is touched: they live through a true history with shorter calms. So what they forget only after minutes (a
master that was late, a rival's announcements) they may still know at the next event.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from relevo.machines.preemption import Waiting
from relevo.machines.vrrp import State, VrrpMachine
from relevo.node.director.effects import AddAddress, Effect, InstanceChanged, RemoveAddress
from relevo.sim.cluster import Cluster, VirtualRouter
from relevo.sim.events import Event, Trouble
from relevo.sim.invariants import Invariant, Judge, Violation
from relevo.sim.stage import Stage


class Moment(msgspec.Struct, frozen=True):
    """A line of a timeline: the beginning or end of an ``event``, or the new ``state`` of the instance of a ``router``."""

    at: float
    node: str
    text: str
    event: Event | None = None
    router: str = ""
    state: str = ""


class Masters(enum.StrEnum):
    """What is wrong in a spell. The values are names in JSON."""

    NONE = "no_master"
    """Clients reach no node that has the address, though they reach one that could have it."""
    TWO = "two_masters"


class Spell(msgspec.Struct):
    """A time in which a router has not one master. With ``lasting`` the cluster has settled so: only a repair ends it."""

    masters: Masters
    router: str
    at: float
    unrest_at: float
    """When the cluster was last at rest before."""
    lasts_s: float = 0.0
    lasting: bool = False
    causes: tuple[Event, ...] = ()
    """The troubles that there were from that rest to its end. Not each of them need have been necessary."""


class History(msgspec.Struct):
    """What came of some events. Second 0 is when the cluster has settled after its start."""

    moments: list[Moment] = []
    spells: list[Spell] = []
    violation: Violation | None = None
    simulated_s: float = 0.0
    skipped_s: float = 0.0
    """These two add up to the length of the history."""


def run(cluster: Cluster, events: Sequence[Event], seed: int, *, seconds: float = 0.0, skip: bool = True) -> History:
    """Return the history up to ``seconds``, or until the cluster has settled after the last event. ``seed`` decides losses."""
    return _Run(cluster, seed, skip).through(events, seconds)


def shrink(events: Sequence[Event], fails: Callable[[Sequence[Event]], bool]) -> tuple[Event, ...]:
    """Return a part of the events that still ``fails``, and from which no run of one to four can be left out."""
    kept = tuple(events)
    while True:
        # Long runs first: each try costs a whole history.
        parts = (kept[:first] + kept[first + count :] for count in (4, 3, 2, 1) for first in range(len(kept) - count + 1))
        smaller = next(filter(fails, parts), None)
        if smaller is None:
            return kept
        kept = smaller


def shrunk(cluster: Cluster, events: Sequence[Event], seed: int, invariant: Invariant) -> tuple[Event, ...]:
    """Return the events that it takes to violate an invariant. A part that violates another one shows another fault."""

    def fails(part: Sequence[Event]) -> bool:
        violation = run(cluster, part, seed).violation
        return violation is not None and violation.invariant is invariant

    return shrink(events, fails)


def _is_held(machine: VrrpMachine) -> bool:
    """Whether beats keep a backup from taking over, however often its timer fires."""
    master = machine.vouched
    return machine.defers and master is not None and (master.firm or master.priority >= machine.priority or bool(machine.waiting))


class _Run:
    """One history. It has two clocks: that of the nodes (``Simulation.now``), and ``now``, which includes what was skipped."""

    def __init__(self, cluster: Cluster, seed: int, skip: bool) -> None:
        self._stage = Stage(cluster, seed)
        self._simulation = self._stage.simulation
        self._judge = Judge(self._stage)
        self._history = History()
        self._skip = skip
        instances = [instance for node in cluster.nodes.values() for instance in node.configuration.vrrp_instances]
        # After a period the adverts of all instances are in the same phase again.
        self._period_s = math.lcm(*(max(1, round(instance.advert_interval_s * 1000)) for instance in instances)) / 1000
        # So long after a change a master may still announce its addresses a second time.
        self._announcing_s = max(max(instance.garp.delay_s, instance.garp.lower_prio_delay_s) for instance in instances)
        self._routers = {(node, i.name): router for router in cluster.routers for node, i in router.instances.items()}
        ports = [(name, port) for name, node in cluster.nodes.items() for port in node.ports.values()]
        self._names = {address: name for name, port in ports for address, _ in port.addresses}  # most addresses are made up
        self._ahead_s = 0.0  # of the history, compared with the clock of the nodes
        self._changed = False  # whether an address or a state has, since the last look
        self._changed_at = self._rested_at = 0.0
        self._causes: list[Event] = []  # the troubles that there were since the last rest
        self._spells: dict[tuple[Masters, str], Spell] = {}  # those that go on

    @property
    def now(self) -> float:
        return self._simulation.now + self._ahead_s

    def through(self, events: Sequence[Event], seconds: float) -> History:
        edges = [(event.at, True, event) for event in events] + [(event.at + event.lasts_s, False, event) for event in events]
        edges.sort(key=lambda edge: (edge[0], not edge[1]))  # beginnings first: an event may take no time
        try:
            self._start()
            for at, begins, event in edges:
                self._advance(at)
                if self._judge.violation is not None:
                    break
                self._act(event, begins)
            self._settle(math.inf)
            self._advance(seconds)
        except Exception as error:  # as a violation it gets a seed and a timeline, and shrinks like any other
            self._judge.violate(Invariant.RUNS, self.now, f"the simulation ended with {error!r}: a fault of Relevo")
        for key in list(self._spells):
            self._end_spell(key)
        self._history.violation, self._history.simulated_s = self._judge.violation, self.now - self._history.skipped_s
        return self._history

    def _start(self) -> None:
        for name, host in self._stage.hosts.items():
            host.listener = partial(self._listen, name)
            self._stage.start(host)
        self._look()
        self._settle(math.inf)
        if self._judge.violation is None:  # the start is no part of the history, unless it fails
            self._ahead_s = -self._simulation.now
            self._changed_at, self._rested_at = self._changed_at + self._ahead_s, 0.0
            self._history.spells.clear()
            # What remains of it is the state in which each instance has come to rest.
            last = {(moment.router, moment.node): moment for moment in self._history.moments}
            self._history.moments = [msgspec.structs.replace(moment, at=0.0) for moment in last.values()]

    def _act(self, event: Event, begins: bool) -> None:
        self._judge.before_event(event, self.now, begins=begins)
        if begins:
            self._causes.append(event)
        if words := event.words(begins=begins):
            self._history.moments.append(Moment(self.now, event.node, words, event))
        self._stage.act(event, begins=begins)
        self._look()

    def _listen(self, node: str, effect: Effect) -> None:
        if isinstance(effect, AddAddress | RemoveAddress | InstanceChanged):
            self._changed = True
        if isinstance(effect, InstanceChanged) and (router := self._routers.get((node, effect.name))) is not None:
            reason = " ".join(self._names.get(word, word) for word in str(effect.reason).split())
            text = f"{effect.name} is {effect.state}: {reason}"
            self._history.moments.append(Moment(self.now, node, text, None, router.name, effect.state))
            self._judge.hear(node, router, effect, self.now)

    # -- time --------------------------------------------------------------------------------------------------

    def _advance(self, until: float) -> None:
        cycle_s = self._settle(until)
        if cycle_s and self._skip:
            skipped_s = max(0.0, until - self.now) // cycle_s * cycle_s  # whole cycles: the next event meets the same phase
            self._ahead_s += skipped_s
            self._history.skipped_s += skipped_s
        self._simulate(until)

    def _settle(self, until: float) -> float:
        """Simulate whole periods until the cluster is as it was after an earlier one; return the seconds since then, or 0."""
        if any(event.trouble is Trouble.LOSS for event in self._stage.troubles):
            return 0.0  # each packet is left to chance, so no period tells what the next will do
        limit = self.now + self._judge.limits.unrest_s + 4 * self._period_s
        self._simulate(min(until, self._changed_at + self._announcing_s - self._period_s))
        phases = {self._phase(): self.now}  # with the times at which they were seen
        while self.now + self._period_s <= until and self._judge.violation is None:
            self._simulate(self.now + self._period_s)
            phase = self._phase()
            if phase is not None and phase in phases and self.now >= self._changed_at + self._announcing_s:
                self._rest()
                return round(self.now - phases[phase], 3)
            phases[phase] = self.now
            if self.now > limit:
                self._judge.look(self.now)
                self._judge.violate(Invariant.SETTLES, self.now, "the cluster does not come to rest, though nothing happens")
        return 0.0

    def _phase(self) -> tuple[object, ...] | None:
        """Return all on which the next change of state depends, with times counted from now; ``None`` if a link's delay runs."""
        phase: list[object] = [self._changed_at]
        for host in self._stage.hosts.values():
            if (director := host.director) is None or director.finished or host.paused_at is not None:
                continue
            if any(link.up != host.kernel.links[name].up for name, link in director.world.links.items()):
                return None  # interface_up_down_delays
            # A member of a group that asks for mastery goes on asking, wherever its timer is.
            asking = {name for group in director.virtual_routers.groups.machines.values() for name in group.asking}
            for name, router in director.routers.items():
                machine, due = router.machine, router.deadline()
                if machine.waiting is Waiting.DELAY:  # between a higher and a lower master it begins anew with every advert
                    phase.append(round(self._simulation.now - (machine.preemption.lower_since or 0.0), 6))
                # No timer of a master changes its state.
                is_timeless = machine.state is State.MASTER or name in asking or _is_held(machine)
                left_s = None if due is None or is_timeless else round(due - self._simulation.now, 6)
                phase.append((machine.state, machine.priority, machine.master_address, machine.waiting, machine.vouched, left_s))
        return tuple(phase)

    def _simulate(self, until: float) -> None:
        simulation, end = self._simulation, until - self._ahead_s
        while self._judge.violation is None and simulation.step(end):
            if self._changed:
                self._look()

    # -- what is seen ------------------------------------------------------------------------------------------

    def _look(self) -> None:
        self._changed, self._changed_at = False, self.now
        self._judge.look(self.now)
        wrong = [(masters, router.name) for router in self._stage.cluster.routers if (masters := self._what_is_wrong(router))]
        for key in [key for key in self._spells if key not in wrong]:
            self._end_spell(key)
        for key in wrong:
            self._spells.setdefault(key, Spell(*key, self.now, self._rested_at))

    def _what_is_wrong(self, router: VirtualRouter) -> Masters | None:
        """Look as clients do, at addresses and cables. Unlike the judge, this excuses nothing that VRRP cannot help."""
        stage = self._stage
        holders = [node for node in router.instances if stage.holds(node, router) and stage.is_plugged(node, router)]
        if len(holders) > 1:
            return Masters.TWO
        reached = [node for node in router.instances if stage.has_clients(node, router)]
        if not any(node in reached for node in holders) and any(stage.is_candidate(node, router) for node in reached):
            return Masters.NONE
        return None

    def _end_spell(self, key: tuple[Masters, str]) -> None:
        spell = self._spells.pop(key)
        spell.lasts_s, spell.causes = self.now - spell.at, tuple(dict.fromkeys((*spell.causes, *self._causes)))
        self._history.spells.append(spell)

    def _rest(self) -> None:
        self._judge.at_rest(self.now)
        for spell in self._spells.values():
            spell.lasting, spell.causes = True, (*spell.causes, *self._causes)
        self._causes, self._rested_at = list(self._stage.troubles), self.now
