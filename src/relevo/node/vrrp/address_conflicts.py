"""Detects address conflicts: a second VRRP master, another host that uses a VIP, or a clone with this node's own address.

    0 s   lb2 announces 192.0.2.80      only suspected: during every takeover both nodes briefly have the address
    1 s   who has 192.0.2.80?  lb2      probed every second, because the other host may never announce the address again
    2 s   who has 192.0.2.80?  lb2      confirmed: RaiseProblem(TWO_MASTERS)
    9 s   who has 192.0.2.80?           no reply since 4 s: ClearProblem(TWO_MASTERS)

A second master that sends adverts needs no probes: it keeps sending as long as it does not receive this node's adverts.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.fsm.base import earliest
from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.model.extensions import Extension
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.subject import Subject, SubjectKind
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.arp_prober import ArpProber, Host, Probes, Schedule
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.inputs import AddressClaimed
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext

CONFIRM_S: Final = 1.5
"""A conflict is reported if it persists for this many seconds. A previous master releases its VIPs within one second."""
PROBES: Final = Schedule(interval_s=1.0, retry_s=1.0, tries=1, for_vips=True)
"""The probes for a conflicting address."""
MIN_PROBES: Final = 4
"""The probes since the last claim before a conflict expires. With many conflicts or a slow pace, they outlast ``EXPIRY_S``."""
EXPIRY_S: Final = 5.0
"""Seconds without a packet after which a conflict expires; longer if the other master has a long advert interval."""


class _Conflict(msgspec.Struct):
    first_at: float  # when it was first detected
    expires_at: float = 0.0  # extended by each packet
    host: Host | None = None  # of its last claim
    probes: Probes | None = None  # those that include ``host``
    sent_before_claim: int = 0
    reported: Reason | None = None  # ``None`` while it is only suspected


class AddressConflicts:
    """The suspected and confirmed conflicts, by the kind and subject of the problem that reports them."""

    def __init__(self, context: VrrpContext, prober: ArpProber) -> None:
        self._context = context
        self._probes = prober.add(PROBES)
        self._silent_owners = prober.add(PROBES)  # their replies are only reported, and not passed to a state machine
        self._conflicts: dict[tuple[Kind, str], _Conflict] = {}

    def record_advert(self, router: Router, source: str, interval_s: float, now: float) -> list[Effect]:
        """Record an advert of another master to which this master has not yielded."""
        reason = Reason(ReasonKind.COMPETING_ADVERTS, (source,))
        return self._record(Kind.TWO_MASTERS, router.instance.name, reason, now, expiry_s=max(EXPIRY_S, 3.5 * interval_s))

    def record_claim(self, kind: Kind, subject: str, claim: AddressClaimed, now: float) -> list[Effect]:
        """Record that another host uses a master's VIP, or this node's own address."""
        effects = self._record(kind, subject, _address_in_use(claim), now, expiry_s=EXPIRY_S)
        self._keep_probing(self._conflicts[kind, subject], self._probes, claim, now)
        return effects

    def record_reply(self, router: Router, claim: AddressClaimed, now: float, *, may_be_proxy: bool) -> list[Effect]:
        """Record a second owner that ``vip_probes`` has found. The conflict is only suspected while it ``may_be_proxy``."""
        key = Kind.TWO_MASTERS, router.instance.name
        effects = self._record(*key, _address_in_use(claim), now, expiry_s=EXPIRY_S, may_confirm=not may_be_proxy)
        if self._conflicts[key].probes is not self._probes:
            self._keep_probing(self._conflicts[key], self._silent_owners, claim, now)
        return effects

    def _keep_probing(self, conflict: _Conflict, probes: Probes, claim: AddressClaimed, now: float) -> None:
        if Extension.VIP_PROBES not in self._context.extensions:
            return
        host = claim.interface, claim.address
        if conflict.host != host or conflict.probes is not probes:
            conflict.host, conflict.probes = host, probes
            self._update_probes(now + PROBES.interval_s)
        conflict.sent_before_claim = probes.requests_sent(host)

    def configure(self) -> None:
        """Stop the probes if the configuration no longer allows them."""
        if Extension.VIP_PROBES not in self._context.extensions:
            for conflict in self._conflicts.values():
                conflict.host = conflict.probes = None
            self._update_probes(0.0)

    def is_probing(self, claim: AddressClaimed) -> bool:
        return (claim.interface, claim.address) in self._probes.hosts

    def _record(
        self, kind: Kind, subject: str, reason: Reason, now: float, *, expiry_s: float, may_confirm: bool = True
    ) -> list[Effect]:
        conflict = self._conflicts.setdefault((kind, subject), _Conflict(now))
        conflict.expires_at = max(conflict.expires_at, now + expiry_s)
        if now - conflict.first_at < CONFIRM_S or not may_confirm:
            return []
        # Report once. Report again only if adverts follow a claim: they show the other master's IP address, and the cause.
        reported = conflict.reported
        if reported is not None and (reported.kind, reason.kind) != (ReasonKind.ADDRESS_IN_USE, ReasonKind.COMPETING_ADVERTS):
            return []
        conflict.reported = reason
        command = f"relevo explain {subject}" if kind is Kind.TWO_MASTERS else ""
        owner = Subject(SubjectKind.INSTANCE if kind is Kind.TWO_MASTERS else SubjectKind.ADDRESS, subject)
        return [RaiseProblem(kind, subject, reason, Level.CRITICAL, command, owners=(owner,))]

    def drop_non_masters(self) -> list[Effect]:
        """Forget the conflicts of the virtual routers that are no longer master."""
        routers = self._context.routers
        names = [name for kind, name in self._conflicts if kind is Kind.TWO_MASTERS]
        demoted = [name for name in names if name not in routers or routers[name].machine.state is not VrrpState.MASTER]
        return [effect for name in demoted for effect in self._forget(Kind.TWO_MASTERS, name)]

    def deadline(self) -> float | None:
        return earliest(conflict.expires_at for conflict in self._conflicts.values())

    def expire(self, now: float) -> list[Effect]:
        """Expire the conflicts whose hosts have stopped replying."""
        effects: list[Effect] = []
        for key, conflict in list(self._conflicts.items()):
            if now < conflict.expires_at:
                continue
            if _awaits_probes(conflict):
                conflict.expires_at = now + PROBES.interval_s
            else:
                effects += self._forget(*key)
        return effects

    def _forget(self, kind: Kind, subject: str) -> list[Effect]:
        conflict = self._conflicts.pop((kind, subject))
        self._update_probes(0.0)
        return [ClearProblem(kind, subject)] if conflict.reported else []

    def _update_probes(self, first_at: float) -> None:
        for probes in (self._probes, self._silent_owners):
            probes.set_hosts((each.host for each in self._conflicts.values() if each.host and each.probes is probes), first_at)


def _awaits_probes(conflict: _Conflict) -> bool:
    if conflict.host is None or conflict.probes is None:
        return False
    return conflict.probes.requests_sent(conflict.host) - conflict.sent_before_claim < MIN_PROBES


def _address_in_use(claim: AddressClaimed) -> Reason:
    return Reason(ReasonKind.ADDRESS_IN_USE, (claim.hardware_address.hex(":"), claim.address))
