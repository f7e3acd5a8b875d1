"""The success rate of a service is withheld while IPVS counts many more connections than the programs see."""

import pytest

from relevo.model.plane_state import ClientOutcomes
from relevo.planes.ipvs.handshakes.counters import Coverage


def feed(coverage, connections, attempts):
    """Add samples with these totals; return whether clients were missed after each."""
    results = []
    for connection_total, attempt_total in zip(connections, attempts, strict=True):
        coverage.add_sample(connection_total, ClientOutcomes(attempt_total))
        results.append(coverage.misses_clients)
    return results


@pytest.mark.parametrize(
    ("connections", "attempts"),
    [
        pytest.param([0, 0, 0] + [90] * 9, [0] + [90] * 11, id="IPVS counts a burst late"),
        pytest.param([0, 50] + [90] * 10, [0] * 12, id="connections from before the start"),
        pytest.param([0] * 4 + [18] * 8, [0] * 4 + [10] * 8, id="retransmitted SYNs are scheduled again"),
        pytest.param([90] * 4 + [0] * 8, [90] * 12, id="the counters of IPVS are zeroed"),
    ],
)
def test_observed_clients_are_never_reported_as_missed(connections, attempts):
    assert not any(feed(Coverage(), connections, attempts))


def test_counters_are_withheld_until_clients_are_seen_again_and_then_restart():
    coverage = Coverage()
    assert feed(coverage, range(0, 120, 10), [0, 10, 20] + [30] * 9) == [False] * 8 + [True] * 4
    assert all(feed(coverage, [110] * 10, [30] * 10)), "an idle service gives no new evidence"
    assert coverage.reported(ClientOutcomes(30)) is None
    assert feed(coverage, [115], [35]) == [False]
    assert coverage.reported(ClientOutcomes(35)) == ClientOutcomes(5)
