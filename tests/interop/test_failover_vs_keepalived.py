"""Real Relevo and keepalived clusters behave like the simulator for the same events (``failover_differential``)."""

from __future__ import annotations

import math
import os
from dataclasses import replace

import pytest

from relevo.sim.fault_events import Event, Fault
from tests.conftest import program
from tests.interop.failover_differential.compare import SIMULATIONS, UNCERTAINTY_S, compare_run
from tests.interop.failover_differential.known_differences import Known
from tests.interop.failover_differential.pair_scenarios import FIRST, SECOND, Action, Scenario, Tracker, scenario_of
from tests.interop.failover_differential.real_cluster import Edge, Record
from tests.interop.failover_differential.real_pair import Outcome
from tests.interop.failover_differential.run_seeds import Trial, describe_simulations, run_trials, trial_of, usage_of
from tests.interop.failover_differential.side_by_side import compare_outcomes, compare_scenarios
from tests.interop.tap_site import TUN
from tests.scale import seeds, sized
from tests.sim.random_clusters import random_cluster

pytestmark = [
    pytest.mark.slow,
    pytest.mark.namespaces,
    pytest.mark.usefixtures("namespaces"),
    pytest.mark.skipif(not os.access(TUN, os.R_OK | os.W_OK), reason=f"no {TUN}"),
]

PARTS = 3
FAST_PAIR, VIP = 11, "2001:db8:1::100"
"""The seed of two nodes with a sync group and unicast adverts every 0.5 s, and its first VIP."""
LOWEST_PRIORITY_PAIR = 922830613
"""The seed of two nodes with a sync group and priority 1, whose skew time is almost one advert interval."""
VIRTUAL_MAC_PAIR = 198121708
"""The seed of two nodes with ``use_vmac`` and adverts every 0.5 s."""
AFTER_ANNOUNCEMENTS = Event(-5.0, Fault.DUPLICATES, "lb1", subject="eth0")
"""A fault without effect, which delays the others until the first master has repeated its announcements."""
EXAMPLES = {
    Known.GRACEFUL_STOP: (FAST_PAIR, (Event(0.0, Fault.STOP, "lb1", 2.5),)),
    Known.RELOAD: (FAST_PAIR, (Event(0.0, Fault.CRASH, "lb1", 3.5), Event(0.8, Fault.RELOAD, "lb2"))),
    Known.PAUSED_BACKUP: (FAST_PAIR, (Event(0.0, Fault.PAUSE, "lb2", 2.5),)),
    Known.PAUSED_MASTER: (
        FAST_PAIR,
        (AFTER_ANNOUNCEMENTS, Event(0.0, Fault.PAUSE, "lb1", 3.0), Event(2.5, Fault.CRASH, "lb2", 1.0)),
    ),
    Known.SPLIT_BRAIN: (FAST_PAIR, tuple(Event(0.0, Fault.FILTER, "lb1", 2.5, link) for link in ("eth0", "eth1"))),
    Known.ADDRESS_CONFLICT: (FAST_PAIR, (Event(0.0, Fault.ADDRESS_CLAIMED, "lb1", subject=VIP),)),
    Known.VIP_REMOVED: (FAST_PAIR, (Event(0.0, Fault.ADDRESS_REMOVED, "lb1", subject=VIP),)),
    Known.QUEUED_ADVERT: (20, (Event(0.0, Fault.LINK_DOWN, "lb1", 1.3, "eth0"),)),
    Known.OWNER_GROUP: (21, ()),
    Known.VIRTUAL_MAC: (144, tuple(Event(at, Fault.STOP, "lb1", 1.5) for at in (0.0, 7.0))),
}
"""A seed and events for each known difference, because random scenarios seldom have some of them."""


def assert_agree(trials: list[Trial], record_property) -> list[Trial]:
    done = list(run_trials(trials))
    record_property("note", describe_simulations(done))
    differing = [str(trial) for trial in done if trial.result.differences]
    assert not differing, "\n".join(differing)
    for trial in done:
        for simulated_s, measured_s in trial.result.gaps:
            assert simulated_s == pytest.approx(measured_s, rel=0.05, abs=UNCERTAINTY_S), str(trial)
    return done


@pytest.mark.alone
def test_crash_and_recovery_match_the_simulator(record_property) -> None:
    crash = (Event(0.0, Fault.CRASH, "lb1", 2.5),)
    assert_agree([Trial(FAST_PAIR, crash, keepalived) for keepalived in ("", program("keepalived"))], record_property)


