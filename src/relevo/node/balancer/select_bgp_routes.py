"""Decides which BGP routes a node announces: only those for prefixes that it can serve. ``speakers`` applies the decision.

``BgpRoutes.evaluate`` compares each ``announce`` line with the node's state and emits a ``RouteChanged`` for each difference. A
starting node announces its routes last, when its data plane is ready and every check has a result. A stopping node drains first::

    announced ── DrainRoutes ──▶ marked ── quiet ──▶ withdrawn ── quiet ──▶ Drained: the node may stop

A marked route has the graceful-shutdown community (RFC 8326). Neighbours then prefer other nodes, so the traffic moves while
every packet still has a route. Each step ends after one second without a packet (*quiet*), or at the latest after the drain time.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from relevo.fsm.events import Log
from relevo.fsm.reporting import ProblemLog
from relevo.model.address_index import AddressIndex
from relevo.model.bgp import Announcement, Bgp, BgpRoute
from relevo.model.problem_kinds import Kind

if TYPE_CHECKING:
    from relevo.fsm.pool import PoolMachine

QUIET_S: Final = 1.0
"""Seconds without a packet after which a draining node's traffic is considered to have moved."""
DRAIN_POLL_S: Final = 0.25
"""Seconds between two readings of the traffic counters while draining."""
FLAP_WINDOW_S: Final = 600.0
"""Flap damping: a route that was withdrawn more than once in this time must wait before it is announced again."""
MAX_SUPPRESS_S: Final = 60.0
MAX_WITHDRAWALS: Final = 16
"""Number of withdrawals stored per route: more than enough to reach ``MAX_SUPPRESS_S``."""


class WithholdReason(enum.StrEnum):
    """Why a route is not announced. The values appear in status output and metrics and must not change."""

    STARTING = "starting"
    """The data plane does not have the services yet."""
    FIRST_CHECKS = "first_checks"
    """A check has had no result yet."""
    DATA_PLANE = "data_plane"
    """The data plane does not respond."""
    ELSEWHERE = "elsewhere"
    """VRRP has placed the address on another node."""
    QUORUM = "quorum"
    DIFFERENT = "different"
    """Most peers have different virtual servers or a different table."""
    FLAPPING = "flapping"
    """The route was withdrawn several times recently, and neighbours would suppress it (RFC 2439)."""
    DRAINED = "drained"
    """The node is stopping, or an operator is draining it."""


UNDECIDED: Final = frozenset((WithholdReason.STARTING, WithholdReason.FIRST_CHECKS))
"""These reasons withdraw no route: a restarted balancer keeps its predecessor's routes until it has enough information."""
CAUSES: Final = {WithholdReason.QUORUM: Kind.SERVICE_DOWN, WithholdReason.DATA_PLANE: Kind.PLANE_FAILED}
"""The underlying problem for each reason. For the other reasons, the withheld route itself is the problem."""


class WithholdDecision(msgspec.Struct, frozen=True):
    """Why a route is withheld, as a value and as text for the log."""

    reason: WithholdReason
    text: str


class RouteChanged(msgspec.Struct, frozen=True, tag=True):
    """Announce ``route`` for ``prefix``, or withdraw it with ``None``. ``reason`` is empty if a reload has removed the prefix."""

    prefix: str
    route: BgpRoute | None
    reason: str = ""
    text: str = ""


class Drained(msgspec.Struct, frozen=True, tag=True):
    """The routes are withdrawn, and the traffic has moved or the drain time is over."""


Effect = Log | RouteChanged | Drained


