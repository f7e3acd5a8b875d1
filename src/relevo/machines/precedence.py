"""Which of two directors serves a virtual router when adverts do not pass between them, and beats do.

Each has its own stance and that of the other, so both come to the same result alone. The first line that applies counts:

    the other hears no beats                      the other: nothing can make it yield
    one answers the other by ARP                  by priority: they are on one network, and a filter drops the adverts
    one reaches more of the clients' side         that one: the witness is more than a neighbour, and that more than nobody
    both reach as much of it                      by priority
    neither reaches anybody                       both, as in VRRP: either may be the one that has the clients
"""

from __future__ import annotations

import enum

from msgspec.structs import replace

from relevo.wire.beats import Reach, Stance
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
    """Return a stance without what it says of a third director: that one's answer proves nothing of these two."""
    return stance if stance.counterpart in ("", other.source) else replace(stance, together=False)


def _of_deaf(ours: Stance, theirs: Stance) -> Precedence:
    """Leave the addresses to a master that hears no beats, unless it seems to hear no clients either."""
    if theirs.together:  # its link works, so its firewall is what keeps everything out
        return Precedence.BOTH
    if ours.reach is None or theirs.reach is None:
        return Precedence.OPEN
    return Precedence.BOTH if theirs.reach is Reach.NOBODY and ours.reach >= Reach.NEIGHBOUR else Precedence.THEIRS


def outranks(one: Stance, other: Stance) -> bool:
    """Whether adverts would prefer ``one`` (RFC 9568 §6.4.3). They may pass in one direction, and must not decide otherwise."""
    if one.priority != other.priority:
        return one.priority > other.priority
    return address_rank(one.source) > address_rank(other.source)
