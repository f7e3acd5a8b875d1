"""After any scenario, a settled VRRP engine has the same state as after a fresh start.

To repeat and print a counterexample, run ``RELEVO_SEED=n pytest tests/sim/test_reload_equals_restart.py``.
"""

import os

import pytest

from tests.scale import seeds
from tests.sim.scenario_model import format_timeline
from tests.sim.vrrp_reload_scenario import run_scenario

SEEDS = seeds(200, 12_000)
PARTS = 20


if "RELEVO_SEED" in os.environ:

    def test_single_scenario(capsys):
        with capsys.disabled():
            print(format_timeline(run_scenario(int(os.environ["RELEVO_SEED"]))))  # noqa: T201

else:

    @pytest.mark.parametrize("part", range(PARTS))
    def test_state_after_any_scenario_equals_fresh_start(part):
        for seed in SEEDS[part::PARTS]:
            run_scenario(seed)
