"""The faults that can be injected into a cluster, and the generator of random scenarios.

An event includes its repair, so any subset of a scenario is a valid scenario. A seed gives the same events on every host.
Repeating a value in a ``rng.choice`` increases its probability. Adding a random draw changes the result of every seed.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Collection
from random import Random
from typing import Final, NamedTuple

import msgspec

from relevo.sim.cluster import Cluster

# -- faults ------------------------------------------------------------------------------------------------------------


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
    fault: Fault
    node: str
    lasts_s: float = 0.0
    subject: str = ""
    amount: float = 0.0

    def describe(self, *, begins: bool) -> str:
        """Return the text for the start or the end of the event. An instantaneous event has no text for its end."""
        texts = FAULT_TEXTS[self.fault]
        return (texts.beginning if begins else texts.end).format(subject=self.subject, amount=self.amount)


# -- random scenarios --------------------------------------------------------------------------------------------------

SCENARIO_S: Final = 36_000.0
"""Length of one scenario: ten hours."""
INCIDENTS: Final = 5
"""Incidents per scenario. An incident is one event, or several within seconds that hit the timers started by the first."""
FAULT_DURATION_S: Final = (0.1, 3600.0)
LOSS_DURATION_S: Final = (5.0, 30.0)
"""Ranges of fault durations. Packet loss must affect several adverts, and its time cannot be skipped."""
_AMOUNTS: Final = {  # the values of ``Event.amount``
    Fault.EDIT: (20, 110, 220),  # below, between and above the usual priorities
    Fault.CLOCK: (-86_400, -3, 3, 86_400),
    Fault.LOSS: (0.1, 0.3, 0.6),
    Fault.DELAY: (0.005, 0.02, 0.05),  # the invariant checker allows for the longest (``_ROUND_TRIP_S``)
}
_WEIGHTS: Final = {Fault.CRASH: 3, Fault.STOP: 2, Fault.PAUSE: 2, Fault.LINK_DOWN: 2, Fault.CHECK_FAILS: 2}
"""Relative probabilities of these faults; all others have 1."""


def random_events(
    cluster: Cluster,
    seed: int,
    *,
    seconds: float = SCENARIO_S,
    incidents: int = INCIDENTS,
    faults: Collection[Fault] = tuple(Fault),
) -> tuple[Event, ...]:
    """Return events sorted by start time. All end within ``seconds``, and none overlaps another of its kind."""
    rng = Random(f"events {seed}")  # noqa: S311 - reproducible on purpose
    possible = [fault for fault in Fault if fault in faults]
    weights = [_WEIGHTS.get(fault, 1) for fault in possible]
    events: list[Event] = []
    for _ in range(incidents):
        at, size = rng.uniform(0, 0.9 * seconds), rng.choice((1, 1, 1, 2, 2, 3, 5))
        for fault in rng.choices(possible, weights, k=size):
            event = _event(rng, cluster, fault, round(at, 3), seconds - at) if at < seconds - 1 else None
            if event is not None and not any(_conflict(event, other) for other in events):
                events.append(event)
            at += _log_uniform(rng, 0.01, 10.0)
    return tuple(sorted(events, key=lambda event: event.at))


def _event(rng: Random, cluster: Cluster, fault: Fault, at: float, left_s: float) -> Event | None:
    """Return an event on a random node; ``None`` if the fault does not apply to that node."""
    name = rng.choice(list(cluster.nodes))
    node, subjects = cluster.nodes[name], [""]
    if fault in PACKET_FAULTS or fault is Fault.LINK_DOWN:
        subjects = list(node.interfaces)
    elif fault is Fault.CHECK_FAILS:
        subjects = list(node.trackers())
    elif fault in (Fault.ADDRESS_REMOVED, Fault.ADDRESS_CLAIMED):
        subjects = [router.address for router in cluster.routers if router.address and name in router.instances]
    if not subjects:
        return None
    min_s, max_s = (min(left_s, limit) for limit in (LOSS_DURATION_S if fault is Fault.LOSS else FAULT_DURATION_S))
    lasts_s = round(_log_uniform(rng, min_s, max_s), 3)
    if fault in (Fault.RELOAD, Fault.ADDRESS_REMOVED, Fault.ADDRESS_CLAIMED):  # instantaneous, no repair
        lasts_s = 0.0
    return Event(at, fault, name, lasts_s, rng.choice(subjects), rng.choice(_AMOUNTS.get(fault, (0,))))


def _log_uniform(rng: Random, low: float, high: float) -> float:
    return math.exp(rng.uniform(math.log(low), math.log(high)))


def _conflict(one: Event, other: Event) -> bool:
    """Whether two events conflict, because the repair of one would also end the other."""
    same_kind = (one.fault, one.subject) == (other.fault, other.subject) or {one.fault, other.fault} <= DAEMON_FAULTS
    overlap = one.at <= other.at + other.lasts_s and other.at <= one.at + one.lasts_s
    return one.node == other.node and same_kind and overlap
