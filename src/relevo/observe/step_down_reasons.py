"""Records why this node stepped down as master. Adverts cannot carry a reason, so it is sent to peers in hellos.

``failover_cause`` reads it on the node that took over.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from relevo.model.reason import Reason
from relevo.node.balancer.hello_exchange import StepDownReasons
from relevo.wire.hello import MAX_STEP_DOWNS


class _StepDown(NamedTuple):
    router_id: int
    why: Reason
    at: float


class StepDownHistory:
    """The instances in which this node stepped down and is not yet master again. ``exit_reason`` is why the daemon exits."""

    def __init__(self) -> None:
        self.exit_reason: Reason | None = None
        self._step_downs: dict[str, _StepDown] = {}  # by instance

    def record(self, instances: Iterable[tuple[str, int]], why: Reason, now: float) -> None:
        """Record why this node steps down in these instances, each given with its VRID."""
        self._step_downs |= {name: _StepDown(router_id, why, now) for name, router_id in instances}

    def reason_of(self, instance: str) -> Reason | None:
        return self._step_downs[instance].why if instance in self._step_downs else None

    def forget(self, instance: str) -> bool:
        """Record that an instance is still or again master; return whether it had a step-down reason."""
        return self._step_downs.pop(instance, None) is not None

    def report(self) -> StepDownReasons:
        """Return the report for peers: the most recent reasons, each with the VRIDs that it applies to."""
        by_reason: dict[Reason, list[_StepDown]] = {}
        for step_down in sorted(self._step_downs.values(), key=lambda step_down: -step_down.at):
            by_reason.setdefault(step_down.why, []).append(step_down)
        left = [(bytes(sorted({one.router_id for one in group})), why, group[0].at) for why, group in by_reason.items()]
        return StepDownReasons(tuple(left[:MAX_STEP_DOWNS]), self.exit_reason)
