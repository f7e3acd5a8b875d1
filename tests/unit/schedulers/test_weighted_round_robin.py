"""wrr, compared with sequences recorded from a kernel and with its definition."""

from math import gcd

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.schedulers.fake_servers import Pool


@pytest.mark.parametrize(
    ("weights", "period"), [((1, 2, 3), "CBACCB"), ((4, 3, 2), "CBAABACBA"), ((1, 1, 1), "CBA"), ((10, 20, 30), "CBACCB")]
)
def test_the_golden_sequences_of_a_fresh_service(weights, period):
    assert Pool("wrr", *weights).picks(3 * len(period)) == period * 3


def test_switching_to_wrr_starts_at_the_highest_weight():
    pool = Pool("rr", 1, 2, 3)
    pool.scheduler = Pool("wrr").scheduler
    pool.scheduler.changed(pool.servers)
    assert pool.picks(12) == "CCBCBA" * 2


def test_an_edit_begins_at_the_head_but_does_not_restart_the_cycle():
    pool = Pool("wrr", 1, 2, 3)
    assert pool.picks(4) == "CBAC"  # the pass at threshold 3
    pool.edit("A", 3)
    assert pool.picks(8) == "CACBACBA"


def test_an_edit_below_the_threshold_restarts_at_the_new_ceiling():
    pool = Pool("wrr", 1, 2, 3)
    assert pool.picks(4) == "CBAC"
    pool.edit("C", 1)
    assert pool.picks(6) == "BCBABC"


def test_edit_that_introduces_a_common_factor_rounds_the_threshold():
    pool = Pool("wrr", 4, 11)
    assert pool.picks(8) == "BABBBBBB"  # the threshold is 6
    pool.edit("B", 12)
    assert pool.picks(7) == "BBABBBA"  # the thresholds are 5, 1, 9, 5 and 1


def test_weight_of_a_removed_server_does_not_affect_the_step():
    pool = Pool("wrr", 2, 4, 9)
    pool.remove("C")
    assert pool.picks(8) == "BABBABBA"


def test_ineligible_servers_are_skipped():
    pool = Pool("wrr", 1, 2, 3)
    pool["C"].overloaded = True
    assert sorted(pool.picks(6)) == sorted("BBABBA")
    pool.edit("B", 0)
    assert pool.picks(3) == "AAA"


def test_scheduling_resumes_after_all_weights_were_0():
    pool = Pool("wrr", 2, 1)
    pool.edit("A", 0)
    pool.edit("B", 0)
    assert pool.picks(2) == "--"
    pool.edit("A", 2)
    assert pool.picks(2) == "AA"


def cycle(weights):
    """Return one period by the definition: at each threshold from the highest weight down, all servers that reach it."""
    servers = [(name, weight) for name, weight in zip("ABCDEFGH", weights, strict=False) if weight][::-1]
    step = gcd(*(weight for _, weight in servers))
    highest = max(weight for _, weight in servers)
    return "".join(name for level in range(highest, 0, -step) for name, weight in servers if weight >= level)


@given(st.lists(st.integers(0, 12), min_size=1, max_size=8).filter(any))
def test_the_picks_are_the_textbook_cycle_from_some_threshold_on(weights):
    period = cycle(weights)
    picks = Pool("wrr", *weights).picks(3 * len(period))
    assert any(picks == (period[at:] + period[:at]) * 3 for at in range(len(period)))


@given(st.lists(st.integers(0, 12), min_size=2, max_size=8).filter(any), st.data())
def test_after_any_edits_a_whole_period_is_in_proportion_to_the_weights(weights, data):
    pool = Pool("wrr", *weights)
    for number in data.draw(st.lists(st.integers(0, len(weights) - 1), max_size=5)):
        pool.picks(data.draw(st.integers(0, 7)))
        weights[number] = data.draw(st.integers(0, 12))
        pool.edit("ABCDEFGH"[number], weights[number])
    if not any(weights):
        assert pool.pick() == "-"
        return
    pool.picks(sum(weights))
    assert sorted(pool.picks(len(cycle(weights)))) == sorted(cycle(weights))
