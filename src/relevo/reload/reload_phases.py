"""The state machine of one verified reload on one node. ``daemon.reload.participant`` does the work of each phase.

    PLANNING ─▶ PLANNED ─▶ APPLYING ─▶ VERIFYING ◀─▶ VERIFIED ─▶ CONFIRMED
        └──────────┤           └───────────┼────────────┘
                   ▼                       ▼
              NOT_APPLIED             ROLLING_BACK ─▶ ROLLED_BACK

Invariants:

1. A change is applied only after its trials have passed, and is confirmed only while it is verified.
2. An applied change that is not confirmed is rolled back. The node needs no message for that: its lease expires.
3. A plain reload takes precedence, and is never rolled back.
4. A final phase never changes, so a late or repeated command has no effect.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Final, NamedTuple

from relevo.model.cluster_commands import Phase

LEASE_S: Final = 15.0
"""Seconds without a command after which the coordinator is considered lost. An absent peer delays its commands by about 4 s."""
FINAL: Final = (Phase.CONFIRMED, Phase.NOT_APPLIED, Phase.ROLLED_BACK, Phase.ABANDONED)


class Symbol(enum.Enum):
    # The result of the work of the current phase.
    PASSED = enum.auto()
    PENDING = enum.auto()
    FAILED = enum.auto()
    # The commands of the coordinator. An expired lease counts as ABORT.
    APPLY = enum.auto()
    CONFIRM = enum.auto()
    ABORT = enum.auto()
    # A reload or rollback that is not part of this change.
    OTHER_RELOAD = enum.auto()


class PhaseResult(NamedTuple):
    symbol: Symbol
    reason: str = ""


TRANSITIONS: Final[Mapping[tuple[Phase, Symbol], Phase]] = {
    (Phase.PLANNING, Symbol.PASSED): Phase.PLANNED,
    (Phase.PLANNING, Symbol.FAILED): Phase.NOT_APPLIED,
    (Phase.PLANNING, Symbol.ABORT): Phase.NOT_APPLIED,
    (Phase.PLANNED, Symbol.APPLY): Phase.APPLYING,
    (Phase.PLANNED, Symbol.ABORT): Phase.NOT_APPLIED,
    (Phase.APPLYING, Symbol.PASSED): Phase.VERIFYING,
    (Phase.APPLYING, Symbol.FAILED): Phase.ROLLING_BACK,
    (Phase.APPLYING, Symbol.ABORT): Phase.ROLLING_BACK,
    (Phase.VERIFYING, Symbol.PASSED): Phase.VERIFIED,
    (Phase.VERIFYING, Symbol.FAILED): Phase.ROLLING_BACK,
    (Phase.VERIFYING, Symbol.ABORT): Phase.ROLLING_BACK,
    (Phase.VERIFIED, Symbol.PENDING): Phase.VERIFYING,  # for example, a backup has become master
    (Phase.VERIFIED, Symbol.FAILED): Phase.ROLLING_BACK,
    (Phase.VERIFIED, Symbol.ABORT): Phase.ROLLING_BACK,
    (Phase.VERIFIED, Symbol.CONFIRM): Phase.CONFIRMED,
    (Phase.ROLLING_BACK, Symbol.PASSED): Phase.ROLLED_BACK,
    (Phase.ROLLING_BACK, Symbol.FAILED): Phase.ABANDONED,
    **{(phase, Symbol.OTHER_RELOAD): Phase.ABANDONED for phase in Phase if phase not in FINAL},
}
"""Any other pair leaves the phase unchanged."""


class VerifiedReloadMachine:
    """``reasons`` lists the failures that have changed the phase."""

    def __init__(self, now: float) -> None:
        self.phase = Phase.PLANNING
        self.reasons: list[str] = []
        self._lease_ends = now + LEASE_S

    def receive(self, symbol: Symbol, reason: str = "") -> None:
        following = TRANSITIONS.get((self.phase, symbol))
        if following is not None:
            self.phase = following
            if reason:
                self.reasons.append(reason)

    def renew_lease(self, now: float) -> None:
        """Record a command. It cannot revive an expired lease, because the other nodes may have rolled back."""
        self.expire(now)
        self._lease_ends = now + LEASE_S

    def expire(self, now: float) -> None:
        if now >= self._lease_ends:
            self.receive(Symbol.ABORT, f"the coordinating node has sent no command for {LEASE_S:g} s")