def test_known_difference_accepts_only_its_own_result(monkeypatch) -> None:
    monkeypatch.setattr("tests.interop.failover_differential.compare.SIMULATIONS", 2)
    cluster, stop = random_cluster(9), Event(0.0, Fault.STOP, "lb1")  # lb1 has priority 255, and the skew time of lb2 is 0.61 s
    vip, starts = cluster.routers[0].address, [Edge(Event(0.0, Fault.CRASH, node), False, 0.0, 0.0) for node in cluster.nodes]

    def compare(released_at, *, last_reply_at=3.0, is_keepalived=True):
        record = Record([*starts, Edge(stop, True, 1.0, 1.0)], ends_at=3.0)
        record.holds |= {("lb1", vip): [0.0, released_at], ("lb2", vip): [1.61]}
        record.scripts |= {("lb1", "VI_1"): [(0, "MASTER"), (1, "STOP")], ("lb2", "VI_1"): [(0, "BACKUP"), (2, "MASTER")]}
        record.replies[vip] = [at / 100 for at in range(round(last_reply_at * 100))]
        result = compare_run(cluster, record, is_keepalived)
        return [difference.text.partition(" for ")[0] for difference in result.differences], result.applied

    assert compare(1.0) == ([], [Known.GRACEFUL_STOP])
    assert compare(1.3) == ([f"lb1 holds {vip}"], [])
    assert compare(1.0, last_reply_at=2.0) == ([f"{vip} does not reply"], [])
    assert compare(1.0, is_keepalived=False) == ([f"lb1 does not hold {vip}"], [])


@pytest.mark.parametrize("crash_at", [2.0, 2.25], ids=["between adverts", "just before an advert"])
def test_takeover_that_is_300_ms_late_matches_no_simulation(crash_at, monkeypatch) -> None:
    """The second case is the hardest: a simulated master may send one more advert, which delays the takeover by 0.5 s."""
    monkeypatch.setattr("tests.interop.failover_differential.compare.SIMULATIONS", sized(12, SIMULATIONS))
    cluster = random_cluster(FAST_PAIR)
    edges = [Edge(Event(0.0, Fault.CRASH, node), False, at, at + 0.02) for node, at in (("lb2", 0.0), ("lb1", 0.05))]
    edges.append(Edge(Event(0.0, Fault.CRASH, "lb1"), True, crash_at, crash_at + 0.02))

    def compare(takeover_at):
        record = Record(edges, ends_at=4.3)
        for vip in (router.address for router in cluster.routers):
            record.holds |= {("lb1", vip): [1.77, crash_at], ("lb2", vip): [takeover_at]}
            record.replies[vip] = [at / 100 for at in range(177, 430) if not crash_at < at / 100 < takeover_at]
        for node in cluster.nodes:
            record.scripts |= {(node, name): [(0, "BACKUP"), (0, "MASTER")] for name in ("G", "VI_1", "VI_2")}
        return compare_run(cluster, record, is_keepalived=False)

    punctual = compare(3.57)
    assert (punctual.differences, punctual.simulations) == ([], 1)
    assert compare(3.87).differences


@pytest.mark.parametrize(("delay_span", "gap_s"), [((3.1, 3.6), 0.35), ((2.7, 3.1), 0.25), ((2.7, 3.6), 0.3)])
def test_predicted_gap_includes_the_delay_of_the_replies_before_and_after_it(delay_span, gap_s) -> None:
    cluster = random_cluster(FAST_PAIR)
    pause, delay = Event(0.0, Fault.PAUSE, "lb1"), Event(0.0, Fault.DELAY, "lb1", subject="eth0", amount=0.05)
    edges = [Edge(Event(0.0, Fault.CRASH, node), False, at, at) for node, at in (("lb2", 0.0), ("lb1", 0.05))]
    for event, (begins_at, ends_at) in ((pause, (3.0, 3.3)), (delay, delay_span)):
        edges += [Edge(event, True, begins_at, begins_at), Edge(event, False, ends_at, ends_at)]
    record = Record(sorted(edges, key=lambda edge: edge.earliest), ends_at=4.0)
    for vip in (router.address for router in cluster.routers):
        record.holds["lb1", vip] = [1.77]
        record.replies[vip] = [at / 100 for at in range(177, 400) if not 300 < at < 330]
    for name in ("G", "VI_1", "VI_2"):
        record.scripts |= {("lb1", name): [(0, "BACKUP"), (0, "MASTER")], ("lb2", name): [(0, "BACKUP")]}
    result = compare_run(cluster, record, is_keepalived=False)
    assert result.differences == []
    assert [simulated_s for simulated_s, _ in result.gaps] == pytest.approx([gap_s, 0.3])  # the second VIP is on eth1