class ServingState(msgspec.Struct, frozen=True):
    """The node state on which route announcements depend."""

    ready: bool
    """Whether the desired table has been applied to the data plane."""
    plane_error: str
    remote_vips: AddressIndex[str]
    """The VIPs that VRRP has placed on another node."""
    pending: Collection[str]
    """The services whose first checks have not finished, or that a large change has yet to add to the data plane."""
    undiscovered: Collection[str]
    """The services whose discovery sources have not listed any server yet."""
    pools: Mapping[str, PoolMachine]
    refused: Mapping[str, str]
    """The services that the data plane has rejected, each with the reason."""
    different: str = ""
    """How this node differs from most peers; empty if it does not."""

    def evaluate(self, announcement: Announcement) -> WithholdDecision | BgpRoute:
        """Return the route to announce, or the reason to withhold it."""
        services = announcement.services
        # This comes before the ``UNDECIDED`` reasons: a restarted balancer whose data plane never responds must withdraw.
        if self.plane_error:
            return WithholdDecision(WithholdReason.DATA_PLANE, self.plane_error)
        if not self.ready:
            return WithholdDecision(WithholdReason.STARTING, "the data plane is not ready")
        if addresses := sorted(self.remote_vips.within(announcement.route.prefix)):
            return WithholdDecision(WithholdReason.ELSEWHERE, f"{addresses[0]} is on another node")
        if waiting := [name for name in services if name in self.pending]:
            return WithholdDecision(WithholdReason.FIRST_CHECKS, f"the first health checks of {waiting[0]} have not finished")
        if self.different:
            return WithholdDecision(WithholdReason.DIFFERENT, self.different)
        refused = [name for name in services if name in self.refused]
        if refused and not (announcement.any_service and len(refused) < len(services)):
            return WithholdDecision(WithholdReason.DATA_PLANE, f"{refused[0]}: {self.refused[refused[0]]}")
        down = [name for name in services if name in self.refused or not self.pools[name].is_serving]
        if not down or (announcement.any_service and len(down) < len(services)):
            return announcement.route
        failed = [name for name in down if name not in self.undiscovered]
        if not failed:  # a source that has not responded yet withdraws no route
            return WithholdDecision(WithholdReason.FIRST_CHECKS, f"{down[0]} has no servers yet")
        if all(self.pools[name].uses_sorry for name in down):  # neighbours should prefer a node that has real servers
            return announcement.route.with_graceful_shutdown()
        return WithholdDecision(WithholdReason.QUORUM, f"{failed[0]} has no quorum")


class RouteState(msgspec.Struct, frozen=True):
    """The last decision for a prefix: the announced ``route``, or the ``reason`` why there is none."""

    route: BgpRoute | None = None
    reason: WithholdReason | None = WithholdReason.STARTING
    withdrawn_at: tuple[float, ...] = ()
    """Times at which failures withdrew the route, oldest first."""

    def recent_withdrawals(self, now: float) -> int:
        """Return how often the route was withdrawn in the last ``FLAP_WINDOW_S``."""
        return sum(at > now - FLAP_WINDOW_S for at in self.withdrawn_at)

    def suppressed_until(self, now: float) -> float:
        """Return when the route may be announced again: immediately after one withdrawal, then after 2, 4, 8 … seconds."""
        withdrawals = self.recent_withdrawals(now)
        if withdrawals <= 1:
            return now
        return self.withdrawn_at[-1] + min(MAX_SUPPRESS_S, 2.0 ** (withdrawals - 1))


class _Draining(msgspec.Struct, frozen=True):
    until: float
    """The latest time at which the current step ends."""
    marked: bool = True
    """True in the first step, with marked routes; false in the second, with withdrawn routes."""
    traffic: int = -1  # the last reading; -1 differs from any, so the first reading starts the quiet time
    quiet_since: float = 0.0
    done: bool = False
    """Whether ``Drained`` has been emitted."""


