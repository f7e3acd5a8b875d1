"""Decides whether a failed local service moves the VIPs, by the table in ``fsm.evidence``.

The master marks itself as failed, unless it backs off, and then offers the VIPs (``takeover_offers``). Each backup decides
whether it accepts, because only it has the history of its own checks.

Invariants:
1. A master that fails on suspicion is relieved only by a backup that has worked for as long as the suspicion was tolerated.
2. A back-off never keeps the VIPs on a service that is proven dead, or that is hung.
3. Every node counts the moves on suspicion, also those between two of its peers, so all nodes back off equally long.
"""

from __future__ import annotations

import math
from typing import ClassVar

import msgspec

from relevo.fsm.base import NextUpdate
from relevo.fsm.evidence import BACK_OFF_RESET_S, BACK_OFF_S, TOLERATED_S
from relevo.fsm.reporting import RaiseProblem
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason, ReasonKind
from relevo.model.subject import Subject, SubjectKind
from relevo.model.tracker_kinds import PassesOn
from relevo.model.vrrp import PRIORITY_LAST_RESORT
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.inputs import Observation, TrackersStalled
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.sync_groups import SyncGroups


class _History(msgspec.Struct):
    working_since: float = -math.inf
    """When the services of this node last recovered; infinite while one fails."""
    suspected_master: str = ""
    """The address of the master, while it offers the VIPs on suspicion."""
    moves: int = 0
    backs_off_until: float = -math.inf
    reported_until: float = -math.inf


class LocalServices:
    INPUTS: ClassVar[tuple[type, ...]] = (TrackersStalled,)

    def __init__(self, context: VrrpContext, groups: SyncGroups) -> None:
        self._context = context
        self._groups = groups
        self._histories: dict[str, _History] = {}
        self._update = NextUpdate()

    def receive(self, observed: TrackersStalled, now: float) -> list[Effect]:
        self._context.tracker_values.is_stalled = observed.is_stalled
        return []

    def deadline(self) -> float | None:
        return self._update.at

    def expire(self, now: float) -> list[Effect]:
        self._context.needs_reconcile |= self._update.at is not None and self._update.at <= now
        return []

    def evaluate(self, now: float) -> list[Effect]:
        """Mark the routers that cannot serve, before their priorities are evaluated."""
        self._update.at = None
        self._histories = {name: self._histories.get(name) or _History() for name in self._context.routers}
        effects: list[Effect] = []
        for name, router in self._context.routers.items():
            effects += self._mark(router, self._histories[name], now)
        return effects

    def _mark(self, router: Router, history: _History, now: float) -> list[Effect]:
        values, machine = self._context.tracker_values, router.machine
        members = [self._context.routers[name].instance for name in self._groups.members_with(router.instance.name)]
        services = [service for member in members for service in values.with_passes_on(member, PassesOn.ALL_NODES)]
        down = [service for service in services if service.value == 0]
        is_unknown = any(values.unknown_roles(member) for member in members) or bool(services and values.is_stalled)
        self._count_move(router, history, now)

        router.suspicion_s = min((each.suspicion_s for each in down or services if each.value == 0 or each.is_falling), default=0)
        router.may_fail_again = bool(down) and all(each.suspicion_s and not each.is_hung for each in down)
        backs_off = False
        if router.may_fail_again and machine.state is VrrpState.MASTER and not is_unknown:
            backs_off = not self._update.has_passed(history.backs_off_until, now)
        machine.service_failed = (is_unknown or bool(down)) and not backs_off

        is_failing = is_unknown or any(service.value == 0 or service.is_falling for service in services)
        history.working_since = math.inf if is_failing else min(history.working_since, now)
        is_late = any(service.is_late for service in services)
        machine.preemption.service_failing = is_failing or is_late or not self._has_worked_long_enough(router, history, now)
        if machine.state is VrrpState.MASTER:
            history.suspected_master = machine.own_address if machine.service_failed and router.may_fail_again else ""
        return _report(router, history, down[0], now) if backs_off else []

    def _has_worked_long_enough(self, router: Router, history: _History, now: float) -> bool:
        suspicions = (status.suspicion_s for status in self._context.live_statuses(router) if status.master)
        required_s = min(max(suspicions, default=0.0), max(TOLERATED_S.values()))
        return self._update.has_passed(history.working_since + required_s, now)

    def _count_move(self, router: Router, history: _History, now: float) -> None:
        master = router.machine.master_address
        if not master:
            return
        if history.suspected_master not in ("", master):
            if now > history.backs_off_until + BACK_OFF_RESET_S:
                history.moves = 0
            history.backs_off_until = now + BACK_OFF_S[min(history.moves, len(BACK_OFF_S) - 1)]
            history.moves += 1
        history.suspected_master = master if self._is_peer_suspected(router, history) else ""

    def _is_peer_suspected(self, router: Router, history: _History) -> bool:
        """Adverts do not show why a master offers the VIPs, so any offer counts unless heartbeats give another cause."""
        machine = router.machine
        if machine.state is not VrrpState.BACKUP:
            return False
        for status in self._context.live_statuses(router):
            if status.source == machine.master_address and status.may_fail_again is not None:
                if not status.master:  # it has just stepped down, and the advert of its successor has yet to arrive
                    return history.suspected_master == status.source
                return status.may_fail_again and status.has_given_up
        return machine.master_priority == PRIORITY_LAST_RESORT


def _report(router: Router, history: _History, service: Observation, now: float) -> list[Effect]:
    """Raise the problem once for each back-off. It lasts as long, because an overloaded service also passes some checks."""
    if history.reported_until == history.backs_off_until:
        return []
    history.reported_until = history.backs_off_until
    owner, remaining_s = Subject(SubjectKind.INSTANCE, router.instance.name), history.backs_off_until - now
    reason = Reason(ReasonKind.BACKING_OFF, (f"vrrp_script {service.name}", str(history.moves), f"{math.ceil(remaining_s)} s"))
    command, lasts_s = f"relevo events {owner}", remaining_s + BACK_OFF_S[0]
    return [RaiseProblem(Kind.FLAPPING, str(owner), reason, suggested_command=command, expires_after_s=lasts_s, owners=(owner,))]
