"""Why a server that is in service gets no new connections. Every face shows the one reason that the snapshot has of it."""

from __future__ import annotations

from collections.abc import Mapping

from relevo.machines.pool import PoolMachine
from relevo.machines.server_health import ServerHealth
from relevo.model import Endpoint
from relevo.model.reason import Reason, Why
from relevo.model.table import ServerState


def preferred_server(scheduler: str, observed: Mapping[Endpoint, ServerState]) -> ServerState | None:
    """Return a server that gets connections before any of less weight does; ``None`` where the scheduler spreads them."""
    if scheduler not in ("fo", "ovf"):
        return None
    with_room = (state for state in observed.values() if not state.overloaded)
    if scheduler == "ovf":
        with_room = (state for state in with_room if state.active <= state.server.weight)
    return max(with_room, key=lambda state: state.server.weight, default=None)


def why_unused(
    pool: PoolMachine, health: ServerHealth, observed: ServerState | None, preferred: ServerState | None, *, waits: bool
) -> Reason | None:
    """Return the cause that somebody would have to remove first; ``None`` for a server that is used, or out of service."""
    if not health.up:
        return None
    if observed is not None and observed.server.weight:
        return _passed_over(pool.service.scheduler, observed, preferred)
    if not health.weight:
        if health.order is not None:
            return Reason(Why.ORDERED, (health.order.told(),))
        if not health.server.weight:
            return Reason(Why.DECLARED_WITHOUT_WEIGHT)
        return Reason(Why.CHECKED_WITHOUT_WEIGHT, (", ".join(dict.fromkeys(check.kind for check in health.weights)),))
    if waits:
        return Reason(Why.AWAITS_CHECKS)
    if pool.uses_sorry:
        return Reason(Why.SORRY_INSTEAD, (str(pool.live_weight()), str(pool.service.quorum + pool.service.hysteresis)))
    return Reason(Why.NOT_IN_PLANE)


def _passed_over(scheduler: str, observed: ServerState, preferred: ServerState | None) -> Reason | None:
    """Return why the plane picks others although the server has weight."""
    if observed.overloaded:
        return Reason(Why.OVERLOADED, (str(observed.server.upper_threshold),))
    # Of equal weights the planes do not all pick the same one.
    if preferred is not None and preferred.server.weight > observed.server.weight:
        return Reason(Why.OUTWEIGHED, (scheduler, str(preferred.server.endpoint)))
    return None