@pytest.mark.parametrize("outage_s", [0.0, 2.83], ids=["new master last", "old master last"])
def test_either_of_two_simultaneous_announcements_of_keepalived_may_be_the_last(outage_s, monkeypatch) -> None:
    """lb1 takes over 4 ms before lb2 repeats its announcement. If the client follows lb2, it loses the VIP when lb2 stops."""
    monkeypatch.setattr("tests.interop.failover_differential.compare.SIMULATIONS", 12)
    cluster = random_cluster(LOWEST_PRIORITY_PAIR)
    block, stop = Event(0.0, Fault.FILTER, "lb2", subject="eth0"), Event(0.0, Fault.STOP, "lb2")
    edges = [Edge(Event(0.0, Fault.CRASH, node), False, at, at + 0.01) for node, at in (("lb2", 0.01), ("lb1", 0.023))]
    edges += [Edge(block, True, 4.155, 4.16), Edge(block, False, 10.156, 10.16), Edge(stop, True, 10.192, 10.193)]
    record = Record(edges, ends_at=14.0)
    for vip in (router.address for router in cluster.routers):
        record.holds |= {("lb1", vip): [8.03], ("lb2", vip): [3.033, 10.205]}
        record.replies[vip] = [at / 100 for at in range(304, 1400) if not 10.2 < at / 100 < 10.2 + outage_s]
    for name in ("G", "VI_1", "VI_2"):
        record.scripts["lb1", name] = [(0, state) for state in ("BACKUP", "MASTER")]
        record.scripts["lb2", name] = [(0, state) for state in ("BACKUP", "MASTER", "STOP")]
    assert compare_run(cluster, record, is_keepalived=True).differences == []


@pytest.mark.parametrize(("outage_s", "matches"), [(0.0, True), (0.5, True), (0.9, False)])
def test_brief_second_master_of_keepalived_may_divert_the_virtual_mac_until_the_next_advert(outage_s, matches, monkeypatch):
    """lb2 resumes, is master for a millisecond, and answers the announcement of lb1 from the virtual MAC."""
    monkeypatch.setattr("tests.interop.failover_differential.compare.SIMULATIONS", 12)
    cluster, pause = random_cluster(VIRTUAL_MAC_PAIR), Event(0.0, Fault.PAUSE, "lb2")
    edges = [Edge(Event(0.0, Fault.CRASH, node), False, 0.05, 0.06) for node in ("lb1", "lb2")]
    edges += [Edge(pause, True, 2.0, 2.0), Edge(pause, False, 3.72, 3.72)]
    record, vip = Record(edges, ends_at=6.0), cluster.routers[0].address
    record.holds |= {("lb1", vip): [1.755], ("lb2", vip): [3.721, 3.722]}
    record.replies[vip] = [at / 100 for at in range(176, 600) if not 3.72 < at / 100 < 3.72 + outage_s]
    record.scripts["lb1", "VI_1"] = [(0, "BACKUP"), (0, "MASTER")]
    record.scripts["lb2", "VI_1"] = [(0, "BACKUP"), (0, "MASTER"), (0, "BACKUP")]
    assert (compare_run(cluster, record, is_keepalived=True).differences == []) is matches


@pytest.mark.full
def test_run_with_two_races_matches_a_simulation(record_property) -> None:
    """A run of keepalived with equal priorities: both nodes win the first election, and only lb2 wins the last one."""
    cluster, check = random_cluster(8), Event(0.0, Fault.CHECK_FAILS, "lb2", subject="file check")
    removal = Event(0.0, Fault.ADDRESS_REMOVED, "lb1", subject=cluster.routers[1].address)
    edges = [Edge(Event(0.0, Fault.CRASH, node), False, 0.04, 0.05) for node in ("lb2", "lb1")]
    edges += [Edge(check, True, 4.15, 4.151), Edge(check, False, 5.07, 5.071), Edge(removal, True, 9.366, 9.367)]
    record = Record(edges, ends_at=11.0)
    for vip in (router.address for router in cluster.routers):
        record.holds |= {("lb1", vip): [3.653, 3.655, 4.763, 9.367], ("lb2", vip): [3.652, 4.151, 9.978]}
        record.replies[vip] = [at / 100 for at in (*range(366, 415), *range(477, 937), *range(998, 1100))]
    for name, after_removal in (("G", ""), ("VI_1", "BACKUP"), ("VI_2", "BACKUP")):
        record.scripts["lb1", name] = [(0, state) for state in f"BACKUP MASTER BACKUP MASTER {after_removal}".split()]
        record.scripts["lb2", name] = [(0, state) for state in ("BACKUP", "MASTER", "FAULT", "BACKUP", "MASTER")]
    result = compare_run(cluster, record, is_keepalived=True)
    record_property("note", f"simulations until a match: {result.simulations}")
    assert result.differences == []
    assert result.simulations > 1


