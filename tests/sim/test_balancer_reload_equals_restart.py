"""After any sequence of reloads and server failures, the balancer has the same state as after a fresh start.

``run_scenario`` generates a configuration and up to six events from a seed, and runs them on a simulated host. Meanwhile
``EventTracker`` checks that the balancer's events describe its state completely. ``RELEVO_SEED=7 pytest`` with this file runs and
prints only the scenario of seed 7.
"""

import os

import pytest

from tests.scale import seeds
from tests.sim.balancer_reload_scenario import run_scenario
from tests.sim.scenario_model import format_timeline

SEEDS = seeds(200, 10_000)
PARTS = 10


if "RELEVO_SEED" in os.environ:

    def test_single_scenario(capsys):
        with capsys.disabled():
            print(format_timeline(run_scenario(int(os.environ["RELEVO_SEED"]))))  # noqa: T201

else:

    @pytest.mark.parametrize("part", range(PARTS))
    def test_state_after_any_scenario_equals_fresh_start(part):
        for seed in SEEDS[part::PARTS]:
            run_scenario(seed)
