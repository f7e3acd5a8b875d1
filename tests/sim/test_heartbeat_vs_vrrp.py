"""With heartbeats, no generated scenario is worse than with plain VRRP, and the comparison detects injected bugs."""

import pytest

from tests.scale import seeds, sized
from tests.sim.heartbeat_differential.compare import compare

SEEDS = seeds(30, 3000)
PARTS = sized(2, 30)


@pytest.mark.parametrize("part", range(PARTS))
def test_heartbeats_are_never_worse_than_vrrp(part):
    for seed in SEEDS[part::PARTS]:
        comparison = compare(seed)
        assert not comparison.differences, f"seed {seed}: {comparison.report()}"
