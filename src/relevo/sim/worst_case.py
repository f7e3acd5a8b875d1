"""Collects the worst results of many random scenarios for one cluster.

    report = WorstCaseReport(list(cluster.nodes), not_known(cluster))
    for seed in range(100):
        report.add(cluster, seed)
    report.costs["crash"][OutageKind.NO_MASTER].longest_s    # the longest time without a master after a crash

``relevo simulate --json`` prints a ``WorstCaseReport``, so its field names, including nested ones, are a stable interface.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.sim.cluster import Cluster
from relevo.sim.fault_events import SCENARIO_S, Event, Fault, random_events
from relevo.sim.invariants import Violation
from relevo.sim.outages import Outage, OutageKind
from relevo.sim.scenario import ScenarioResult, TimelineEntry, run, shrink_violation

FAULTS: Final = tuple(fault for fault in Fault if fault is not Fault.EDIT)
"""The faults that are injected. Changing priorities is excluded, because the result would describe a different cluster."""
SEVERAL: Final = "several"
"""The key in ``costs`` for outages with more than one cause."""
_ADVERT_LOSS_FAULTS: Final = (Fault.CUT, Fault.CUT_IN, Fault.CUT_OUT, Fault.FILTER, Fault.LOSS, Fault.KILL)
"""Faults that suppress the adverts of a node that still has the VIP or is otherwise healthy."""


class LongestOutage(msgspec.Struct, frozen=True):
    """The longest outage of a kind. ``adverts_lost`` is true if one of its causes blocks the adverts of a running node."""

    masters: OutageKind
    adverts_lost: bool
    instance: str
    lasts_s: float
    until_mended: bool
    seed: int
    timeline: list[TimelineEntry]


class Cost(msgspec.Struct):
    """The longest outage of a kind that one fault has caused. ``until_mended`` is true if any lasted until the repair."""

    longest_s: float = 0.0
    until_mended: bool = False


class ViolationReport(msgspec.Struct, frozen=True):
    """A violation, with the timeline of the minimal scenario that causes it. ``events`` is the number of its events."""

    violation: Violation
    seed: int
    events: int
    timeline: list[TimelineEntry]


class WorstCaseReport(msgspec.Struct):
    """The results of the scenarios so far. ``costs`` is keyed by fault; ``violated`` is the first of the ``violations``."""

    nodes: list[str]
    not_known: list[str]
    histories: int = 0
    events: int = 0
    simulated_s: float = 0.0
    skipped_s: float = 0.0
    longest: list[LongestOutage] = []
    costs: dict[str, dict[OutageKind, Cost]] = {}
    violations: int = 0
    violated: ViolationReport | None = None
    timeline: list[TimelineEntry] = []
    """The complete timeline, if a single seed was requested."""

    def add(self, cluster: Cluster, seed: int) -> ScenarioResult:
        """Run the scenario for a seed and add its results."""
        events = random_events(cluster, seed, faults=FAULTS)
        result = run(cluster, events, seed, seconds=SCENARIO_S)
        happened = dict.fromkeys(entry.event for entry in result.timeline if entry.event is not None)
        for event in happened:  # a fault that caused no outage gets a row too
            self._costs_of(event.fault)
        for outage in result.outages:
            self._record_cost(outage)
            self._record_if_longest(outage, result, seed, adverts_lost=_loses_adverts(cluster, outage))
        self.events += len(happened)
        self.simulated_s += result.simulated_s
        self.skipped_s += result.skipped_s
        self.histories += 1
        if result.violation is not None:
            self.violations += 1
            if self.violated is None:
                # Record it before shrinking, which may be interrupted.
                self.violated = ViolationReport(result.violation, seed, len(events), result.timeline)
                self.violated = _shortest(cluster, events, seed, result.violation)
        return result

    def _costs_of(self, cause: str) -> dict[OutageKind, Cost]:
        return self.costs.setdefault(cause, {kind: Cost() for kind in OutageKind})

    def _record_cost(self, outage: Outage) -> None:
        cause = outage.causes[0].fault if len(outage.causes) == 1 else SEVERAL
        cost = self._costs_of(cause)[outage.kind]
        cost.longest_s = max(cost.longest_s, outage.lasts_s)
        cost.until_mended |= outage.until_repaired

    def _record_if_longest(self, outage: Outage, result: ScenarioResult, seed: int, *, adverts_lost: bool) -> None:
        """Keep an outage with its timeline if it is the longest of its kind."""
        kind = outage.kind, adverts_lost
        kinds = {(longest.masters, longest.adverts_lost): longest for longest in self.longest}
        if kind not in kinds or outage.lasts_s > kinds[kind].lasts_s:
            kinds[kind] = LongestOutage(
                *kind, outage.router, outage.lasts_s, outage.until_repaired, seed, _timeline(outage, result)
            )
            self.longest = sorted(kinds.values(), key=lambda longest: (longest.adverts_lost, longest.masters))


def _loses_adverts(cluster: Cluster, outage: Outage) -> bool:
    causes = {event.fault for event in outage.causes}
    are_signed = any(instance.auth_hmac for router in cluster.routers for instance in router.instances.values())
    has_bad_timestamps = are_signed and Fault.CLOCK in causes  # authenticated adverts carry a timestamp
    return not causes.isdisjoint(_ADVERT_LOSS_FAULTS) or has_bad_timestamps


def _shortest(cluster: Cluster, events: tuple[Event, ...], seed: int, violation: Violation) -> ViolationReport:
    """Return a violation with the timeline of only those events that are needed to cause it."""
    needed = shrink_violation(cluster, events, seed, violation.invariant)
    result = run(cluster, needed, seed)
    return ViolationReport(result.violation or violation, seed, len(needed), result.timeline)


def _timeline(outage: Outage, result: ScenarioResult) -> list[TimelineEntry]:
    """Return the causes of an outage, and its router's state changes from the last settled state to the end of the outage."""
    before = (entry for entry in result.timeline if entry.at <= outage.at + outage.lasts_s + 1e-6)
    return [
        entry
        for entry in before
        if entry.event in outage.causes or (entry.router == outage.router and entry.at > outage.last_settled_at)
    ]


def not_known(cluster: Cluster) -> list[str]:
    """Return the limitations of simulating this cluster, and the assumptions that are made."""
    unshared = [
        f"failover of {instance.name}: it exists only in {name}, so it is not checked"
        for name, node in cluster.nodes.items()
        for instance in node.configuration.vrrp_instances
        if not any(router.instances.get(name) is instance for router in cluster.routers)
    ]
    has_heartbeats = any(node.heartbeat_link() for node in cluster.nodes.values())
    directors = "your nodes: addresses are assigned in file order, every gateway replies, and a fence_script succeeds at once"
    return [
        *unshared,
        "your scripts: none is run; trackers and BFD are up until a fault is injected, and their detection time is not included",
        "your hosts: processing takes no time, all keys match, and the configured interfaces are up; local addresses that "
        "are not in the files are generated, and the last file wins a priority tie",
        "your switches: a packet takes 1 ms, a port forwards at once, and clients accept every gratuitous ARP",
        *([directors] if has_heartbeats else []),
        "your routes, virtual servers and connections: test these with relevo lab drill",
    ]
