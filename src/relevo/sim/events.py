"""What happens to a cluster. An event is a trouble with its repair, so any part of a series is a series too."""

from __future__ import annotations

import enum
from typing import Final, NamedTuple

import msgspec


class Trouble(enum.StrEnum):
    """Kinds of events. The values are names in JSON; they do not change."""

    CRASH = "crash"
    """The machine loses power, and boots without the virtual addresses."""
    KILL = "kill"
    """Every process of the daemon is killed: the addresses stay."""
    STOP = "stop"
    """The daemon is asked to end, and gives its addresses up."""
    PAUSE = "pause"
    """The machine stands still while its clock goes on. Packets to it are lost."""
    RELOAD = "reload"
    """Of the same file."""
    EDIT = "edit"
    """A reload gives every instance the priority ``amount``; a second one undoes that."""
    HAND_OVER = "hand_over"
    """``relevo failover``, and ``--back`` at the end."""
    CHECK_FAILS = "check_fails"
    """The verdict of a tracker changes."""
    CLOCK = "clock"
    """The wall clock is set by ``amount`` seconds."""
    ADDRESS_REMOVED = "address_removed"
    """Another program takes a virtual address off its link."""
    ADDRESS_CLAIMED = "address_claimed"
    """A host that is no director announces a virtual address once. ``node`` is the one on whose link it is."""
    LINK_DOWN = "link_down"
    """A link loses its carrier, and the node is told so."""
    CUT = "cut"
    """Nothing passes a link, which keeps its carrier."""
    CUT_IN = "cut_in"
    CUT_OUT = "cut_out"
    """The same in one direction."""
    FILTER = "filter"
    """Adverts are dropped on a link in both directions; all else passes."""
    LOSS = "loss"
    """The fraction ``amount`` of what a link sends is lost."""
    DELAY = "delay"
    """What a link sends is ``amount`` seconds late."""
    DUPLICATES = "duplicates"


OF_DAEMON: Final = frozenset(
    (Trouble.CRASH, Trouble.KILL, Trouble.STOP, Trouble.PAUSE, Trouble.RELOAD, Trouble.EDIT, Trouble.HAND_OVER)
)
"""A node has one of these at a time."""
OF_PACKETS: Final = frozenset(
    (Trouble.CUT, Trouble.CUT_IN, Trouble.CUT_OUT, Trouble.FILTER, Trouble.LOSS, Trouble.DELAY, Trouble.DUPLICATES)
)
"""Their subject is a link, and its node is not told of them."""


class Words(NamedTuple):
    """What people read of a trouble. The last two follow the name of its node, and may name ``subject`` and ``amount``."""

    in_general: str
    beginning: str
    end: str


WORDS: Final = {
    Trouble.CRASH: Words("a machine crashes", "crashes", "has booted"),
    Trouble.KILL: Words("a daemon is killed", "its daemon is killed, and the addresses stay", "its daemon starts"),
    Trouble.STOP: Words("a daemon is stopped", "its daemon is stopped", "its daemon starts"),
    Trouble.PAUSE: Words("a machine stands still", "stands still", "goes on"),
    Trouble.RELOAD: Words("a reload", "reloads its file", ""),
    Trouble.EDIT: Words("another priority", "reloads with priority {amount:g}", "reloads with its former priority"),
    Trouble.HAND_OVER: Words("relevo failover", "relevo failover", "relevo failover --back"),
    Trouble.CHECK_FAILS: Words("a tracker fails", "{subject} fails", "{subject} is well again"),
    Trouble.CLOCK: Words("a clock is set", "its clock is set by {amount:+g} s", "its clock is right again"),
    Trouble.ADDRESS_REMOVED: Words("an address is removed", "another program removes {subject}", ""),
    Trouble.ADDRESS_CLAIMED: Words("a stranger claims an address", "a stranger beside it announces {subject}", ""),
    Trouble.LINK_DOWN: Words("a cable is pulled", "{subject} goes down", "{subject} is up again"),
    Trouble.CUT: Words("a link is dead, with carrier", "nothing passes {subject}", "{subject} works again"),
    Trouble.CUT_IN: Words("a link receives nothing", "{subject} receives nothing", "{subject} receives again"),
    Trouble.CUT_OUT: Words("a link sends nothing", "{subject} sends nothing", "{subject} sends again"),
    Trouble.FILTER: Words("a firewall drops VRRP", "VRRP is dropped on {subject}", "VRRP passes {subject} again"),
    Trouble.LOSS: Words("packets are lost", "{subject} loses {amount:.0%} of its packets", "{subject} loses no more packets"),
    Trouble.DELAY: Words("packets are late", "{subject} sends {amount:g} s late", "{subject} sends in time again"),
    Trouble.DUPLICATES: Words("packets come twice", "{subject} sends packets twice", "{subject} sends packets once again"),
}


class Event(msgspec.Struct, frozen=True):
    """A trouble of ``node`` from the second ``at`` on. ``subject`` is a link, a tracker or a virtual address."""

    at: float
    trouble: Trouble
    node: str
    lasts_s: float = 0.0
    subject: str = ""
    amount: float = 0.0

    def words(self, *, begins: bool) -> str:
        """Return what happens to the node at the beginning or at the end; nothing for the end of what takes no time."""
        words = WORDS[self.trouble]
        return (words.beginning if begins else words.end).format(subject=self.subject, amount=self.amount)
