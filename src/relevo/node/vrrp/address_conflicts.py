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
from relevo.fsm.vrrp import State
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.subject import Subject, SubjectKind
from relevo.node.vrrp.arp_prober import ArpProber, Host, Schedule
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.inputs import AddressClaimed
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.shared_context import VrrpContext

CONFIRM_S: Final = 1.5
"""A conflict is reported if it persists for this many seconds. A previous master releases its VIPs within one second."""
PROBES: Final = Schedule(interval_s=1.0, retry_s=1.0, tries=1, for_vips=True)
"""The probes for a conflicting address. Several must go unanswered within ``EXPIRY_S``."""
EXPIRY_S: Final = 5.0
"""Seconds without a packet after which a conflict expires; longer if the other master has a long advert interval."""


class _Conflict(msgspec.Struct):
    first_at: float  # when it was first detected
    expires_at: float = 0.0  # extended by each packet
    host: Host | None = None  # of its last claim
    reported: Reason | None = None  # ``None`` while it is only suspected


class AddressConflicts:
    """The suspected and confirmed conflicts, by the kind and subject of the problem that reports them."""

    def __init__(self, context: VrrpContext, prober: ArpProber) -> None:
        self._context = context
        self._probes = prober.add(PROBES)
        self._conflicts: dict[tuple[Kind, str], _Conflict] = {}

    def record_advert(self, router: Router, source: str, interval_s: float, now: float) -> list[Effect]:
        """Record an advert of another master to which this master has not yielded."""
        reason = Reason(ReasonKind.COMPETING_ADVERTS, (source,))
        return self._record(Kind.TWO_MASTERS, router.instance.name, reason, now, expiry_s=max(EXPIRY_S, 3.5 * interval_s))

    def record_claim(self, kind: Kind, subject: str, claim: AddressClaimed, now: float) -> list[Effect]:
        """Record that another host uses a master's VIP, or this node's own address."""
        effects = self._record(kind, subject, _address_in_use(claim), now, expiry_s=EXPIRY_S)
        self._conflicts[kind, subject].host = claim.interface, claim.address
        self._update_probes(now + PROBES.interval_s)
        return effects

    def record_reply(self, router: Router, claim: AddressClaimed, now: float) -> list[Effect]:
        """Record a second owner that ``vip_probes`` has found, and keeps probing."""
        return self._record(Kind.TWO_MASTERS, router.instance.name, _address_in_use(claim), now, expiry_s=EXPIRY_S)

    def is_probing(self, claim: AddressClaimed) -> bool:
        return (claim.interface, claim.address) in self._probes.hosts

    def _record(self, kind: Kind, subject: str, reason: Reason, now: float, *, expiry_s: float) -> list[Effect]:
        conflict = self._conflicts.setdefault((kind, subject), _Conflict(now))
        conflict.expires_at = max(conflict.expires_at, now + expiry_s)
        if now - conflict.first_at < CONFIRM_S:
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
        demoted = [name for name in names if name not in routers or routers[name].machine.state is not State.MASTER]
        return [effect for name in demoted for effect in self._forget(Kind.TWO_MASTERS, name)]

    def deadline(self) -> float | None:
        return earliest(conflict.expires_at for conflict in self._conflicts.values())

    def expire(self, now: float) -> list[Effect]:
        """Expire the conflicts whose hosts have stopped replying."""
        ended = [key for key, conflict in self._conflicts.items() if conflict.expires_at <= now]
        return [effect for key in ended for effect in self._forget(*key)]

    def _forget(self, kind: Kind, subject: str) -> list[Effect]:
        conflict = self._conflicts.pop((kind, subject))
        self._update_probes(0.0)
        return [ClearProblem(kind, subject)] if conflict.reported else []

    def _update_probes(self, first_at: float) -> None:
        self._probes.set_hosts((conflict.host for conflict in self._conflicts.values() if conflict.host), first_at)


def _address_in_use(claim: AddressClaimed) -> Reason:
    return Reason(ReasonKind.ADDRESS_IN_USE, (claim.hardware_address.hex(":"), claim.address))
