"""Detects address conflicts: a second VRRP master, another host that uses a VIP, or a clone with this node's own address.

    0 s   lb2 announces 192.0.2.80      only suspected: during every takeover both nodes briefly have the address
    1 s   who has 192.0.2.80?  lb2      probed every second, because the other host may never announce the address again
    2 s   who has 192.0.2.80?  lb2      confirmed: Hold(TWO_MASTERS)
    9 s   who has 192.0.2.80?           no reply since 4 s: Release(TWO_MASTERS)

A second master that sends adverts needs no probes: it keeps sending as long as it does not receive this node's adverts.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.fsm.base import earliest
from relevo.fsm.reporting import Hold, Release
from relevo.fsm.vrrp import State
from relevo.model.problems import Kind, Level
from relevo.model.reason import Reason, Why
from relevo.node.vrrp.context import Situation
from relevo.node.vrrp.effects import AskWhoHas, Effect
from relevo.node.vrrp.inputs import AddressClaimed
from relevo.node.vrrp.router import Router

CERTAIN_S: Final = 1.5
"""A conflict is reported if it persists for this many seconds. A previous master releases its VIPs within one second."""
ASK_EVERY_S: Final = 1.0
"""Seconds between probes for a conflicting address. Several must go unanswered within ``GONE_S``."""
GONE_S: Final = 5.0
"""Seconds without a packet after which a conflict expires; longer if the other master has a long advert interval."""


class _Rival(msgspec.Struct):
    first_at: float  # when it was first detected
    gone_at: float = 0.0  # extended by each packet
    claim: AddressClaimed | None = None  # its last claim: the address to probe, and the interface
    ask_at: float | None = None
    reported: Reason | None = None  # ``None`` while it is only suspected


class Rivals:
    """The suspected and confirmed conflicts, by the kind and subject of the problem that reports them."""

    def __init__(self, situation: Situation) -> None:
        self._situation = situation
        self._rivals: dict[tuple[Kind, str], _Rival] = {}

    def hear_advert(self, router: Router, source: str, interval_s: float, now: float) -> list[Effect]:
        """Record an advert of another master to which this master has not yielded."""
        reason = Reason(Why.RIVAL_ADVERTS, (source,))
        return self._record(Kind.TWO_MASTERS, router.instance.name, reason, now, gone_s=max(GONE_S, 3.5 * interval_s))

    def hear_claim(self, kind: Kind, subject: str, claim: AddressClaimed, now: float) -> list[Effect]:
        """Record that another host uses a master's VIP, or this node's own address."""
        reason = Reason(Why.USES_TOO, (claim.hardware_address.hex(":"), claim.address))
        effects = self._record(kind, subject, reason, now, gone_s=GONE_S)
        rival = self._rivals[kind, subject]
        rival.claim, rival.ask_at = claim, rival.ask_at or now + ASK_EVERY_S
        return effects

    def _record(self, kind: Kind, subject: str, reason: Reason, now: float, *, gone_s: float) -> list[Effect]:
        rival = self._rivals.setdefault((kind, subject), _Rival(now))
        rival.gone_at = max(rival.gone_at, now + gone_s)
        if now - rival.first_at < CERTAIN_S:
            return []
        # Report once. Report again only if adverts follow a claim: they show the other master's IP address, and the cause.
        if rival.reported is not None and (rival.reported.kind, reason.kind) != (Why.USES_TOO, Why.RIVAL_ADVERTS):
            return []
        rival.reported = reason
        return [Hold(kind, subject, reason, Level.CRITICAL, f"relevo explain {subject}" if kind is Kind.TWO_MASTERS else "")]

    def match_masters(self) -> list[Effect]:
        """Forget the conflicts of the virtual routers that are no longer master."""
        routers = self._situation.routers
        names = [name for kind, name in self._rivals if kind is Kind.TWO_MASTERS]
        demoted = [name for name in names if name not in routers or routers[name].machine.state is not State.MASTER]
        return [effect for name in demoted for effect in self._forget(Kind.TWO_MASTERS, name)]

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest(due for rival in self._rivals.values() for due in (rival.gone_at, rival.ask_at))

    def expire(self, now: float) -> list[Effect]:
        """Probe the conflicting addresses, and expire the conflicts whose hosts have stopped replying."""
        effects: list[Effect] = []
        for (kind, subject), rival in list(self._rivals.items()):
            if rival.gone_at <= now:
                effects += self._forget(kind, subject)
            elif rival.claim is not None and rival.ask_at is not None and rival.ask_at <= now:
                rival.ask_at = now + ASK_EVERY_S
                if (link := self._situation.world.links.get(rival.claim.interface)) is not None:
                    effects.append(AskWhoHas(link, rival.claim.address))
        return effects

    def _forget(self, kind: Kind, subject: str) -> list[Effect]:
        return [Release(kind, subject)] if self._rivals.pop((kind, subject)).reported else []
