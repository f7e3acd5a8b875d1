"""Runs one action on a Relevo pair and on a keepalived pair, and reports where Relevo's outcome is worse.

The simulator has no model of scripts, neighbour resolution or ip(8), so keepalived itself is the reference here.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from itertools import groupby
from multiprocessing import get_context
from typing import NamedTuple

from relevo.alerts.notify_scripts import MAX_DELAY_S
from tests.interop.failover_differential.pair_scenarios import ADDRESS_CHANGES, FIRST, Action, Scenario
from tests.interop.failover_differential.real_cluster import TOLERANCE_S, run_in_real_time
from tests.interop.failover_differential.real_pair import Outcome, PairActionSite
from tests.interop.failover_differential.run_seeds import STAGGER_S
from tests.interop.parallel import staggered


class Comparison(NamedTuple):
    scenario: Scenario
    regressions: list[str]
    """A description of each aspect in which Relevo's outcome is worse than keepalived's."""


def compare_outcomes(scenario: Scenario, ours: Outcome, theirs: Outcome) -> Comparison:
    found = [*_longer_times(scenario, ours, theirs), *_omitted_scripts(scenario, ours, theirs)]
    if len(ours.takeovers) > len(theirs.takeovers):
        found.append(f"takeovers by {ours.takeovers} instead of {theirs.takeovers}")
    fails_alone = scenario.action is Action.START_ALONE and not theirs.masters
    if len(ours.masters) != (0 if fails_alone else 1):
        found.append(f"{len(ours.masters)} nodes hold the VIP at the end")
    if theirs.ip_succeeded and not ours.ip_succeeded:
        found.append("ip(8) fails")
    if ours.vip_is_primary and not theirs.vip_is_primary:
        found.append("the VIP is the primary address of its subnet")
    return Comparison(scenario, found)


def _longer_times(scenario: Scenario, ours: Outcome, theirs: Outcome) -> Iterator[str]:
    if (outage_s := sum(ours.outages_s)) > sum(theirs.outages_s) + TOLERANCE_S:
        yield f"the client gets no reply for {outage_s:.2f} s instead of {sum(theirs.outages_s):.2f} s"
    if ours.two_masters_s > theirs.two_masters_s + TOLERANCE_S:
        yield f"both nodes hold the VIP for {ours.two_masters_s:.2f} s instead of {theirs.two_masters_s:.2f} s"
    queued_s = min(scenario.script_s, MAX_DELAY_S)  # a script waits this long for the previous one, which keeps them in order
    for name, expected_s in theirs.script_leads_s.items():
        if (lead_s := ours.script_leads_s[name]) < expected_s - queued_s - TOLERANCE_S:
            yield f"the old master's script of {name} leads by {lead_s:.2f} s instead of {expected_s:.2f} s"


def _omitted_scripts(scenario: Scenario, ours: Outcome, theirs: Outcome) -> Iterator[str]:
    """The last script must match the VIP. After the same takeovers, every script that keepalived has run must have run too."""
    # keepalived steps down when its VIP is removed, and is stopped in place of a planned failover.
    is_comparable = ours.takeovers == theirs.takeovers and scenario.action not in (*ADDRESS_CHANGES, Action.FAILOVER)
    for (node, name), expected in theirs.scripts.items():
        states = ours.scripts.get((node, name), [])
        has_crashed = (node, scenario.action) == (FIRST, Action.CRASH)
        if (states[-1:] == ["MASTER"]) != (node in ours.masters) and not has_crashed:
            yield f"{node} has run the script of {name} for {states}, but {ours.masters} hold the VIP"
        remaining = iter(states)
        if is_comparable and not all(state in remaining for state, _ in groupby(expected)):
            yield f"{node} has run the script of {name} for {states} instead of {expected}"


def compare_scenarios(
    scenarios: Iterable[Scenario], keepalived: str, relevo: str = "", parallel: int = 4
) -> Iterator[Comparison]:
    """Run each scenario with both programs. ``relevo`` is the command to test, if it is not that of this checkout."""
    with ProcessPoolExecutor(parallel, get_context("fork")) as pool:
        futures = [pool.submit(_compare, each, keepalived, relevo) for each in staggered(scenarios, parallel, STAGGER_S)]
        yield from (future.result() for future in futures)


def _compare(scenario: Scenario, keepalived: str, relevo: str) -> Comparison:
    def outcome(program: str) -> Outcome:
        return run_in_real_time(lambda stack: PairActionSite(scenario, program, relevo, stack).run_action())

    try:
        return compare_outcomes(scenario, outcome(""), outcome(keepalived))
    except (AssertionError, TimeoutError) as error:  # it fails this scenario, but keeps the results of the others
        return Comparison(scenario, [f"the run has no outcome: {error!r}"])
