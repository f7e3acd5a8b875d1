"""Compares the two runs of a scenario. Only the trade-offs that the guide lists excuse a worse result with heartbeats."""

from __future__ import annotations

import enum
from typing import NamedTuple

from relevo.sim.fault_events import Fault
from tests.sim.heartbeat_differential.generate import MoreFaults, Scenario, generate
from tests.sim.heartbeat_differential.measure import SAMPLE_S, Result, measure, sample_s

TOLERANCE_S = 2.1 * SAMPLE_S
"""Tolerance of an outage per fault: two samples."""


_PARTITIONS = (Fault.CUT, Fault.CUT_IN, Fault.CUT_OUT, MoreFaults.TRUNK, MoreFaults.ISOLATED_PORTS)


class TradeOff(enum.StrEnum):
    """As in docs/guides/failover-and-split-brain.md, "Trade-offs"."""

    EARLY_TAKEOVER = "an outage longer than the detection time moves the VIP"
    ISOLATED_NODE = "a node that reaches neither its gateway nor a known host does not serve"
    SECOND_FAULT = "a second fault hits a node that VRRP would have given another role"
    USEFUL_MOVE = "the VIP moves on request, or to shorten an outage"
    QUORUM = "no_quorum_policy yield"
    FENCING = "fence_script"


class Comparison(NamedTuple):
    scenario: Scenario
    plain: Result
    heartbeats: Result
    differences: list[str]
    """The results that are worse with heartbeats, and that no trade-off explains."""
    trade_offs: list[TradeOff]
    """The trade-offs that were needed to explain the other worse results."""

    def report(self) -> str:
        timelines = ("plain VRRP:", *self.plain.timeline, "with heartbeats:", *self.heartbeats.timeline)
        return "\n".join((*self.differences, repr(self.scenario).partition(", events=")[0], *timelines))


def compare(seed: int) -> Comparison:
    scenario = generate(seed)
    plain, heartbeats = (measure(scenario, seed, heartbeats=enabled) for enabled in (False, True))
    allowed = list(TradeOff)
    differences = _differences(scenario, plain, heartbeats, allowed)
    # A fault that lasts about the master-down time causes a takeover or not, depending on the phase of the adverts.
    for phase in (eighths / 8 for eighths in range(1, 8) if differences):
        shifted = measure(scenario, seed, heartbeats=False, phase=phase)
        if not _differences(scenario, shifted, heartbeats, allowed):
            plain, differences = shifted, []
    for trade_off in reversed(TradeOff):
        rest = [other for other in allowed if other is not trade_off]
        if _differences(scenario, plain, heartbeats, rest) == differences:
            allowed = rest
    return Comparison(scenario, plain, heartbeats, differences, allowed)


def _differences(scenario: Scenario, plain: Result, heartbeats: Result, allowed: list[TradeOff]) -> list[str]:
    found = list(heartbeats.errors)
    has_yielded = heartbeats.lost_quorum or (scenario.yields and any(event.trouble in _PARTITIONS for event in scenario.events))
    if (TradeOff.QUORUM in allowed and has_yielded) or (TradeOff.FENCING in allowed and heartbeats.needs_fencing):
        return found  # the operator prefers an outage to two masters
    early = heartbeats.silent_takeovers if TradeOff.EARLY_TAKEOVER in allowed else 0
    # After the runs have diverged, the same fault may hit a master in one run and a backup in the other.
    diverged = len(set(heartbeats.holders) - set(plain.holders)) if TradeOff.SECOND_FAULT in allowed else 0
    isolated_s = heartbeats.isolated_s if TradeOff.ISOLATED_NODE in allowed else {}
    extra_moves = 2 * (early + diverged + (heartbeats.isolations if TradeOff.ISOLATED_NODE in allowed else 0))
    extra_moves += 2 * _useful_moves(scenario, plain, heartbeats) if TradeOff.USEFUL_MOVE in allowed else 0
    faults = len({event.at for event in scenario.events})
    extra_s = TOLERANCE_S * (faults + early) + diverged * scenario.master_down_s
    extra_s += (faults - 1) * scenario.advert_int  # after the first fault, the adverts of the two runs are out of phase
    if TradeOff.FENCING in allowed and scenario.fence != "none":
        extra_s += faults * scenario.advert_int  # the wait begins at the last heartbeat instead of the last advert
        extra_moves += faults * (len(scenario.nodes) > 2)  # and it may end in another order for two backups

    for client, outage_s in heartbeats.outage_s.items():
        if outage_s - isolated_s.get(client, 0.0) > plain.outage_s[client] + extra_s:
            found.append(f"{client}: {outage_s:.2f} s without service instead of {plain.outage_s[client]:.2f} s")
    for instance, moves in heartbeats.moves.items():
        if moves > plain.moves[instance] + extra_moves:
            found.append(f"{instance}: {moves} VIP moves instead of {plain.moves[instance]}")
    for client, lost in heartbeats.lost.items():
        # A connection is worth nothing without service: one that VRRP keeps only through a longer outage does not count.
        has_shorter_outage = heartbeats.outage_s[client] < plain.outage_s[client] - sample_s(scenario) / 2
        if lost > plain.lost[client] + extra_moves and not has_shorter_outage:
            found.append(f"{client}: {lost} lost connections instead of {plain.lost[client]}")
    skew_s = scenario.advert_int * (256 - 150) / 256
    if heartbeats.script_lead_s < min(plain.script_lead_s, skew_s) - 0.01 and faults == 1:
        found.append(f"the old master's notify script has a lead of only {heartbeats.script_lead_s:.2f} s")
    return found


def _useful_moves(scenario: Scenario, plain: Result, heartbeats: Result) -> int:
    """Count the requested moves, which another fault may keep VRRP from making, and one that saves every client an outage."""
    requested = sum(event.trouble is Fault.HAND_OVER for event in scenario.events) if len(scenario.events) > 1 else 0
    gains_s = [plain.outage_s[client] - heartbeats.outage_s[client] for client in plain.lost]
    return requested + (min(gains_s) > scenario.master_down_s)
