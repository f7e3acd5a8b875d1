"""Outages: the periods in which a virtual router has no master or two masters, from the clients' point of view.

An outage is not necessarily a bug: after a crash there is no master until a backup's timer fires. ``OutageTracker`` therefore
considers only addresses and cables, and also records outages that the invariant checker accepts because VRRP cannot prevent them.

A *fault* is an ``Event``, such as a crash or a cut cable. A cluster has *settled* when nothing changes without a further event.
"""

from __future__ import annotations

import enum

import msgspec

from relevo.sim.cluster import VirtualRouter
from relevo.sim.fault_events import Event
from relevo.sim.fault_injection import SimulatedCluster


class OutageKind(enum.StrEnum):
    """The kind of an outage. The values appear in JSON."""

    NO_MASTER = "no_master"
    """Clients reach no node that has the VIP, although they reach one that could have it."""
    TWO_MASTERS = "two_masters"


class Outage(msgspec.Struct):
    """A period, starting at second ``at``, in which a router does not have exactly one master."""

    kind: OutageKind
    router: str
    at: float
    last_settled_at: float
    """When the cluster last settled before the outage."""
    lasts_s: float = 0.0
    until_repaired: bool = False
    """Whether the cluster settled during the outage, in which case only a repair ends it."""
    causes: tuple[Event, ...] = ()
    """The faults between ``last_settled_at`` and the end of the outage. Some may not have contributed to it."""


class OutageTracker:
    """Records the outages on a ``SimulatedCluster``; ``ended`` lists them in the order in which they ended."""

    def __init__(self, sim: SimulatedCluster) -> None:
        self.ended: list[Outage] = []
        self._sim = sim
        self._open: dict[tuple[OutageKind, str], Outage] = {}  # by kind and router
        self._settled_at = 0.0
        self._faults: list[Event] = []  # all faults since ``_settled_at``

    def restart(self) -> None:
        """Discard the ended outages, and treat the cluster as last settled at second 0. Ongoing outages and faults are kept."""
        self.ended.clear()
        self._settled_at = 0.0

    def record_fault(self, event: Event) -> None:
        """Record a new fault as a cause of every outage until the cluster settles again."""
        self._faults.append(event)

    def update(self, now: float) -> None:
        """Start and end outages after a change."""
        wrong = [(self._outage_kind(router), router.name) for router in self._sim.cluster.routers]
        for outage in list(self._open.values()):
            if (outage.kind, outage.router) not in wrong:
                self._end(outage, now)
        for kind, router in wrong:
            if kind is not None:
                self._open.setdefault((kind, router), Outage(kind, router, at=now, last_settled_at=self._settled_at))

    def on_settled(self, now: float) -> None:
        """Record that the cluster has settled. Faults that have ended cannot cause later outages."""
        for outage in self._open.values():
            outage.until_repaired = True
            outage.causes += tuple(self._faults)
        self._faults = list(self._sim.active_faults)
        self._settled_at = now

    def end_all(self, now: float) -> None:
        """End the outages that are still open at the end of a scenario."""
        for outage in list(self._open.values()):
            self._end(outage, now)

    def _end(self, outage: Outage, now: float) -> None:
        del self._open[outage.kind, outage.router]
        outage.lasts_s = now - outage.at
        outage.causes = tuple(dict.fromkeys((*outage.causes, *self._faults)))
        self.ended.append(outage)

    def _outage_kind(self, router: VirtualRouter) -> OutageKind | None:
        sim = self._sim
        holders = [node for node in router.instances if sim.has_vip(node, router) and sim.has_carrier(node, router)]
        if len(holders) > 1:
            return OutageKind.TWO_MASTERS
        reached = [node for node in router.instances if sim.reaches_clients(node, router)]
        if not any(node in reached for node in holders) and any(sim.is_candidate(node, router) for node in reached):
            return OutageKind.NO_MASTER
        return None
