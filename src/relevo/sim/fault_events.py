"""Faults that can be injected into a cluster. An event includes its repair, so any subset of a scenario is a valid scenario."""

from __future__ import annotations

import enum
from typing import Final, NamedTuple

import msgspec


class Fault(enum.StrEnum):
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


DAEMON_FAULTS: Final = frozenset((Fault.CRASH, Fault.KILL, Fault.STOP, Fault.PAUSE, Fault.RELOAD, Fault.EDIT, Fault.HAND_OVER))
"""Faults of the daemon. A node has at most one at a time."""
PACKET_FAULTS: Final = frozenset(
    (Fault.CUT, Fault.CUT_IN, Fault.CUT_OUT, Fault.FILTER, Fault.LOSS, Fault.DELAY, Fault.DUPLICATES)
)
"""Faults of a link that are not reported to its node."""


class FaultTexts(NamedTuple):
    """Texts for a fault. ``beginning`` and ``end`` follow the node name, and may refer to ``subject`` and ``amount``."""

    summary: str
    beginning: str
    end: str


FAULT_TEXTS: Final = {
    Fault.CRASH: FaultTexts("a host crashes", "host crashes", "host has rebooted"),
    Fault.KILL: FaultTexts("a daemon is killed", "daemon is killed, VIPs remain", "daemon starts"),
    Fault.STOP: FaultTexts("a daemon is stopped", "daemon is stopped", "daemon starts"),
    Fault.PAUSE: FaultTexts("a host is paused", "host is paused", "host resumes"),
    Fault.RELOAD: FaultTexts("a daemon reloads", "configuration is reloaded", ""),
    Fault.EDIT: FaultTexts("a priority changes", "reloads with priority {amount:g}", "reloads with its previous priority"),
    Fault.HAND_OVER: FaultTexts("relevo failover is run", "relevo failover", "relevo failover --back"),
    Fault.CHECK_FAILS: FaultTexts("a tracker fails", "{subject} fails", "{subject} recovers"),
    Fault.CLOCK: FaultTexts("a clock is stepped", "clock is stepped by {amount:+g} s", "clock is corrected"),
    Fault.ADDRESS_REMOVED: FaultTexts("a VIP is removed", "another program removes {subject}", ""),
    Fault.ADDRESS_CLAIMED: FaultTexts("another host claims a VIP", "another host on its LAN announces {subject}", ""),
    Fault.LINK_DOWN: FaultTexts("a link goes down", "{subject} goes down", "{subject} is up again"),
    Fault.CUT: FaultTexts("a link drops all packets", "{subject} drops all packets, with carrier", "{subject} works again"),
    Fault.CUT_IN: FaultTexts("a link cannot receive", "{subject} drops incoming packets", "{subject} receives again"),
    Fault.CUT_OUT: FaultTexts("a link cannot send", "{subject} drops outgoing packets", "{subject} sends again"),
    Fault.FILTER: FaultTexts("a firewall drops VRRP", "VRRP is blocked on {subject}", "VRRP is unblocked on {subject}"),
    Fault.LOSS: FaultTexts("packets are lost", "{subject} loses {amount:.0%} of its packets", "{subject} stops losing packets"),
    Fault.DELAY: FaultTexts(
        "packets are delayed", "{subject} delays packets by {amount:g} s", "{subject} stops delaying packets"
    ),
    Fault.DUPLICATES: FaultTexts("packets are duplicated", "{subject} duplicates packets", "{subject} stops duplicating packets"),
}


class Event(msgspec.Struct, frozen=True):
    """A fault on ``node`` that starts at second ``at``. ``subject`` is a link, a tracker or a VIP."""

    at: float
    fault: Fault = msgspec.field(name="trouble")
    node: str
    lasts_s: float = 0.0
    subject: str = ""
    amount: float = 0.0

    def describe(self, *, begins: bool) -> str:
        """Return the text for the start or the end of the event. An instantaneous event has no text for its end."""
        texts = FAULT_TEXTS[self.fault]
        return (texts.beginning if begins else texts.end).format(subject=self.subject, amount=self.amount)
