"""Each release and the working tree run the same scenarios. The working tree may add facts, but must keep those of a release."""

from __future__ import annotations

import functools
from collections.abc import Callable

import pytest

from relevo.lab.namespaces import mount_private_bpffs
from tests.releases.builds import RELEASES, WORKING_TREE, built_release
from tests.releases.scenarios import SCENARIOS, Scenario, observe

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.usefixtures("ebpf")]

CHANGES: dict[str, dict[str, str]] = {
    "health_checks": {"B fails: status exits with 0": "status exits with 3"},
    "reloads": {
        "new service on a busy port: reload exits with 0": "reload exits with 7",
        "new service on a busy port: reload exits with 1": "reload exits with 7",
        "new weight beside a busy port: reload exits with 1": "reload exits with 0",
        "unchanged file with a busy port: reload exits with 1": "reload exits with 0",
    },
    "plans": {
        "new unsupported service: plan exits with 0": "plan exits with 7",
        "new unsupported service: plan exits with 1": "plan exits with 7",
        "new weight beside an unsupported service: plan exits with 1": "plan exits with 0",
    },
    "monitoring": {
        "A is drained: servers_up=2": "servers_up=1",
        "busy port: services_up=2": "services_up=1",
        "busy port: TCP 10.1.0.240:8001 is UP with 2 servers up": "TCP 10.1.0.240:8001 is DOWN with 2 servers up",
    },
}
"""By scenario: a fact of a release, and the result that replaces it in the same situation. A change needs one of two reasons,
which the upgrading guide names: the result was wrong, or another release has a result that contradicts it."""


@pytest.fixture(scope="module")
def current(tmp_path_factory: pytest.TempPathFactory) -> Callable[[Scenario], set[str]]:
    return functools.cache(lambda scenario: observe(scenario, WORKING_TREE, tmp_path_factory.mktemp("current")))


@pytest.mark.parametrize(
    ("scenario", "commit"),
    [(scenario, commit) for scenario, first in SCENARIOS.items() for commit in RELEASES[RELEASES.index(first) :]],
)
def test_scenario_has_the_results_of_a_release(
    scenario: Scenario, commit: str, current: Callable[[Scenario], set[str]], tmp_path_factory: pytest.TempPathFactory
) -> None:
    mount_private_bpffs()  # a stopped daemon leaves its maps pinned
    released = observe(scenario, built_release(commit), tmp_path_factory.mktemp(commit))
    changes = CHANGES.get(scenario.__name__, {})
    expected = {f"{fact.partition(':')[0]}: {changes[fact]}" if fact in changes else fact for fact in released}
    lost = expected - current(scenario)
    assert not lost, "\n".join(("lost:", *sorted(lost), "only in the working tree:", *sorted(current(scenario) - released)))
