"""Round robin and weighted round robin make the same choices as IPVS."""

from math import gcd

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.schedulers.fake_servers import Pool


@pytest.mark.parametrize("weights", [(1, 1, 1), (1, 50, 3)])
def test_newest_server_is_picked_first_whatever_its_weight(weights):
    assert Pool("rr", *weights).picks(9) == "CBACBACBA"


@pytest.mark.parametrize(
    ("servers", "before", "removed", "after"),
    [
        pytest.param(4, "DC", "C", "BADB", id="the predecessor of the last pick takes its place"),
        pytest.param(3, "C", "C", "BAB", id="the first server: restart at the head"),
        pytest.param(4, "DC", "D", "BAC", id="another server: the position is kept"),
    ],
)
def test_position_after_a_server_is_removed(servers, before, removed, after):
    pool = Pool("rr", *[1] * servers)
    assert pool.picks(len(before)) == before
    pool.remove(removed)
    assert pool.picks(len(after)) == after


def test_excluded_servers_are_skipped():
    pool = Pool("rr", 1, 0, 1)
    assert pool.picks(4) == "CACA"
    pool["A"].overloaded = True
    assert pool.picks(2) == "CC"


def test_temporarily_overloaded_server_rejoins_the_rotation():
    pool = Pool("rr", 1, 1, 1)
    assert pool.pick() == "C"
    pool["B"].overloaded = True
    assert pool.pick() == "A"
    pool["B"].overloaded = False
    assert pool.picks(3) == "CBA"


def test_an_added_server_waits_for_the_next_round():
    pool = Pool("rr", 1, 1, 1)
    assert pool.pick() == "C"
    pool.add("D")
    assert pool.picks(5) == "BADCB"


@given(st.lists(st.integers(0, 3), min_size=1, max_size=8), st.integers(0, 40))
def test_picks_cycle_through_the_eligible_servers(weights, number):
    names = [name for name, weight in zip("ABCDEFGH", weights, strict=False) if weight][::-1]
    assert Pool("rr", *weights).picks(number) == ("".join(names) * number or "-" * number)[:number]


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


@pytest.mark.parametrize(
    ("scheduler", "weights", "before", "edit", "after"),
    [
        pytest.param("rr", (1, 1, 1), "CB", ("C", 9), "AC", id="rr keeps the position"),
        # The last pick is in the pass at threshold 3.
        pytest.param("wrr", (1, 2, 3), "CBAC", ("A", 3), "CACBACBA", id="begins at the head but does not restart the cycle"),
        pytest.param("wrr", (1, 2, 3), "CBAC", ("C", 1), "BCBABC", id="below the threshold: restarts at the new ceiling"),
        # The threshold is 6 before the edit, and then 5, 1, 9, 5 and 1.
        pytest.param("wrr", (4, 11), "BABBBBBB", ("B", 12), "BBABBBA", id="a new common factor rounds the threshold"),
    ],
)
def test_position_after_a_weight_changes(scheduler, weights, before, edit, after):
    pool = Pool(scheduler, *weights)
    assert pool.picks(len(before)) == before
    pool.edit(*edit)
    assert pool.picks(len(after)) == after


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
