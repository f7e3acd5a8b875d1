"""A cluster with heartbeats is never worse for its clients than one with plain VRRP (``heartbeat_differential``)."""

from __future__ import annotations

import os

import pytest

from tests.difference_usage import DifferenceUsage
from tests.interop.heartbeat_differential.run_seeds import Trial, run_trials
from tests.interop.tap_site import TUN
from tests.scale import seeds
from tests.support.heartbeat_trade_offs.rules import TradeOff

pytestmark = [
    pytest.mark.slow,
    pytest.mark.namespaces,
    pytest.mark.usefixtures("namespaces"),
    pytest.mark.skipif(not os.access(TUN, os.R_OK | os.W_OK), reason=f"no {TUN}"),
]

PARTS = 4
LIMITS = dict.fromkeys(TradeOff, 0.05) | {TradeOff.EARLY_TAKEOVER: 0.2}
EXAMPLES = {
    1200029: TradeOff.PARTITION,  # with a silent witness, the backup yields to a master with a dead port
    1200077: TradeOff.ISOLATED_NODE,  # a routed backup has no client in its ARP cache
    1: TradeOff.EARLY_TAKEOVER,
    1970: TradeOff.NO_QUORUM,
    335: TradeOff.FENCED_NODE,
    6: TradeOff.FENCING_WAIT,
}


def assert_not_worse(numbers: list[int]) -> list[Trial]:
    trials = list(run_trials(numbers))
    worse = [trial.report(timeline=True) for trial in trials if trial.result.differences]
    assert not worse, "\n".join(worse)
    return trials


@pytest.mark.alone
def test_partition_with_dedicated_heartbeat_network_is_not_worse() -> None:
    sync_group_with_short_timers_and_failing_trunk = 175
    assert_not_worse([sync_group_with_short_timers_and_failing_trunk])


@pytest.mark.full
@pytest.mark.alone  # its parallel clusters use both CPUs, which makes other tests time out
@pytest.mark.parametrize("part", range(PARTS))
def test_random_scenarios_are_not_worse_with_heartbeats(part: int, check_usage) -> None:
    usage = DifferenceUsage("heartbeat", LIMITS)
    for trial in assert_not_worse(seeds(0, 40)[part::PARTS]):
        usage.add_case(trial.result.trade_offs)
    check_usage(usage)


@pytest.mark.full
@pytest.mark.alone
def test_trade_offs_allow_the_costs_of_their_examples() -> None:
    for trial in assert_not_worse(list(EXAMPLES)):
        assert EXAMPLES[trial.seed] in trial.result.trade_offs, trial.report(timeline=True)