@pytest.mark.parametrize(
    ("changes", "regression"),
    [
        ({"outages_s": [0.3, 0.5]}, "the client gets no reply for 0.80 s instead of 0.60 s"),
        ({"two_masters_s": 0.2}, "both nodes hold the VIP for 0.20 s instead of 0.00 s"),
        ({"takeovers": [SECOND, SECOND]}, "takeovers by ['lb2', 'lb2'] instead of ['lb2']"),
        ({"scripts": {(FIRST, "VI_1"): ["STOP"]}}, "lb1 has run the script of VI_1 for ['STOP'] instead of ['MASTER', 'STOP']"),
        ({"scripts": {(FIRST, "VI_1"): ["MASTER"]}}, "lb1 has run the script of VI_1 for ['MASTER'], but ['lb2'] hold the VIP"),
    ],
)
def test_direct_comparison_reports_each_worse_outcome(changes, regression) -> None:
    theirs = Outcome(takeovers=[SECOND], masters=[SECOND], scripts={(FIRST, "VI_1"): ["MASTER", "STOP"]}, outages_s=[0.6])
    assert compare_outcomes(Scenario(Action.STOP), theirs, theirs).regressions == []
    assert compare_outcomes(Scenario(Action.STOP), replace(theirs, **changes), theirs).regressions[0] == regression


def assert_no_worse(scenarios: list[Scenario]) -> None:
    compared = compare_scenarios(scenarios, program("keepalived"))
    assert {scenario: regressions for scenario, regressions in compared if regressions} == {}


@pytest.mark.alone
def test_script_timing_expired_arp_entry_and_address_flush_are_no_worse_than_with_keepalived() -> None:
    assert_no_worse(
        [
            Scenario(Action.STOP, interval_s=0.5),
            Scenario(Action.CARRIER_LOSS, unicast=True, preemption="nopreempt"),
            Scenario(Action.FLUSH, interval_s=0.3, vip_link="eth1", pause_s=0.0),
        ]
    )


@pytest.mark.full
@pytest.mark.alone
def test_slow_trackers_endless_scripts_late_ports_and_rejected_addresses_are_no_worse_than_with_keepalived() -> None:
    assert_no_worse(
        [
            Scenario(Action.START_FIRST, 0.5, state="MASTER", tracker=Tracker(-60, 1.0, fails=True)),
            Scenario(Action.START_ALONE, 0.5, tracker=Tracker(-60, 4.0, fails=True)),
            Scenario(Action.START_SECOND, 0.5, state="MASTER", port_delay_s=0.75),
            Scenario(Action.START_SECOND, 0.5, rejecting=(FIRST, SECOND)),
            Scenario(Action.START_FIRST, 0.5, script_s=math.inf),
            Scenario(Action.STOP, 0.5, script_s=math.inf),
            Scenario(Action.RENUMBER, unicast=True, pause_s=0.5),
            Scenario(Action.FLUSH, pause_s=0.5),
        ]
    )


@pytest.mark.full
@pytest.mark.alone  # its parallel clusters use both CPUs, which makes other tests time out
@pytest.mark.parametrize("part", range(PARTS))
def test_random_actions_are_no_worse_than_with_keepalived(part) -> None:
    assert_no_worse([scenario_of(seed) for seed in seeds(0, 40)[part::PARTS]])


@pytest.mark.full
@pytest.mark.alone
@pytest.mark.parametrize("part", range(PARTS))
def test_random_scenarios_match_the_simulator(part, check_usage, record_property) -> None:
    trials = [trial_of(seed, keepalived) for seed in seeds(0, 30)[part::PARTS] for keepalived in ("", program("keepalived"))]
    check_usage(usage_of(assert_agree(trials, record_property)))


@pytest.mark.full
@pytest.mark.alone
def test_example_of_each_known_difference_matches_the_simulator_with_both_programs(check_usage, record_property) -> None:
    trials = [Trial(*EXAMPLES[known], keepalived) for keepalived in (program("keepalived"), "") for known in Known]
    done = assert_agree(trials, record_property)
    assert [known for known, trial in zip(Known, done, strict=False) if known not in trial.result.applied] == []
    check_usage(usage_of(done))
