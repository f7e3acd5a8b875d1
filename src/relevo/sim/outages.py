"""Spells: the times in which a virtual router has no master, or two, as its clients would notice them.

A spell is a cost, and need not be a fault: after a crash there is no master until a backup's timer fires. So ``Spells`` looks at
addresses and cables alone, and records also what ``judge`` excuses because VRRP cannot help it.

A *trouble* is an ``Event``, such as a crash or a cut cable. The cluster is *at rest* when nothing changes any more without one.
"""

from __future__ import annotations

import enum

import msgspec

from relevo.sim.cluster import VirtualRouter
from relevo.sim.events import Event
from relevo.sim.fault_injection import Stage


class Masters(enum.StrEnum):
    """What is wrong in a spell. The values are names in JSON."""

    NONE = "no_master"
    """Clients reach no node that has the address, though they reach one that could have it."""
    TWO = "two_masters"


class Spell(msgspec.Struct):
    """A time from the second ``at`` on in which a router has not exactly one master."""

    masters: Masters
    router: str
    at: float
    unrest_at: float
    """When the cluster was last at rest before the spell."""
    lasts_s: float = 0.0
    lasting: bool = False
    """Whether the cluster has come to rest during the spell: only a repair ends it then."""
    causes: tuple[Event, ...] = ()
    """The troubles between ``unrest_at`` and the end of the spell. Not each of them need have been necessary."""


class Spells:
    """Records the spells of a stage; ``ended`` has them in the order of their ends."""

    def __init__(self, stage: Stage) -> None:
        self.ended: list[Spell] = []
        self._stage = stage
        self._open: dict[tuple[Masters, str], Spell] = {}  # by what is wrong, and with which router
        self._rested_at = 0.0
        self._troubles: list[Event] = []  # all that there were since ``_rested_at``

    def restart(self) -> None:
        """Forget the spells that have ended, and take second 0 for the last rest. Those that go on, and their troubles, stay."""
        self.ended.clear()
        self._rested_at = 0.0

    def note_trouble(self, event: Event) -> None:
        """Count a trouble that begins among the causes of every spell until the next rest."""
        self._troubles.append(event)

    def look(self, now: float) -> None:
        """Begin and end spells after something has changed."""
        wrong = [(self._what_is_wrong(router), router.name) for router in self._stage.cluster.routers]
        for spell in list(self._open.values()):
            if (spell.masters, spell.router) not in wrong:
                self._end(spell, now)
        for masters, router in wrong:
            if masters is not None:
                self._open.setdefault((masters, router), Spell(masters, router, at=now, unrest_at=self._rested_at))

    def at_rest(self, now: float) -> None:
        """Note that the cluster has settled: a trouble that is over causes no later spell."""
        for spell in self._open.values():
            spell.lasting = True
            spell.causes += tuple(self._troubles)
        self._troubles = list(self._stage.troubles)
        self._rested_at = now

    def end_all(self, now: float) -> None:
        """End the spells that go on at the end of a history."""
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
