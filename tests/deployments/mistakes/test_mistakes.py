"""No generated mistake is falsely verified, and few harmless ones are refused."""

import pytest

from tests.conftest import program
from tests.deployments.mistakes.judge import Result, Selection
from tests.deployments.mistakes.run_sites import SITES, is_acceptable, run_trials, scenario_of, summary
from tests.scale import FRESH

pytestmark = pytest.mark.slow
PER_SITE = 32


def test_role_check_that_names_another_role_is_refused(require_programs):
    scenario = scenario_of("init-role", Selection(r"^line \d+: role replica"))
    require_programs(scenario)
    program("sshd")
    (trial,) = run_trials([scenario], parallel=1)
    assert (trial.result, bool(trial.harm)) == (Result.REFUSED, True), trial


@pytest.mark.full
def test_sample_of_all_sites_has_no_false_result(require_programs):
    scenarios = [scenario_of(site, Selection(count=PER_SITE, seed=FRESH)) for site in SITES]
    for scenario in scenarios:
        require_programs(scenario)
    program("sshd")
    trials = list(run_trials(scenarios, len(scenarios)))
    assert len(trials) >= 300
    assert is_acceptable(trials), "\n".join((*(str(each) for each in trials if str(each).startswith("FAULT")), summary(trials)))