class BgpRoutes:
    """The state of every ``announce`` line, and of draining."""

    def __init__(self) -> None:
        self.states: dict[str, RouteState] = {}  # by prefix
        self._announcements: dict[str, Announcement] = {}  # by prefix
        self._declared: Bgp | None = None
        self._draining: _Draining | None = None
        self._due_at: float | None = None
        self._installed: frozenset[BgpRoute] = frozenset()

    def configure(self, declared: Bgp | None) -> list[Effect]:
        """Apply a ``bgp`` block. A prefix that stays keeps its state; one that was removed is withdrawn."""
        self._declared = declared
        announcements = declared.announcements if declared is not None else ()
        self._announcements = {announcement.route.prefix: announcement for announcement in announcements}
        removed = [prefix for prefix in self.states if prefix not in self._announcements]
        self.states = {prefix: self.states.get(prefix, RouteState()) for prefix in self._announcements}
        return [RouteChanged(prefix, None) for prefix in removed]

    def evaluate(self, serving: ServingState, now: float) -> list[Effect]:
        effects: list[Effect] = []
        waits = []
        for prefix in self._announcements:
            decision = self._decide(prefix, serving, now)
            if isinstance(decision, WithholdDecision) and decision.reason is WithholdReason.FLAPPING:
                waits.append(self.states[prefix].suppressed_until(now))
            effects += self._change(prefix, decision, now)
        if self._draining is not None and not self._draining.done:
            waits.append(now + DRAIN_POLL_S)
        self._due_at = min(waits, default=None)
        return effects

    def _decide(self, prefix: str, serving: ServingState, now: float) -> WithholdDecision | BgpRoute:
        if self._draining is not None and not self._draining.marked:
            return WithholdDecision(WithholdReason.DRAINED, "this node is draining")
        decision = serving.evaluate(self._announcements[prefix])
        if isinstance(decision, WithholdDecision):
            return decision
        if self._draining is not None:
            return decision.with_graceful_shutdown()
        state = self.states[prefix]
        if state.route is None and state.suppressed_until(now) > now:
            left_s = state.suppressed_until(now) - now
            text = f"flap damping after {state.recent_withdrawals(now)} recent withdrawals, {left_s:.0f} s left"
            return WithholdDecision(WithholdReason.FLAPPING, text)
        return decision

    def _change(self, prefix: str, decision: WithholdDecision | BgpRoute, now: float) -> list[Effect]:
        """Record a decision; return its effects if it differs from the last one."""
        state = self.states[prefix]
        was_announced = state.route is not None
        if isinstance(decision, BgpRoute):
            if decision == state.route:
                return []
            self.states[prefix] = replace(state, route=decision, reason=None)
            text = f"Announcing {prefix} with changed attributes" if was_announced else f"Announcing {prefix}"
            return [Log(text), RouteChanged(prefix, decision)]
        if decision.reason in UNDECIDED or decision.reason is state.reason:
            return []
        is_planned = decision.reason in (WithholdReason.DRAINED, WithholdReason.ELSEWHERE)
        if was_announced and not is_planned:  # only failures count as flapping
            state = replace(state, withdrawn_at=(*state.withdrawn_at, now)[-MAX_WITHDRAWALS:])
        self.states[prefix] = replace(state, route=None, reason=decision.reason)
        text = f"{'Withdrawing' if was_announced else 'Not announcing'} {prefix}: {decision.text}"
        line = Log(text) if is_planned else ProblemLog(text, kind=CAUSES.get(decision.reason, Kind.ROUTE_NOT_ANNOUNCED))
        return [line, RouteChanged(prefix, None, decision.reason, decision.text)]

    def announced(self) -> list[str]:
        return [prefix for prefix, state in self.states.items() if state.route is not None]

    def deadline(self) -> float | None:
        return self._due_at

    def expire(self, now: float) -> bool:
        """Return whether ``evaluate`` is due. It sets the next deadline."""
        due = self._due_at is not None and self._due_at <= now
        if due:
            self._due_at = None
        return due

    # -- draining ----------------------------------------------------------------------------------------------

    def start_drain(self, now: float, *, gone: bool = False) -> list[Effect]:
        """Start draining, which ends with ``Drained``. ``gone``: a previous balancer has done the first step already."""
        if self._draining is not None:
            return [Drained()] if self._draining.done else []
        if gone:
            self._draining = _Draining(now, marked=False)
            return []
        if self._declared is None:
            return [Drained()]
        self._draining = _Draining(now + self._declared.drain_time_s)
        return [Log("Marking BGP routes for graceful shutdown, so that neighbours prefer other nodes")]

    def cancel_drain(self) -> None:
        """Stop draining: the next ``evaluate`` announces the routes again."""
        self._draining = None

    def observe_installed(self, routes: frozenset[BgpRoute]) -> None:
        """Record which of this node's routes are installed in the routing daemon."""
        self._installed = routes

    def observe_traffic(self, traffic: int, now: float) -> list[Effect]:
        """Advance the draining, given the sum of the traffic counters."""
        draining = self._draining
        if draining is None or draining.done:
            return []
        # The quiet time starts only when the routing daemon has the marked routes: until then neighbours do not move traffic.
        routes = (state.route for state in self.states.values() if state.route)
        mark_pending = draining.marked and not self._installed.issuperset(routes)
        if traffic != draining.traffic or mark_pending:
            draining = replace(draining, traffic=traffic, quiet_since=now)
        step_is_over = now >= draining.until or now - draining.quiet_since >= QUIET_S
        if step_is_over and draining.marked:
            assert self._declared is not None
            draining = replace(draining, marked=False, until=now + self._declared.drain_time_s, quiet_since=now)
        elif step_is_over:
            draining = replace(draining, done=True)
        self._draining = draining
        return [Drained()] if draining.done else []
