"""A sync group: instances that are MASTER, BACKUP or FAULT together (keepalived.conf(5), "vrrp_sync_group").

A router between two networks has a VIP in each. If another node took over only one of them, requests would pass through one node
and replies through the other::

    outside ─ REQUEST ─▶ group                        this member's master-down timer has fired
                         group ◀─ REQUEST ─ inside    and now the last member's too
    outside ◀─ MASTER ── group ── MASTER ─▶ inside

The group becomes MASTER when every member requests it, or when one becomes master on its own. It leaves MASTER as soon as one
member does, and is in FAULT while any member has a fault of its own. Members send reports, and the group replies with commands.
The node delivers both, and adds the cause ``GROUP_FAULT`` to the other members of a group in FAULT.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable
from typing import ClassVar

import msgspec

from relevo.fsm.base import Rule, Table, find_rule, ignored
from relevo.model.vrrp_state import VrrpState


class Symbol(enum.StrEnum):
    """Events of the whole group (the first four), and reports from a member."""

    START = "start"
    STOP = "stop"
    FAIL = "fail"
    RECOVER = "recover"
    REQUEST = "request"
    WITHDRAW = "withdraw"
    BACKUP = "backup"
    MASTER = "master"


class MemberReport(msgspec.Struct, frozen=True):
    """Member ``name`` requests the MASTER state, or has entered a state; ``name`` is empty for events of the whole group."""

    symbol: Symbol
    name: str = ""


class SetMemberState(msgspec.Struct, frozen=True):
    """Command a member to become MASTER or BACKUP."""

    name: str
    state: VrrpState


class GroupTransition(msgspec.Struct, frozen=True):
    before: VrrpState
    after: VrrpState


Effect = SetMemberState | GroupTransition

INIT, BACKUP, MASTER, FAULT = VrrpState.INIT, VrrpState.BACKUP, VrrpState.MASTER, VrrpState.FAULT


class SyncGroupMachine:
    """Keeps ``members`` in one state. Only the members have timers."""

    def __init__(self, name: str, members: tuple[str, ...]) -> None:
        self.name = name
        self.members = members
        self.state = INIT
        self.requesting: set[str] = set()  # members whose master has timed out; a member withdraws when adverts resume

    def receive(self, report: MemberReport, now: float) -> list[Effect]:
        if report.symbol is Symbol.REQUEST:
            self.requesting.add(report.name)
        elif report.symbol in (Symbol.BACKUP, Symbol.WITHDRAW):
            self.requesting.discard(report.name)
        rule = find_rule(self.TRANSITIONS, self.state, report.symbol, self.name)
        effects = rule.action(self, report.name)
        assert self.state in rule.targets
        return effects

    def align_members(self, masters: Iterable[str]) -> list[Effect]:
        """Bring the members into one state after a reload; ``masters`` are the instances that are master now.

        The group is MASTER if any member is, so that adding a member does not make a master step down.
        """
        if self.state not in (BACKUP, MASTER):
            return []
        if set(masters).intersection(self.members):
            return self._promote_all()
        return self._enter(BACKUP)

    def deadline(self) -> float | None:
        return None

    def expire(self, now: float) -> list[Effect]:
        return []

    # Every action takes the reporting member, because the table calls them all with the same signature.

    def _on_request(self, reporter: str) -> list[Effect]:
        return self._promote_all() if self.requesting.issuperset(self.members) else []

    def _promote_all(self, reporter: str = "") -> list[Effect]:
        commands: list[Effect] = [SetMemberState(name, MASTER) for name in self.members]
        return [*commands, *self._enter(MASTER)]

    def _demote_others(self, reporter: str) -> list[Effect]:
        others = (name for name in self.members if name != reporter)
        return [*(SetMemberState(name, BACKUP) for name in others), *self._enter(BACKUP)]

    def _enter_backup(self, reporter: str) -> list[Effect]:
        return self._enter(BACKUP)

    def _fail(self, reporter: str) -> list[Effect]:
        return self._enter(FAULT)

    def _stop(self, reporter: str) -> list[Effect]:
        return self._enter(INIT)

    def _enter(self, state: VrrpState) -> list[Effect]:
        before, self.state = self.state, state
        self.requesting.clear()
        return [GroupTransition(before, state)] if before is not state else []

    TRANSITIONS: ClassVar[Table[VrrpState, Symbol, Callable[[SyncGroupMachine, str], list[Effect]]]] = {
        # INIT: before the start, and after the stop.
        (INIT, Symbol.START): Rule(_enter_backup, (BACKUP,)),
        **ignored(INIT, *(symbol for symbol in Symbol if symbol is not Symbol.START)),
        # BACKUP: waits until all members request MASTER.
        (BACKUP, Symbol.STOP): Rule(_stop, (INIT,)),
        (BACKUP, Symbol.FAIL): Rule(_fail, (FAULT,)),
        (BACKUP, Symbol.REQUEST): Rule(_on_request, (MASTER, BACKUP)),
        (BACKUP, Symbol.MASTER): Rule(_promote_all, (MASTER,)),  # it owns the address, or was master before its worker died
        **ignored(BACKUP, Symbol.RECOVER, Symbol.WITHDRAW, Symbol.BACKUP),
        # MASTER: when one member becomes backup, the others follow.
        (MASTER, Symbol.STOP): Rule(_stop, (INIT,)),
        (MASTER, Symbol.FAIL): Rule(_fail, (FAULT,)),
        (MASTER, Symbol.REQUEST): Rule(_promote_all, (MASTER,)),  # a member that is still backup catches up
        (MASTER, Symbol.BACKUP): Rule(_demote_others, (BACKUP,)),
        **ignored(MASTER, Symbol.RECOVER, Symbol.WITHDRAW, Symbol.MASTER),
        # FAULT: at least one member has a fault of its own. The others get the group fault, and need no commands.
        (FAULT, Symbol.STOP): Rule(_stop, (INIT,)),
        (FAULT, Symbol.RECOVER): Rule(_enter_backup, (BACKUP,)),
        **ignored(FAULT, Symbol.FAIL, Symbol.REQUEST, Symbol.WITHDRAW, Symbol.MASTER, Symbol.BACKUP),
    }
