"""Remembers why this node has stopped being master. Adverts have no room for a reason, so its hellos tell the other directors.

``takeovers`` reads that on the node that has taken over.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from relevo.model.reason import Reason
from relevo.node.balancer.hello_exchange import Parting
from relevo.wire.hello import MAX_DEPARTURES


class _Departure(NamedTuple):
    router_id: int
    why: Reason
    at: float


class Departures:
    """The virtual routers that this node has left, and has not been master of since. ``ending`` is why its daemon ends."""

    def __init__(self) -> None:
        self.ending: Reason | None = None
        self._left: dict[str, _Departure] = {}  # by instance

    def leave(self, instances: Iterable[tuple[str, int]], why: Reason, now: float) -> None:
        """Note why these instances, each with its VRID, are given up."""
        self._left |= {name: _Departure(router_id, why, now) for name, router_id in instances}

    def reason_of(self, instance: str) -> Reason | None:
        """Return why an instance was given up."""
        return self._left[instance].why if instance in self._left else None

    def forget(self, instance: str) -> bool:
        """Note that an instance is master after all, or again; return whether it had been given up."""
        return self._left.pop(instance, None) is not None

    def parting(self) -> Parting:
        """Return what the other directors are told: the latest reasons, each with the routers that left for it."""
        by_reason: dict[Reason, list[_Departure]] = {}
        for departure in sorted(self._left.values(), key=lambda departure: -departure.at):
            by_reason.setdefault(departure.why, []).append(departure)
        left = [(bytes(sorted({one.router_id for one in alike})), why, alike[0].at) for why, alike in by_reason.items()]
        return Parting(tuple(left[:MAX_DEPARTURES]), self.ending)
