"""Keeps the VIPs of ``passes_on one_node`` away from an outdated primary, by the rule of ``single_writer``.

Each node applies ``SERVER_TRANSITIONS`` to its own server, and the master stands for the writer. A server is outdated if it has
had the role at the same time as the master's or a promoted one, without having been a replica before. Its instance then stays
in FAULT, also across restarts, until the server reports another role or an operator accepts it.

Invariant: the master's role counts only if a check has confirmed it after this node's check has begun to pass. During a
switchover, the former primary still appears to have the role for a moment.
"""

from __future__ import annotations

from typing import ClassVar, Final

from relevo.fsm.base import NextUpdate
from relevo.fsm.evidence import TOLERATED_S, Evidence
from relevo.fsm.fault_kinds import Fault, FaultKind
from relevo.fsm.heartbeat import ECHO_TOLERANCE_S
from relevo.fsm.writer_transitions import SERVER_TRANSITIONS, ServerSymbol, next_eligibility
from relevo.model.single_writer import Eligibility
from relevo.model.tracker_kinds import PassesOn
from relevo.model.vrrp import PRIORITY_LAST_RESORT
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import Effect, OutdatedPrimaries
from relevo.node.vrrp.inputs import FailoverRequested, Observation
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.sync_groups import SyncGroups

POLL_S: Final = 0.5
"""The interval of the comparison while it has no result. Neither an advert nor an unchanged heartbeat causes an evaluation."""


class PrimaryEligibility:
    INPUTS: ClassVar[tuple[type, ...]] = (FailoverRequested,)

    def __init__(self, context: VrrpContext, groups: SyncGroups, outdated: frozenset[str]) -> None:
        self.outdated = outdated
        """The instances whose server is outdated, as last reported."""
        self._context = context
        self._groups = groups
        self._eligibility = dict.fromkeys(outdated, Eligibility.OUTDATED)
        self._passes_since: dict[str, float] = {}
        self._update = NextUpdate()

    def receive(self, request: FailoverRequested, now: float) -> list[Effect]:
        if request.accepts_outdated:
            for name in self._passes_since.keys() & self._groups.members_with(request.instance):
                self._step(name, ServerSymbol.SET_READY)
        return []

    def deadline(self) -> float | None:
        return self._update.at

    def expire(self, now: float) -> list[Effect]:
        self._context.needs_reconcile |= self._update.at is not None and self._update.at <= now
        return []

    def evaluate(self, now: float) -> list[Effect]:
        """Set the ``role_faults`` of the routers, before their faults are evaluated."""
        self._update.at = None
        passes_since, self._passes_since = self._passes_since, {}
        self._eligibility = {name: each for name, each in self._eligibility.items() if name in self._context.routers}
        for name, router in self._context.routers.items():
            roles = self._context.tracker_values.with_passes_on(router.instance, PassesOn.ONE_NODE)
            if not roles:
                self._eligibility.pop(name, None)
            elif all(role.value and not role.is_falling for role in roles):
                self._passes_since[name] = passes_since.get(name, now)
            if symbol := self._symbol(router, roles, now):
                self._step(name, symbol)
            self._apply(router, roles)

        previous = self.outdated
        self.outdated = frozenset(name for name, each in self._eligibility.items() if each is Eligibility.OUTDATED)
        return [] if self.outdated == previous else [OutdatedPrimaries(self.outdated)]

    def _step(self, name: str, symbol: ServerSymbol) -> None:
        self._eligibility[name] = next_eligibility(self._eligibility.get(name, Eligibility.UNKNOWN), symbol)

    def _symbol(self, router: Router, roles: list[Observation], now: float) -> ServerSymbol | None:
        name, state = router.instance.name, router.machine.state
        if any(role.has_other_role for role in roles):
            return ServerSymbol.OTHER_ROLE
        if any(role.value == 0 and not role.suspicion_s for role in roles):
            return ServerSymbol.STOPPED
        if name not in self._passes_since:
            return None
        if state is VrrpState.MASTER:
            return ServerSymbol.IS_WRITER
        eligibility = self._eligibility.get(name, Eligibility.UNKNOWN)
        if (eligibility, ServerSymbol.BESIDE_WRITER) not in SERVER_TRANSITIONS:
            return None
        self._update.has_passed(now + POLL_S, now)
        return ServerSymbol.BESIDE_WRITER if self._master_has_role(router, now) else None

    def _master_has_role(self, router: Router, now: float) -> bool:
        """Heartbeats show the master's last result, and adverts only its status after ``fall``. All nodes have the same check."""
        scripts = [each for each in self._context.configuration.trackers.scripts if router.instance.tracks_script(each.name)]
        passes_since = self._passes_since[router.instance.name]
        result_s = max(script.interval_s + script.timeout_s for script in scripts) + ECHO_TOLERANCE_S
        for status in self._context.live_statuses(router):
            if status.has_role is not None and (status.master or (status.is_promoted and not router.is_promoted)):
                return status.has_role and now >= passes_since + result_s

        status_s = max(script.fall for script in scripts) * result_s + TOLERATED_S[Evidence.TIMEOUT]
        master, _ = router.current_master(now)
        received_at, priority = router.last_adverts.get(master, (0.0, 0))
        return priority > PRIORITY_LAST_RESORT and received_at >= passes_since + status_s

    def _apply(self, router: Router, roles: list[Observation]) -> None:
        name = router.instance.name
        eligibility = self._eligibility.get(name, Eligibility.UNKNOWN)
        router.has_role = name in self._passes_since and not any(role.is_late for role in roles)
        router.is_promoted = router.has_role and eligibility in (Eligibility.REPLICA, Eligibility.SECOND_PRIMARY)
        router.machine.preemption.may_be_outdated = bool(roles) and eligibility is Eligibility.UNKNOWN
        router.role_faults = ()
        if eligibility is Eligibility.OUTDATED and all(role.value != 0 for role in roles):
            router.role_faults = (Fault(FaultKind.OUTDATED_ROLE, roles[0].name),)
