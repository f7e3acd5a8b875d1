"""Decides which of two directors serves a virtual router when VRRP adverts are cut between them, but heartbeats still pass.

Each heartbeat carries its sender's ``Stance``: its priority, who answers it on the clients' network (``reach``), and whether the
other director answers its ARP requests (``together``). Both directors have both stances, so each comes to the same result alone.
The first row that applies decides:

    the other director hears no heartbeats        the other director: nothing can make it yield
    one answers the other's ARP                   by priority: they share a network, and a filter drops the adverts
    one has the better reach                      that director: the witness beats a neighbour, and a neighbour beats nobody
    both have the same reach                      by priority
    neither reaches anybody                       both, as in plain VRRP: either may have the clients
"""

from __future__ import annotations

import enum

from msgspec.structs import replace

from relevo.wire.heartbeat import Reach, Stance
from relevo.wire.vrrp import address_rank


class Precedence(enum.Enum):
    """Who serves. Where one director finds ``OURS``, the other must find ``THEIRS``: a new rule must keep that."""

    OURS = enum.auto()
    THEIRS = enum.auto()
    BY_PRIORITY = enum.auto()
    """As if adverts passed, with ``nopreempt`` and its like."""
    BOTH = enum.auto()
    OPEN = enum.auto()
    """Answers are awaited, and nothing changes meanwhile."""


def precedence(ours: Stance, theirs: Stance, *, hears_us: bool) -> Precedence:
    """Return who serves; ``hears_us`` is whether the other director gets the beats of this one."""
    ours, theirs = _towards(ours, theirs), _towards(theirs, ours)
    if not hears_us:
        return _of_deaf(ours, theirs)
    if ours.together or theirs.together:  # one answer is proof: it has gone there and back
        return Precedence.BY_PRIORITY
    if ours.reach is None or theirs.reach is None or ours.together is None or theirs.together is None:
        return Precedence.OPEN
    if max(ours.reach, theirs.reach) < Reach.NEIGHBOUR:  # to choose by priority could lose the clients that VRRP keeps
        return Precedence.BOTH
    if ours.reach is theirs.reach:
        return Precedence.BY_PRIORITY
    return Precedence.OURS if ours.reach > theirs.reach else Precedence.THEIRS


def _towards(stance: Stance, other: Stance) -> Stance:
    """Clear ``together`` if it refers to a third director: an answer from there proves nothing about these two."""
    return stance if stance.counterpart in ("", other.source) else replace(stance, together=False)


def _of_deaf(ours: Stance, theirs: Stance) -> Precedence:
    """Leave the addresses to a master that hears no heartbeats, unless it seems to hear no clients either."""
    if theirs.together:  # its link works, so its firewall is what keeps everything out
        return Precedence.BOTH
    if ours.reach is None or theirs.reach is None:
        return Precedence.OPEN
    return Precedence.BOTH if theirs.reach is Reach.NOBODY and ours.reach >= Reach.NEIGHBOUR else Precedence.THEIRS


def outranks(one: Stance, other: Stance) -> bool:
    """Whether ``one`` wins by VRRP's rule (RFC 9568 §6.4.3). Adverts may still pass in one direction, so the rules must agree."""
    if one.priority != other.priority:
        return one.priority > other.priority
    return address_rank(one.source) > address_rank(other.source)
