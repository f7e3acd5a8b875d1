"""Generates random fault events for a cluster. A seed gives the same result on every host.

Repeating a value in a ``rng.choice`` increases its probability. Adding a random draw changes the result of every seed.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from random import Random
from typing import Final

from relevo.sim.cluster_description import Cluster
from relevo.sim.fault_events import DAEMON_FAULTS, PACKET_FAULTS, Event, Fault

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
