"""A problem blames no wrong party for an outage, and usually the right one, with one client address as with many."""

import pytest

from tests.conftest import program
from tests.deployments.node_faults.run_seeds import run_trials, summary
from tests.deployments.node_faults.scenario import generate_outage
from tests.scale import FRESH


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.usefixtures("ebpf")
def test_200_outages_are_blamed_on_the_right_party() -> None:
    program("nft")
    trials = list(run_trials(map(generate_outage, range(2 * FRESH, 2 * FRESH + 200)), parallel=10))
    wrong = [str(trial) for trial in trials if trial.judgement.errors]
    assert not wrong, "\n".join((*wrong, summary(trials)))
    assert sum(bool(trial.judgement.names_party) for trial in trials) >= 0.8 * len(trials), summary(trials)
