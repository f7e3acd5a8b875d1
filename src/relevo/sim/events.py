"""Faults that can be injected into a cluster. An event includes its repair, so any subset of a scenario is a valid scenario."""

from __future__ import annotations

import enum
from typing import Final, NamedTuple

import msgspec


class Trouble(enum.StrEnum):
    """Kinds of faults. The values appear in JSON and must not change."""

    CRASH = "crash"
    """The host loses power, and reboots without its VIPs."""
    KILL = "kill"
    """Every process of the daemon is killed; the VIPs stay on the host."""
    STOP = "stop"
    """The daemon is stopped gracefully and releases its VIPs."""
    PAUSE = "pause"
    """The host is paused while its clock keeps running. Packets sent to it are lost."""
    RELOAD = "reload"
    """The unchanged configuration is reloaded."""
    EDIT = "edit"
    """A reload sets the priority of every instance to ``amount``; a second reload reverts that."""
    HAND_OVER = "hand_over"
    """``relevo failover``, and ``--back`` at the end."""
    CHECK_FAILS = "check_fails"
    """A tracker fails."""
    CLOCK = "clock"
    """The wall clock is stepped by ``amount`` seconds."""
    ADDRESS_REMOVED = "address_removed"
    """Another program removes a VIP from its link."""
    ADDRESS_CLAIMED = "address_claimed"
    """A host outside the cluster sends one gratuitous ARP for a VIP, on a segment of ``node``."""
    LINK_DOWN = "link_down"
    """A link loses its carrier, and the node is notified."""
    CUT = "cut"
    """A link drops all packets but keeps its carrier."""
    CUT_IN = "cut_in"
    CUT_OUT = "cut_out"
    """A link drops all incoming, or all outgoing, packets."""
    FILTER = "filter"
    """A link drops adverts in both directions; other traffic passes."""
    LOSS = "loss"
    """A link drops the fraction ``amount`` of its outgoing packets."""
    DELAY = "delay"
    """A link delays its outgoing packets by ``amount`` seconds."""
    DUPLICATES = "duplicates"


OF_DAEMON: Final = frozenset(
    (Trouble.CRASH, Trouble.KILL, Trouble.STOP, Trouble.PAUSE, Trouble.RELOAD, Trouble.EDIT, Trouble.HAND_OVER)
)
"""Faults of the daemon. A node has at most one at a time."""
OF_PACKETS: Final = frozenset(
    (Trouble.CUT, Trouble.CUT_IN, Trouble.CUT_OUT, Trouble.FILTER, Trouble.LOSS, Trouble.DELAY, Trouble.DUPLICATES)
)
"""Faults of a link that are not reported to its node."""


class Words(NamedTuple):
    """Texts for a fault. ``beginning`` and ``end`` follow the node name, and may refer to ``subject`` and ``amount``."""

    in_general: str
    beginning: str
    end: str


WORDS: Final = {
    Trouble.CRASH: Words("a host crashes", "host crashes", "host has rebooted"),
    Trouble.KILL: Words("a daemon is killed", "daemon is killed, VIPs remain", "daemon starts"),
    Trouble.STOP: Words("a daemon is stopped", "daemon is stopped", "daemon starts"),
    Trouble.PAUSE: Words("a host is paused", "host is paused", "host resumes"),
    Trouble.RELOAD: Words("a daemon reloads", "configuration is reloaded", ""),
    Trouble.EDIT: Words("a priority changes", "reloads with priority {amount:g}", "reloads with its previous priority"),
    Trouble.HAND_OVER: Words("relevo failover is run", "relevo failover", "relevo failover --back"),
    Trouble.CHECK_FAILS: Words("a tracker fails", "{subject} fails", "{subject} recovers"),
    Trouble.CLOCK: Words("a clock is stepped", "clock is stepped by {amount:+g} s", "clock is corrected"),
    Trouble.ADDRESS_REMOVED: Words("a VIP is removed", "another program removes {subject}", ""),
    Trouble.ADDRESS_CLAIMED: Words("another host claims a VIP", "another host on its LAN announces {subject}", ""),
    Trouble.LINK_DOWN: Words("a link goes down", "{subject} goes down", "{subject} is up again"),
    Trouble.CUT: Words("a link drops all packets", "{subject} drops all packets, with carrier", "{subject} works again"),
    Trouble.CUT_IN: Words("a link cannot receive", "{subject} drops incoming packets", "{subject} receives again"),
    Trouble.CUT_OUT: Words("a link cannot send", "{subject} drops outgoing packets", "{subject} sends again"),
    Trouble.FILTER: Words("a firewall drops VRRP", "VRRP is blocked on {subject}", "VRRP is unblocked on {subject}"),
    Trouble.LOSS: Words("packets are lost", "{subject} loses {amount:.0%} of its packets", "{subject} stops losing packets"),
    Trouble.DELAY: Words("packets are delayed", "{subject} delays packets by {amount:g} s", "{subject} stops delaying packets"),
    Trouble.DUPLICATES: Words("packets are duplicated", "{subject} duplicates packets", "{subject} stops duplicating packets"),
}


class Event(msgspec.Struct, frozen=True):
    """A fault on ``node`` that starts at second ``at``. ``subject`` is a link, a tracker or a VIP."""

    at: float
    trouble: Trouble
    node: str
    lasts_s: float = 0.0
    subject: str = ""
    amount: float = 0.0

    def words(self, *, begins: bool) -> str:
        """Return the text for the start or the end of the event. An instantaneous event has no text for its end."""
        words = WORDS[self.trouble]
        return (words.beginning if begins else words.end).format(subject=self.subject, amount=self.amount)
