"""Real Relevo and keepalived clusters behave like the simulator for the same events (``failover_differential``)."""

from __future__ import annotations

import os

import pytest

from relevo.sim.fault_events import Event, Fault
from tests.conftest import program
from tests.interop.failover_differential.compare import UNCERTAINTY_S
from tests.interop.failover_differential.run_seeds import Trial, run_trials, trial_of
from tests.interop.failover_differential.side_by_side import Action, Scenario, compare_scenarios, scenario_of
from tests.interop.failover_differential.switch import TUN
from tests.scale import seeds

pytestmark = [
    pytest.mark.slow,
    pytest.mark.namespaces,
    pytest.mark.usefixtures("namespaces"),
    pytest.mark.skipif(not os.access(TUN, os.R_OK | os.W_OK), reason=f"no {TUN}"),
]


def assert_agree(trials: list[Trial]) -> None:
    done = list(run_trials(trials))
    assert not any(trial.differs for trial in done), "\n".join(str(trial) for trial in done if trial.differs)
    for simulated_s, measured_s in (gap for trial in done if trial.agrees for gap in trial.results[-1].gaps):
        assert simulated_s == pytest.approx(measured_s, rel=0.05, abs=UNCERTAINTY_S)
    if not all(trial.agrees for trial in done):
        pytest.skip("this host is too busy to time a takeover")


def test_crash_and_recovery_match_the_simulator() -> None:
    pair_with_short_timers, crash = 11, (Event(0.0, Fault.CRASH, "lb1", 2.5),)
    assert_agree([Trial(pair_with_short_timers, crash, keepalived) for keepalived in ("", program("keepalived"))])


def assert_no_worse(scenarios: list[Scenario]) -> None:
    compared = compare_scenarios(scenarios, program("keepalived"))
    assert {scenario: regressions for scenario, regressions in compared if regressions} == {}


def test_script_timing_expired_arp_entry_and_address_flush_are_no_worse_than_with_keepalived() -> None:
    assert_no_worse(
        [
            Scenario(Action.STOP, interval_s=0.5),
            Scenario(Action.CARRIER_LOSS, unicast=True, preemption="nopreempt"),
            Scenario(Action.FLUSH, interval_s=0.3, vip_link="eth1", pause_s=0.0),
        ]
    )


@pytest.mark.full
@pytest.mark.alone  # its parallel clusters use both CPUs, which makes other tests time out
def test_random_actions_are_no_worse_than_with_keepalived() -> None:
    assert_no_worse([scenario_of(seed) for seed in seeds(0, 40)])


@pytest.mark.full
@pytest.mark.alone  # its parallel clusters use both CPUs, which makes other tests time out
def test_random_scenarios_match_the_simulator() -> None:
    assert_agree([trial_of(seed, keepalived) for seed in seeds(0, 30) for keepalived in ("", program("keepalived"))])
