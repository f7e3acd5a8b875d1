"""With heartbeats, no generated scenario is worse than with plain VRRP, and the comparison detects injected bugs."""

import math

import pytest

from relevo.node.vrrp.heartbeat.client_network import ClientNetwork
from relevo.node.vrrp.heartbeat.fencing import Fencing
from tests.difference_usage import DifferenceUsage
from tests.scale import seeds, sized
from tests.sim.heartbeat_differential.compare import compare, compare_results
from tests.support.heartbeat_trade_offs.rules import TradeOff

SEEDS = seeds(30, 3000)
PARTS = sized(2, 30)
LIMITS = {
    TradeOff.EARLY_TAKEOVER: 0.025,
    TradeOff.ISOLATED_NODE: 0.007,
    TradeOff.SECOND_FAULT: 0.025,
    TradeOff.USEFUL_MOVE: 0.008,
    TradeOff.ESTABLISHED_MASTER: 0.002,
    TradeOff.NO_QUORUM: 0.012,
    TradeOff.PARTITION: 0.012,
    TradeOff.FENCING_WAIT: 0.035,
    TradeOff.FENCED_NODE: 0.008,
}
EXAMPLES = {
    751808: TradeOff.EARLY_TAKEOVER,  # the heartbeat link fails while the client network has a queue
    424: TradeOff.ISOLATED_NODE,
    949588356: TradeOff.ISOLATED_NODE,  # a backup preempts just after it was isolated
    719480: TradeOff.SECOND_FAULT,  # the master's port sends but does not receive
    753935: TradeOff.USEFUL_MOVE,  # a flapping link
    647338367: TradeOff.USEFUL_MOVE,  # the backup takes over at once, between two samples, and then crashes
    454854035: TradeOff.USEFUL_MOVE,  # a sync group takes over between two samples
    1068: TradeOff.ESTABLISHED_MASTER,
    201: TradeOff.NO_QUORUM,
    964744709: TradeOff.NO_QUORUM,  # the backups lose their quorum while they wait to take over
    330: TradeOff.PARTITION,
    15: TradeOff.FENCING_WAIT,
    425242619: TradeOff.FENCING_WAIT,  # the master of a sync group steps down, and only one member receives its priority 0
    155: TradeOff.FENCED_NODE,
}
REGRESSIONS = {
    494: "early takeover by a node that cannot receive",
    334: "new master wins after a failed trunk, although the former one has clients too",
    1903: "priority 0 is not repeated after a short loss of the carrier",
    2858: "sync group delays the early takeover by a node that cannot receive",
    608827: "paused backup with outdated heartbeats",
    700901: "master returns as backup before it is fenced",
    702979: "preemption whose gratuitous ARP is lost",
    703744: "end of an isolation with slow adverts",
    705584: "one of three masters steps down",
    712865: "backup's heartbeats return before those of the preferred master",
    715832: "master crashes while the backup is isolated",
    731485: "gratuitous ARP of the interim master arrives after its correction",
    742130: "advert arrives between the last heartbeat and a short outage",
    757196: "gratuitous ARP of an early takeover is lost on a trunk",
}


@pytest.mark.parametrize("part", range(PARTS))
def test_heartbeats_are_never_worse_than_vrrp(part, check_usage):
    usage = DifferenceUsage("heartbeat", LIMITS)
    for seed in SEEDS[part::PARTS]:
        is_tolerant = seed % 3 == 0
        comparison = compare(seed, is_tolerant=is_tolerant)
        assert not comparison.differences, f"seed {seed}{' tolerant' * is_tolerant}: {comparison.report()}"
        usage.add_case(comparison.trade_offs)
    check_usage(usage)


@pytest.mark.parametrize("seed", EXAMPLES)
def test_trade_off_allows_its_cost_but_no_outage_after_the_recovery(seed):
    scenario, plain, heartbeats, differences, trade_offs = compare(seed)
    assert not differences
    assert EXAMPLES[seed] in trade_offs
    run, user = heartbeats.run, ("0host0", "V")
    # The client loses what it has gained over VRRP, and the last master-down time of the run.
    kept = [node and other for node, other in zip(run.responders[user], plain.run.responders[user], strict=False)]
    ticks = round((scenario.master_down_s + 2.0) / run.tick_s)
    run.responders[user] = kept[:-ticks] + [""] * ticks
    assert "without service" in " ".join(compare_results(scenario, plain, heartbeats).differences)


@pytest.mark.parametrize("seed", REGRESSIONS, ids=REGRESSIONS.get)
def test_scenario_that_was_worse_than_vrrp_is_fixed(seed):
    comparison = compare(seed)
    assert not comparison.differences, comparison.report()


@pytest.mark.parametrize(
    ("owner", "method", "result", "seed", "expected"),
    [
        pytest.param(ClientNetwork, "connected_until", math.inf, 393, "without service", id="heartbeats prove a connection"),
        pytest.param(Fencing, "_may_fence_us", False, 3558, "fence each other", id="nodes do not take turns"),
    ],
)
def test_injected_bug_is_found(owner, method, result, seed, expected, monkeypatch):
    assert not compare(seed).differences
    monkeypatch.setattr(owner, method, lambda *_: result)
    assert expected in " ".join(compare(seed).differences)
