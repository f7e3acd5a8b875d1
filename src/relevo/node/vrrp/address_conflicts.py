"""Detects address conflicts: a second VRRP master, another host with a virtual address, or a clone with this node's own address.

    0 s   lb2 announces 192.0.2.80      only a suspicion: at every takeover both nodes have the address for a moment
    1 s   who has 192.0.2.80?  lb2      we probe every second, because a rival may never announce the address again
    2 s   who has 192.0.2.80?  lb2      still there: Hold(TWO_MASTERS)
    9 s   who has 192.0.2.80?           no reply since 4 s: Release(TWO_MASTERS)

A second master that sends adverts needs no probes: it keeps sending as long as it does not receive ours.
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
"""A rival is reported if it is still seen this many seconds after the first sign. A former master lets go within one second."""
ASK_EVERY_S: Final = 1.0
"""Between probes for an address that a rival has claimed. Several must go unanswered within ``GONE_S``."""
GONE_S: Final = 5.0
"""Seconds without a sign after which a rival counts as gone; longer if it sends adverts at long intervals."""


class _Rival(msgspec.Struct):
    first_at: float  # its first sign
    gone_at: float = 0.0  # each sign moves it on
    claim: AddressClaimed | None = None  # its last claim: the address to probe, and the interface
    ask_at: float | None = None
    reported: Reason | None = None  # ``None`` while it is only a suspicion


class Rivals:
    """The suspected and confirmed rivals, by the kind and subject of the condition that reports them."""

    def __init__(self, situation: Situation) -> None:
        self._situation = situation
        self._rivals: dict[tuple[Kind, str], _Rival] = {}

    def hear_advert(self, router: Router, source: str, interval_s: float, now: float) -> list[Effect]:
        """Record an advert of another master to which this master has not yielded."""
        reason = Reason(Why.RIVAL_ADVERTS, (source,))
        return self._record(Kind.TWO_MASTERS, router.instance.name, reason, now, gone_s=max(GONE_S, 3.5 * interval_s))

    def hear_claim(self, kind: Kind, subject: str, claim: AddressClaimed, now: float) -> list[Effect]:
        """Record that another host uses a master's virtual address, or this node's own address."""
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
        # Report once. Report again only if adverts follow a claim: they show the rival's IP address, and the cause.
        if rival.reported is not None and (rival.reported.kind, reason.kind) != (Why.USES_TOO, Why.RIVAL_ADVERTS):
            return []
        rival.reported = reason
        return [Hold(kind, subject, reason, Level.CRITICAL, f"relevo explain {subject}" if kind is Kind.TWO_MASTERS else "")]

    def match_masters(self) -> list[Effect]:
        """Forget the rivals of the virtual routers that are no longer master."""
        routers = self._situation.routers
        names = [name for kind, name in self._rivals if kind is Kind.TWO_MASTERS]
        demoted = [name for name in names if name not in routers or routers[name].machine.state is not State.MASTER]
        return [effect for name in demoted for effect in self._forget(Kind.TWO_MASTERS, name)]

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest(due for rival in self._rivals.values() for due in (rival.gone_at, rival.ask_at))

    def expire(self, now: float) -> list[Effect]:
        """Probe the claimed addresses, and forget the rivals that have stopped replying."""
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
