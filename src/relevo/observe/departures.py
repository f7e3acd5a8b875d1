"""Why this node is no longer master, for its hellos: adverts have no room for a reason (``takeovers`` is the other side)."""

from __future__ import annotations

from collections.abc import Iterable

from relevo.model.reason import Reason
from relevo.node.balancer.cluster import Parting
from relevo.wire.hello import MAX_DEPARTURES


class Departures:
    """The virtual routers that this node has left, and has not been master of since. ``ending`` is why its daemon ends."""

    def __init__(self) -> None:
        self.ending: Reason | None = None
        self._left: dict[str, tuple[int, Reason, float]] = {}  # by instance: its VRID, why, and when

    def leave(self, instances: Iterable[tuple[str, int]], why: Reason, now: float) -> None:
        """Note why these instances, each with its VRID, are given up."""
        self._left |= {name: (router_id, why, now) for name, router_id in instances}

    def reason_of(self, instance: str) -> Reason | None:
        """Return why an instance was given up."""
        return self._left[instance][1] if instance in self._left else None

    def forget(self, instance: str) -> bool:
        """Note that an instance is master after all, or again; return whether it had been given up."""
        return self._left.pop(instance, None) is not None

    def parting(self) -> Parting:
        """Return what the other directors are told: the latest reasons, each with the routers that left for it."""
        by_reason: dict[Reason, tuple[set[int], float]] = {}
        for router_id, why, at in sorted(self._left.values(), key=lambda left: -left[2]):
            by_reason.setdefault(why, (set(), at))[0].add(router_id)
        left = [(bytes(sorted(routers)), why, at) for why, (routers, at) in by_reason.items()]
        return Parting(tuple(left[:MAX_DEPARTURES]), self.ending)
