"""The worst that happens to one cluster in many random histories.

    survey = Survey(list(cluster.nodes), not_known(cluster))
    for seed in range(100):
        survey.add(cluster, seed)
    survey.costs["crash"][Masters.NONE].longest_s       # the longest time without a master that a crash has cost

A ``Survey`` is what ``relevo simulate --json`` prints, so the names of its fields and of their types are promised.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.sim.cluster import Cluster
from relevo.sim.events import Event, Trouble
from relevo.sim.generator import HISTORY_S, random_events
from relevo.sim.invariants import Violation
from relevo.sim.outages import Masters, Spell
from relevo.sim.scenario import History, Moment, run, shrunk

TROUBLES: Final = tuple(trouble for trouble in Trouble if trouble is not Trouble.EDIT)
"""The troubles that a survey draws. An edit of the priorities would make the files another cluster."""
SEVERAL: Final = "several"
"""The key of ``costs`` for spells with more than one cause."""
_PARTING: Final = (Trouble.CUT, Trouble.CUT_IN, Trouble.CUT_OUT, Trouble.FILTER, Trouble.LOSS, Trouble.KILL)
"""Adverts are missing though the node that should send them has the address, or is otherwise well."""


class Longest(msgspec.Struct, frozen=True):
    """The longest spell of a kind. ``adverts_lost``: among its causes is one that keeps adverts from a node that runs."""

    masters: Masters
    adverts_lost: bool
    instance: str
    lasts_s: float
    until_mended: bool
    seed: int
    timeline: list[Moment]


class Cost(msgspec.Struct):
    """The longest spell of a kind that one trouble has caused; ``until_mended`` if any lasted as long as the trouble."""

    longest_s: float = 0.0
    until_mended: bool = False


class Violated(msgspec.Struct, frozen=True):
    """A violation with the history of the events that it takes; ``events`` is their number."""

    violation: Violation
    seed: int
    events: int
    timeline: list[Moment]


class Survey(msgspec.Struct):
    """What the histories so far have shown. ``costs`` are by trouble; ``violated`` is the first of the ``violations``."""

    nodes: list[str]
    not_known: list[str]
    histories: int = 0
    events: int = 0
    simulated_s: float = 0.0
    skipped_s: float = 0.0
    longest: list[Longest] = []
    costs: dict[str, dict[Masters, Cost]] = {}
    violations: int = 0
    violated: Violated | None = None
    timeline: list[Moment] = []
    """All that happened, where one seed was asked for."""

    def add(self, cluster: Cluster, seed: int) -> History:
        """Run the history of a seed, and take it into account."""
        events = random_events(cluster, seed, troubles=TROUBLES)
        history = run(cluster, events, seed, seconds=HISTORY_S)
        happened = dict.fromkeys(moment.event for moment in history.moments if moment.event is not None)
        for event in happened:  # a trouble that has cost nothing gets its row too
            self._costs_of(event.trouble)
        for spell in history.spells:
            self._note_cost(spell)
            self._note_length(spell, history, seed, adverts_lost=_loses_adverts(cluster, spell))
        self.events += len(happened)
        self.simulated_s += history.simulated_s
        self.skipped_s += history.skipped_s
        self.histories += 1
        if history.violation is not None:
            self.violations += 1
            if self.violated is None:
                self.violated = Violated(history.violation, seed, len(events), history.moments)  # shrinking may be interrupted
                self.violated = _shortest(cluster, events, seed, history.violation)
        return history

    def _costs_of(self, cause: str) -> dict[Masters, Cost]:
        return self.costs.setdefault(cause, {masters: Cost() for masters in Masters})

    def _note_cost(self, spell: Spell) -> None:
        cause = spell.causes[0].trouble if len(spell.causes) == 1 else SEVERAL
        cost = self._costs_of(cause)[spell.masters]
        cost.longest_s = max(cost.longest_s, spell.lasts_s)
        cost.until_mended |= spell.lasting

    def _note_length(self, spell: Spell, history: History, seed: int, *, adverts_lost: bool) -> None:
        """Keep a spell with its timeline, if it is the longest of its kind."""
        kind = spell.masters, adverts_lost
        kinds = {(longest.masters, longest.adverts_lost): longest for longest in self.longest}
        if kind not in kinds or spell.lasts_s > kinds[kind].lasts_s:
            kinds[kind] = Longest(*kind, spell.router, spell.lasts_s, spell.lasting, seed, _timeline(spell, history))
            self.longest = sorted(kinds.values(), key=lambda longest: (longest.adverts_lost, longest.masters))


def _loses_adverts(cluster: Cluster, spell: Spell) -> bool:
    causes = {event.trouble for event in spell.causes}
    are_signed = any(instance.auth_hmac for router in cluster.routers for instance in router.instances.values())
    return not causes.isdisjoint(_PARTING) or (are_signed and Trouble.CLOCK in causes)  # a signed advert has the time


def _shortest(cluster: Cluster, events: tuple[Event, ...], seed: int, violation: Violation) -> Violated:
    """Return a violation with the history of only those events that it takes."""
    needed = shrunk(cluster, events, seed, violation.invariant)
    history = run(cluster, needed, seed)
    return Violated(history.violation or violation, seed, len(needed), history.moments)


def _timeline(spell: Spell, history: History) -> list[Moment]:
    """Return the causes of a spell, and the changes of its router from the last rest before it to its end."""
    before = (moment for moment in history.moments if moment.at <= spell.at + spell.lasts_s + 1e-6)
    return [
        moment
        for moment in before
        if moment.event in spell.causes or (moment.router == spell.router and moment.at > spell.unrest_at)
    ]


def not_known(cluster: Cluster) -> list[str]:
    """Return what a simulation of this cluster does not know, and what it assumes instead."""
    alone = [
        f"{instance.name} is in {name} alone: no node takes it over, and it is not judged"
        for name, node in cluster.nodes.items()
        for instance in node.configuration.vrrp_instances
        if not any(router.instances.get(name) is instance for router in cluster.routers)
    ]
    has_beats = any(node.link_of_beats() for node in cluster.nodes.values())
    directors = "your directors: they are in the order of the files, every gateway answers, and so does a fence_script, at once"
    return [
        *alone,
        "your scripts: none runs; trackers and BFD are well until an event says otherwise, and their time to notice comes on top",
        "your machines: they take no time, have equal keys, and the interfaces that the files name are up; own addresses that "
        "the files do not name are made up, and the last file wins a tie",
        "your switches: a packet takes 1 ms, a port forwards at once, and clients believe every announcement",
        *([directors] if has_beats else []),
        "your routes, virtual servers and connections: relevo lab drill tries those",
    ]
