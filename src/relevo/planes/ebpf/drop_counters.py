"""Converts the eBPF programs' drop counters into metrics and into events for the administrator.

The counters are in the map ``reasons`` and survive a daemon restart. ``counts`` always holds one count per ``Reason``.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Final

from relevo.planes.interface import PlaneEvent

# The reasons for not forwarding a packet normally. Names and order match ``bpf/reasons.h``; a test compares them.


class Reason(enum.IntEnum):
    """``enum reason``. Metrics and the status show the names in lower case."""

    CONTINUE = 0
    PASS_NOT_IP = 1
    PASS_NOT_OURS = 2
    PASS_MALFORMED = 3
    PASS_MARTIAN = 4
    PASS_PROTOCOL = 5
    PASS_NO_CONNECTION = 6
    PASS_CLOSED = 7
    PASS_FTP_DATA = 8
    PASS_LOCAL = 9
    PASS_SLOW = 10
    PASS_FILTERS = 11
    REFUSED_NO_DESTINATION = 12
    REFUSED_TTL = 13
    REFUSED_TOO_BIG = 14
    REFUSED_ORPHAN = 15
    REFUSED_WITH_RESET = 16
    REFUSED_UNVERIFIED = 17
    REFUSED_SOURCE_ROUTE = 18
    DROP_TABLE_FULL = 19
    DROP_NO_LOCAL_PORT = 20
    DROP_NO_ROUTE = 21
    DROP_FORWARDING_OFF = 22
    DROP_FRAGMENT = 23
    DROP_REWRITE = 24
    DROP_ORPHAN = 25
    DROP_REPLY_LIMIT = 26
    DROP_TOO_BIG = 27
    DROP_FILTERED = 28
    DROP_NOT_YET = 29
    DROP_CHALLENGE_RESET = 30
    DROP_DENIED = 31
    DROP_SOURCE_RATE = 32
    DROP_SOURCE_OPEN = 33
    DROP_LATE = 34
    DROP_AWAITING_SYNC = 35
    DROP_NO_MEMORY = 36
    REINJECT_HELD = 37
    REINJECT_RELEASED = 38
    REINJECT_FRAGMENTS = 39
    REINJECT_LATE = 40
    REINJECT_FROM_STACK = 41
    COUNT_EVICTED = 42
    COUNT_SYNC_LOST = 43
    COUNT_TEMPLATE_FULL = 44
    COUNT_LOG_LOST = 45


REPORTED_DROPS: Final = {
    Reason.DROP_TABLE_FULL: "new connections dropped because the connection table is full: raise connection_table_size",
    Reason.DROP_NO_LOCAL_PORT: "new connections dropped because FULLNAT is out of ports: add a local_address_group",
    Reason.DROP_NO_MEMORY: "new FULLNAT connections dropped because the kernel could not allocate memory for them",
    Reason.DROP_FORWARDING_OFF: "packets dropped because forwarding is off on their interface and lo: set net.ipv4.ip_forward",
    Reason.DROP_NO_ROUTE: "packets dropped because there is no route to the real server or client",
    Reason.DROP_LATE: "packets dropped because the daemon cannot reinject firewall-delayed or reassembled packets fast enough",
    Reason.COUNT_SYNC_LOST: "connections synced late or not at all because the sync ring buffer was full",
    Reason.COUNT_TEMPLATE_FULL: "persistence templates not created because the table is full: raise connection_table_size",
}
"""The log texts of the drop counters that an administrator can act on."""
CRITICAL_DROPS: Final = (Reason.DROP_TABLE_FULL, Reason.DROP_NO_LOCAL_PORT, Reason.DROP_FORWARDING_OFF)
"""The drops that certainly affect real clients. A packet without a route may have a forged source, and an allocation can fail for
a moment in a burst, until the kernel has refilled its cache.
"""


class DropCounters:
    """Tracks which counter values this daemon has already reported."""

    def __init__(self) -> None:
        self._reported: dict[Reason, int] = {}  # each counter of ``REPORTED_DROPS`` at its last event
        self._filtered = 0  # the highest count of packets dropped by the firewall

    def counters(self, counts: Sequence[int]) -> dict[str, int]:
        """Return the counters that are not 0, by their names in metrics."""
        by_reason = dict(enumerate(counts))
        # A packet that the firewall has queued is counted as dropped until it is accepted, but a metric must never decrease.
        self._filtered = max(self._filtered, counts[Reason.DROP_FILTERED] - counts[Reason.REINJECT_LATE])
        by_reason[Reason.DROP_FILTERED] = self._filtered
        return {Reason(number).name.lower(): count for number, count in by_reason.items() if count}

    def new_events(self, counts: Sequence[int]) -> list[PlaneEvent]:
        """Return an event for each counter of ``REPORTED_DROPS`` that has grown since the last call."""
        if not self._reported:  # earlier drops were reported by the previous daemon
            self._reported = {reason: counts[reason] for reason in REPORTED_DROPS}
        events = []
        for reason, reported in self._reported.items():
            if counts[reason] > reported:
                text = f"{counts[reason] - reported} {REPORTED_DROPS[reason]}"
                # The sync daemon has its own problem, ``sync_fails``, which lasts until it has caught up.
                subject = "" if reason is Reason.COUNT_SYNC_LOST else reason.name.lower()
                events.append(PlaneEvent(text, subject=subject, affects_traffic=reason in CRITICAL_DROPS))
                self._reported[reason] = counts[reason]
        return events
