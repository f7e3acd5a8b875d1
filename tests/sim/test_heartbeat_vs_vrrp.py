"""With heartbeats, no generated scenario is worse than with plain VRRP, and the comparison detects injected bugs."""

import math

import pytest

from relevo.node.vrrp.heartbeat.client_network import ClientNetwork
from relevo.node.vrrp.heartbeat.fencing import Fencing
from tests.scale import seeds, sized
from tests.sim.heartbeat_differential.compare import compare

SEEDS = seeds(30, 3000)
PARTS = sized(2, 30)
REGRESSIONS = {
    608827: "paused backup with outdated heartbeats",
    700901: "master returns as backup before it is fenced",
    702979: "preemption whose gratuitous ARP is lost",
    703744: "end of an isolation with slow adverts",
    705584: "one of three masters steps down",
    712865: "backup's heartbeats return before those of the preferred master",
    715832: "master crashes while the backup is isolated",
    731485: "gratuitous ARP of the interim master arrives after its correction",
    742130: "advert arrives between the last heartbeat and a short outage",
}


@pytest.mark.parametrize("part", range(PARTS))
def test_heartbeats_are_never_worse_than_vrrp(part):
    for seed in SEEDS[part::PARTS]:
        comparison = compare(seed)
        assert not comparison.differences, f"seed {seed}: {comparison.report()}"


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
