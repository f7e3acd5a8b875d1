"""Collects the worst results of many random scenarios for one cluster.

    survey = Survey(list(cluster.nodes), not_known(cluster))
    for seed in range(100):
        survey.add(cluster, seed)
    survey.costs["crash"][Masters.NONE].longest_s       # the longest time without a master after a crash

``relevo simulate --json`` prints a ``Survey``, so its field names, including nested ones, are a stable interface.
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
"""The faults that are injected. Changing priorities is excluded, because the result would describe a different cluster."""
SEVERAL: Final = "several"
"""The key in ``costs`` for outages with more than one cause."""
_PARTING: Final = (Trouble.CUT, Trouble.CUT_IN, Trouble.CUT_OUT, Trouble.FILTER, Trouble.LOSS, Trouble.KILL)
"""Faults that suppress the adverts of a node that still has the VIP or is otherwise healthy."""


class Longest(msgspec.Struct, frozen=True):
    """The longest outage of a kind. ``adverts_lost`` is true if one of its causes blocks the adverts of a running node."""

    masters: Masters
    adverts_lost: bool
    instance: str
    lasts_s: float
    until_mended: bool
    seed: int
    timeline: list[Moment]


class Cost(msgspec.Struct):
    """The longest outage of a kind that one fault has caused. ``until_mended`` is true if any lasted until the repair."""

    longest_s: float = 0.0
    until_mended: bool = False


class Violated(msgspec.Struct, frozen=True):
    """A violation, with the timeline of the minimal scenario that causes it. ``events`` is the number of its events."""

    violation: Violation
    seed: int
    events: int
    timeline: list[Moment]


class Survey(msgspec.Struct):
    """The results of the scenarios so far. ``costs`` is keyed by fault; ``violated`` is the first of the ``violations``."""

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
    """The complete timeline, if a single seed was requested."""

    def add(self, cluster: Cluster, seed: int) -> History:
        """Run the scenario for a seed and add its results."""
        events = random_events(cluster, seed, troubles=TROUBLES)
        history = run(cluster, events, seed, seconds=HISTORY_S)
        happened = dict.fromkeys(moment.event for moment in history.moments if moment.event is not None)
        for event in happened:  # a fault that caused no outage gets a row too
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
        """Keep an outage with its timeline if it is the longest of its kind."""
        kind = spell.masters, adverts_lost
        kinds = {(longest.masters, longest.adverts_lost): longest for longest in self.longest}
        if kind not in kinds or spell.lasts_s > kinds[kind].lasts_s:
            kinds[kind] = Longest(*kind, spell.router, spell.lasts_s, spell.lasting, seed, _timeline(spell, history))
            self.longest = sorted(kinds.values(), key=lambda longest: (longest.adverts_lost, longest.masters))


def _loses_adverts(cluster: Cluster, spell: Spell) -> bool:
    causes = {event.trouble for event in spell.causes}
    are_signed = any(instance.auth_hmac for router in cluster.routers for instance in router.instances.values())
    return not causes.isdisjoint(_PARTING) or (are_signed and Trouble.CLOCK in causes)  # authenticated adverts carry a timestamp


def _shortest(cluster: Cluster, events: tuple[Event, ...], seed: int, violation: Violation) -> Violated:
    """Return a violation with the timeline of only those events that are needed to cause it."""
    needed = shrunk(cluster, events, seed, violation.invariant)
    history = run(cluster, needed, seed)
    return Violated(history.violation or violation, seed, len(needed), history.moments)


def _timeline(spell: Spell, history: History) -> list[Moment]:
    """Return the causes of an outage, and its router's state changes from the last settled state to the end of the outage."""
    before = (moment for moment in history.moments if moment.at <= spell.at + spell.lasts_s + 1e-6)
    return [
        moment
        for moment in before
        if moment.event in spell.causes or (moment.router == spell.router and moment.at > spell.unrest_at)
    ]


def not_known(cluster: Cluster) -> list[str]:
    """Return the limitations of simulating this cluster, and the assumptions that are made."""
    alone = [
        f"failover of {instance.name}: it exists only in {name}, so it is not checked"
        for name, node in cluster.nodes.items()
        for instance in node.configuration.vrrp_instances
        if not any(router.instances.get(name) is instance for router in cluster.routers)
    ]
    has_beats = any(node.link_of_beats() for node in cluster.nodes.values())
    directors = "your directors: addresses are assigned in file order, every gateway replies, and a fence_script succeeds at once"
    return [
        *alone,
        "your scripts: none is run; trackers and BFD are up until a fault is injected, and their detection time is not included",
        "your hosts: processing takes no time, all keys match, and the configured interfaces are up; local addresses that "
        "are not in the files are generated, and the last file wins a priority tie",
        "your switches: a packet takes 1 ms, a port forwards at once, and clients accept every gratuitous ARP",
        *([directors] if has_beats else []),
        "your routes, virtual servers and connections: test these with relevo lab drill",
    ]
