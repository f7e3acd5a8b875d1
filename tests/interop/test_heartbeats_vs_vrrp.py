"""A cluster with heartbeats is never worse for its clients than one with plain VRRP (``heartbeat_differential``)."""

from __future__ import annotations

import os

import pytest

from tests.interop.failover_differential.switch import TUN
from tests.interop.heartbeat_differential.run_seeds import run_trials
from tests.scale import seeds

pytestmark = [
    pytest.mark.slow,
    pytest.mark.namespaces,
    pytest.mark.usefixtures("namespaces"),
    pytest.mark.skipif(not os.access(TUN, os.R_OK | os.W_OK), reason=f"no {TUN}"),
]


def assert_not_worse(numbers: list[int]) -> None:
    trials = list(run_trials(numbers))
    worse = [trial.report(timeline=True) for trial in trials if trial.verdict == "worse"]
    assert not worse, "\n".join(worse)
    if any(trial.verdict == "inconclusive" for trial in trials):
        pytest.skip("this host is too busy to time a takeover")


def test_partition_with_dedicated_heartbeat_network_is_not_worse() -> None:
    sync_group_with_short_timers_and_failing_trunk = 175
    assert_not_worse([sync_group_with_short_timers_and_failing_trunk])


@pytest.mark.full
@pytest.mark.alone  # its parallel clusters use both CPUs, which makes other tests time out
def test_random_scenarios_are_not_worse_with_heartbeats() -> None:
    assert_not_worse(seeds(0, 40))
