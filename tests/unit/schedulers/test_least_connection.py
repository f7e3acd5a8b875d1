"""The schedulers that compare loads or weights, compared with sequences recorded from a kernel and with their definition."""

from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.schedulers.least_connection import overhead
from tests.unit.schedulers.fake_servers import Backend, Pool


@pytest.mark.parametrize(("active", "inactive", "expected"), [(0, 0, 0), (1, 0, 256), (0, 1, 1), (2, 5, 517)])
def test_an_active_connection_weighs_as_much_as_256_inactive_ones(active, inactive, expected):
    assert overhead(Backend("A", 1, active, inactive)) == expected


@pytest.mark.parametrize("counter", ["active", "inactive"])
def test_the_golden_sequence_of_lc(counter):
    assert Pool("lc", 1, 1, 1).connections(9, counter) == "CBACBACBA"


@pytest.mark.parametrize("counter", ["active", "inactive"])
def test_the_golden_sequence_of_wlc_is_the_same_for_tcp_and_udp(counter):
    assert Pool("wlc", 1, 2, 3).connections(12, counter) == "CBACBCCBACBC"


def test_lc_ignores_the_size_of_weights():
    assert Pool("lc", 1, 100, 1).connections(6) == "CBACBA"


@pytest.mark.parametrize("scheduler", ["lc", "wlc"])
def test_the_least_loaded_is_picked_and_ties_go_to_the_first_in_the_list(scheduler):
    pool = Pool(scheduler, 1, 1, 1)
    pool["C"].active = 1
    assert pool.pick() == "B"
    pool["B"].inactive = 255
    pool["A"].active = 1
    assert pool.pick() == "B"
    pool["B"].inactive = 256
    assert pool.pick() == "C"


def test_wlc_compares_huge_loads_exactly():
    pool = Pool("wlc", 65535, 65534)
    pool["A"].active, pool["B"].active = 65535 * 10**9, 65534 * 10**9
    assert pool.pick() == "B", "a tie"
    pool["B"].inactive = 1
    assert pool.pick() == "A"


COSTS = {
    "lc": lambda s: 256 * s.active + s.inactive,
    "wlc": lambda s: Fraction(256 * s.active + s.inactive, s.weight),
    "sed": lambda s: Fraction(s.active + 1, s.weight),
    "nq": lambda s: s.active and Fraction(s.active + 1, s.weight),
    "fo": lambda s: -s.weight,
    "ovf": lambda s: -s.weight if s.active <= s.weight else None,
}
LOADS = st.lists(st.tuples(st.integers(0, 5), st.integers(0, 6), st.integers(0, 600), st.booleans()), min_size=1, max_size=8)


@given(LOADS)
def test_the_first_eligible_server_with_the_lowest_cost_is_picked(loads):
    for scheduler, cost in COSTS.items():
        pool = Pool(scheduler)
        pool.servers = [Backend(name, *load) for name, load in zip("ABCDEFGH", loads, strict=False)]
        usable = [server for server in pool.servers if server.weight and not server.overloaded and cost(server) is not None]
        assert pool.pick() == (min(usable, key=cost).name if usable else "-"), scheduler
