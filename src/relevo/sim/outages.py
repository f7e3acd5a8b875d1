"""Outages: the periods in which a virtual router has no master or two masters, from the clients' point of view.

An outage is not necessarily a bug: after a crash there is no master until a backup's timer fires. ``Spells`` therefore considers
only addresses and cables, and also records outages that the invariant checker accepts because VRRP cannot prevent them.

A *fault* is an ``Event``, such as a crash or a cut cable. A cluster has *settled* when nothing changes without a further event.
"""

from __future__ import annotations

import enum

import msgspec

from relevo.sim.cluster import VirtualRouter
from relevo.sim.events import Event
from relevo.sim.fault_injection import Stage


class Masters(enum.StrEnum):
    """The kind of an outage. The values appear in JSON."""

    NONE = "no_master"
    """Clients reach no node that has the VIP, although they reach one that could have it."""
    TWO = "two_masters"


class Spell(msgspec.Struct):
    """A period, starting at second ``at``, in which a router does not have exactly one master."""

    masters: Masters
    router: str
    at: float
    unrest_at: float
    """When the cluster last settled before the outage."""
    lasts_s: float = 0.0
    lasting: bool = False
    """Whether the cluster settled during the outage, in which case only a repair ends it."""
    causes: tuple[Event, ...] = ()
    """The faults between ``unrest_at`` and the end of the outage. Some may not have contributed to it."""


class Spells:
    """Records the outages on a ``Stage``; ``ended`` lists them in the order in which they ended."""

    def __init__(self, stage: Stage) -> None:
        self.ended: list[Spell] = []
        self._stage = stage
        self._open: dict[tuple[Masters, str], Spell] = {}  # by kind and router
        self._rested_at = 0.0
        self._troubles: list[Event] = []  # all faults since ``_rested_at``

    def restart(self) -> None:
        """Discard the ended outages, and treat the cluster as last settled at second 0. Ongoing outages and faults are kept."""
        self.ended.clear()
        self._rested_at = 0.0

    def note_trouble(self, event: Event) -> None:
        """Record a new fault as a cause of every outage until the cluster settles again."""
        self._troubles.append(event)

    def look(self, now: float) -> None:
        """Start and end outages after a change."""
        wrong = [(self._what_is_wrong(router), router.name) for router in self._stage.cluster.routers]
        for spell in list(self._open.values()):
            if (spell.masters, spell.router) not in wrong:
                self._end(spell, now)
        for masters, router in wrong:
            if masters is not None:
                self._open.setdefault((masters, router), Spell(masters, router, at=now, unrest_at=self._rested_at))

    def at_rest(self, now: float) -> None:
        """Record that the cluster has settled. Faults that have ended cannot cause later outages."""
        for spell in self._open.values():
            spell.lasting = True
            spell.causes += tuple(self._troubles)
        self._troubles = list(self._stage.troubles)
        self._rested_at = now

    def end_all(self, now: float) -> None:
        """End the outages that are still open at the end of a scenario."""
        for spell in list(self._open.values()):
            self._end(spell, now)

    def _end(self, spell: Spell, now: float) -> None:
        del self._open[spell.masters, spell.router]
        spell.lasts_s = now - spell.at
        spell.causes = tuple(dict.fromkeys((*spell.causes, *self._troubles)))
        self.ended.append(spell)

    def _what_is_wrong(self, router: VirtualRouter) -> Masters | None:
        stage = self._stage
        holders = [node for node in router.instances if stage.holds(node, router) and stage.is_plugged(node, router)]
        if len(holders) > 1:
            return Masters.TWO
        reached = [node for node in router.instances if stage.has_clients(node, router)]
        if not any(node in reached for node in holders) and any(stage.is_candidate(node, router) for node in reached):
            return Masters.NONE
        return None
