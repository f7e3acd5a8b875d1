"""Every outage of the remote clients is a problem within 15 s, beside a monitor that succeeds and a client that is blocked."""

import pytest

from tests.deployments.scenario import with_outages
from tests.scale import FRESH


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.parametrize("scenario", with_outages(FRESH), ids=lambda each: f"{each.deployment}-{each.plane}")
def test_outages_are_reported_and_served_services_are_not_critical(check_scenario, scenario):
    check_scenario(scenario)
