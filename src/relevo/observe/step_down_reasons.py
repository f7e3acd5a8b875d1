"""Records why this node stepped down as master. Adverts cannot carry a reason, so it is sent to peers in hellos.

``failover_cause`` reads it on the node that took over.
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
    """The instances in which this node stepped down and has not been master since. ``ending`` is why the daemon is exiting."""

    def __init__(self) -> None:
        self.ending: Reason | None = None
        self._left: dict[str, _Departure] = {}  # by instance

    def leave(self, instances: Iterable[tuple[str, int]], why: Reason, now: float) -> None:
        """Record why this node steps down in these instances, each given with its VRID."""
        self._left |= {name: _Departure(router_id, why, now) for name, router_id in instances}

    def reason_of(self, instance: str) -> Reason | None:
        """Return why this node stepped down in an instance."""
        return self._left[instance].why if instance in self._left else None

    def forget(self, instance: str) -> bool:
        """Record that an instance is still or again master; return whether it had a step-down reason."""
        return self._left.pop(instance, None) is not None

    def parting(self) -> Parting:
        """Return the report for peers: the most recent reasons, each with the VRIDs that it applies to."""
        by_reason: dict[Reason, list[_Departure]] = {}
        for departure in sorted(self._left.values(), key=lambda departure: -departure.at):
            by_reason.setdefault(departure.why, []).append(departure)
        left = [(bytes(sorted({one.router_id for one in alike})), why, alike[0].at) for why, alike in by_reason.items()]
        return Parting(tuple(left[:MAX_DEPARTURES]), self.ending)
