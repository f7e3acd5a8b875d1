"""Other hosts that have what is this node's: a second master, a printer with a virtual address, a clone with the own one.

    0 s   lb2 announces 192.0.2.80      a suspicion: at each takeover both have the address for a moment
    1 s   who has 192.0.2.80?  lb2      asked each second: by itself a rival speaks ever more rarely, a printer never
    2 s   who has 192.0.2.80?  lb2      Hold(TWO_MASTERS)
    9 s   who has 192.0.2.80?           no answer since 4 s: Release(TWO_MASTERS)

Adverts of a second master need no question: they come by themselves, as long as it does not hear ours.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.machines.machine import earliest
from relevo.machines.said import Hold, Release
from relevo.machines.vrrp import State
from relevo.model.problems import Kind, Level
from relevo.model.reason import Reason, Why
from relevo.node.director.effects import AskWhoHas, Effect
from relevo.node.director.observation import AddressClaimed
from relevo.node.director.router import Router
from relevo.node.director.situation import Situation

CERTAIN_S: Final = 1.5
"""Seconds between the first and a later sign of a rival. A former master lets go within one."""
ASK_EVERY_S: Final = 1.0
GONE_S: Final = 5.0
"""Seconds without a sign after which a rival is gone; longer where adverts are rarer."""


class _Rival(msgspec.Struct):
    first_at: float
    gone_at: float = 0.0
    claim: AddressClaimed | None = None  # the last one: what to ask for, and where
    ask_at: float | None = None
    told: Reason | None = None


class Rivals:
    """The signs of rivals, by the condition that each may become."""

    def __init__(self, situation: Situation) -> None:
        self._situation = situation
        self._rivals: dict[tuple[Kind, str], _Rival] = {}

    def hear_advert(self, router: Router, source: str, interval_s: float, now: float) -> list[Effect]:
        """Take an advert that a master has heard, and has not given way to."""
        why = Reason(Why.RIVAL_ADVERTS, (source,))
        return self._note(Kind.TWO_MASTERS, router.instance.name, why, now, gone_s=max(GONE_S, 3.5 * interval_s))

    def hear_claim(self, kind: Kind, subject: str, claim: AddressClaimed, now: float) -> list[Effect]:
        """Take the claim of another host to the address of a master, or to this node's own."""
        why = Reason(Why.USES_TOO, (claim.hardware_address.hex(":"), claim.address))
        effects = self._note(kind, subject, why, now, gone_s=GONE_S)
        rival = self._rivals[kind, subject]
        rival.claim, rival.ask_at = claim, rival.ask_at or now + ASK_EVERY_S
        return effects

    def _note(self, kind: Kind, subject: str, why: Reason, now: float, *, gone_s: float) -> list[Effect]:
        rival = self._rivals.setdefault((kind, subject), _Rival(now))
        rival.gone_at = max(rival.gone_at, now + gone_s)
        # It is said once, and again for adverts alone: they name the rival by its address, and tell the cause.
        says_more = rival.told is None or (why.kind == Why.RIVAL_ADVERTS != rival.told.kind)
        if now - rival.first_at < CERTAIN_S or not says_more:
            return []
        rival.told = why
        return [Hold(kind, subject, why, Level.CRITICAL, f"relevo explain {subject}" if kind is Kind.TWO_MASTERS else "")]

    def match_masters(self) -> list[Effect]:
        """Forget the rivals of routers that are master no more."""
        routers = self._situation.routers
        names = [name for kind, name in self._rivals if kind is Kind.TWO_MASTERS]
        former = [name for name in names if name not in routers or routers[name].machine.state is not State.MASTER]
        return [effect for name in former for effect in self._forget(Kind.TWO_MASTERS, name)]

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest(due for rival in self._rivals.values() for due in (rival.gone_at, rival.ask_at))

    def expire(self, now: float) -> list[Effect]:
        """Ask for the addresses that others have claimed, and forget who has not answered."""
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
        return [Release(kind, subject)] if self._rivals.pop((kind, subject)).told else []
