"""A problem blames no wrong party for an outage, and usually the right one, with one client address as with many."""

import pytest

from tests.outages.run_seeds import summary
from tests.outages.scenario import generate_outage
from tests.outages.test_health_vs_clients import assert_right_verdicts
from tests.scale import FRESH


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.usefixtures("ebpf")
def test_200_outages_are_blamed_on_the_right_party() -> None:
    trials = assert_right_verdicts([*range(2 * FRESH, 2 * FRESH + 200)], generate_outage, parallel=10)
    assert sum(bool(trial.judgement.names_party) for trial in trials) >= 0.8 * len(trials), summary(trials)
