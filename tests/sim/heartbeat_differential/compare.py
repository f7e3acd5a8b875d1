"""Compares the two runs of a scenario. Only the trade-offs that the guide lists allow a worse result with heartbeats."""

from __future__ import annotations

import math
from typing import NamedTuple

from msgspec.structs import replace

from relevo.sim.fault_events import Fault
from tests.sim.heartbeat_differential.generate import FENCE_S, SCRIPT_TIMEOUT_S, Scenario, generate
from tests.sim.heartbeat_differential.measure import ARP_TIMEOUT_S, SAMPLE_S, Result, measure, sample_s
from tests.support.heartbeat_trade_offs.judge import judge
from tests.support.heartbeat_trade_offs.rules import Cluster, TradeOff

TOLERANCE_S = 2.1 * SAMPLE_S
"""Tolerance of an outage per fault: two samples."""


class Comparison(NamedTuple):
    scenario: Scenario
    plain: Result
    heartbeats: Result
    differences: list[str]
    """The results that are worse with heartbeats, and that no trade-off explains."""
    trade_offs: set[TradeOff]
    """The trade-offs that were needed to explain the other worse results."""

    def report(self) -> str:
        timelines = ("plain VRRP:", *self.plain.timeline, "with heartbeats:", *self.heartbeats.timeline)
        return "\n".join((*self.differences, repr(self.scenario).partition(", events=")[0], *timelines))


def compare(seed: int, *, is_tolerant: bool = False) -> Comparison:
    scenario = replace(generate(seed), is_tolerant=is_tolerant)
    plain, heartbeats = (measure(scenario, seed, heartbeats=enabled) for enabled in (False, True))
    first = compare_results(scenario, plain, heartbeats)
    # A fault that lasts about the master-down time causes a takeover or not, depending on the phase of the adverts.
    for phase in (eighths / 8 for eighths in range(1, 8) if first.differences):
        shifted = compare_results(scenario, measure(scenario, seed, heartbeats=False, phase=phase), heartbeats)
        if not shifted.differences:
            return shifted
    return first


def compare_results(scenario: Scenario, plain: Result, heartbeats: Result) -> Comparison:
    faults = {(event.at, event.at + event.lasts_s): event.fault for event in scenario.events}
    requests = [period for period, kind in faults.items() if kind is Fault.HAND_OVER and len(faults) > 1]
    verdict = judge(_cluster(scenario), plain.run, heartbeats.run, list(faults), requests, TOLERANCE_S * len(faults))
    found = [*heartbeats.errors, *(text for _, text in verdict.differences)]
    skew_s = scenario.advert_int * (256 - 150) / 256
    if heartbeats.script_lead_s < min(plain.script_lead_s, skew_s) - 0.01 and len(faults) == 1:
        found.append(f"the old master's notify script has a lead of only {heartbeats.script_lead_s:.2f} s")
    return Comparison(scenario, plain, heartbeats, found, verdict.trade_offs)


def _cluster(scenario: Scenario) -> Cluster:
    return Cluster(
        nodes=scenario.nodes,
        links={name: link for name, (link, _) in scenario.instances.items()},
        is_group=scenario.layout == "group",
        advert_s=scenario.advert_int,
        master_down_s=scenario.master_down_s,
        detection_s=scenario.detection_s,
        yields=scenario.yields,
        has_witness=scenario.witness != "none",
        has_gateway=scenario.default_route != "none",
        fence_s={"none": 0.0, "works": FENCE_S}.get(scenario.fence, math.inf),
        script_timeout_s=SCRIPT_TIMEOUT_S,
        arp_timeout_s=ARP_TIMEOUT_S + sample_s(scenario),
        margin_s=sample_s(scenario),
        nopreempt=scenario.nopreempt,
    )
