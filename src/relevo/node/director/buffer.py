"""The effects of one step, in the order of their execution.

The parts of a director say what they want in any order; what must precede what is decided here alone. It is the order of RFC 9568
§6.4, an advert before addresses, with what those need around it. Log lines and events come last, so that a notify script runs
after the addresses of the new state are set. A new master is told of in a step of its own::

    SendPacket, AddAddress, Log, Confirm ─▶ the driver executes them
    Confirmed                            ◀─ and has answered for those that failed
    InstanceChanged(MASTER)              ─▶ if the router is still master
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, get_args

from relevo.machines.said import Said
from relevo.machines.vrrp import State
from relevo.node.director.effects import (
    AddAddress,
    AddLink,
    AddRoute,
    Announce,
    Confirm,
    DirectorChanged,
    Effect,
    GroupChanged,
    InstanceChanged,
    InstanceContested,
    InstanceNoticed,
    LocalAddresses,
    LowerLink,
    RaiseLink,
    RemoveAddress,
    RemoveLink,
    RemoveRoute,
    SessionChanged,
    TryAddress,
)

Change = InstanceChanged | GroupChanged

_ORDER: Final[tuple[tuple[type[Effect], ...], ...]] = (
    (Announce,),  # of addresses that an earlier step has set
    (AddLink, RaiseLink),  # adverts leave by them
    (),  # sockets and packets: everything that is not named here
    (TryAddress,),  # a trial must see the addresses as they are
    (RemoveRoute,),  # before its source address, with which the kernel would remove it without being asked
    (AddAddress, RemoveAddress),
    (AddRoute,),  # after its source address
    (LocalAddresses,),
    (LowerLink, RemoveLink),  # their addresses are gone
    (*get_args(Said), InstanceChanged, GroupChanged, InstanceNoticed, InstanceContested, SessionChanged, DirectorChanged),
)
_PACKETS: Final = _ORDER.index(())
_RANKS: Final = {kind: rank for rank, kinds in enumerate(_ORDER) for kind in kinds}


class EffectBuffer:
    """Collects effects, and holds back who is master until it is true: its first advert has left, and its addresses are set."""

    def __init__(self) -> None:
        self.confirmed = False
        """Whether everything that was asked for has been done: ``Confirm`` had its answer."""
        self._effects: list[Effect] = []
        self._held: dict[tuple[type, str], Change] = {}  # masters that nobody has been told of yet
        self._told: dict[tuple[type, str], str] = {}  # the last state that was told

    def add(self, effects: Iterable[Effect]) -> None:
        """Add what a part of the director wants done."""
        self._effects += effects

    def flush(self, is_master: Callable[[Change], bool]) -> list[Effect]:
        """Remove and return all effects in order. ``is_master`` says whether a master that was held back still is one."""
        masters = self._confirm(is_master) if self.confirmed else []
        self.confirmed = False
        asked, self._effects = self._effects, []
        effects = [e for e in asked if not isinstance(e, Confirm) and (not isinstance(e, Change) or self._is_told(e))]
        effects.sort(key=lambda effect: _RANKS.get(type(effect), _PACKETS))  # stable: within a kind, as the parts said it
        confirms = any(isinstance(e, Confirm) or (isinstance(e, Change) and e.state == State.MASTER) for e in asked)
        return [*effects, *masters, *([Confirm()] if confirms else [])]

    def _confirm(self, is_master: Callable[[Change], bool]) -> list[Change]:
        """Return the changes to master that have become true."""
        masters = [change for change in self._held.values() if is_master(change)]
        self._told.update({(type(change), change.name): change.state for change in masters})
        self._held.clear()
        return masters

    def _is_told(self, change: Change) -> bool:
        """Whether to tell of a change now. One that follows a mastery that never came true may be none."""
        key = (type(change), change.name)
        self._held.pop(key, None)
        if change.state == State.MASTER:
            self._held[key] = change
            return False
        known, self._told[key] = self._told.get(key), change.state
        return known != change.state
