"""rr, compared with sequences recorded from a kernel, and its position after a change."""

from hypothesis import given
from hypothesis import strategies as st

from tests.unit.schedulers.fake_servers import Pool


def test_newest_server_is_picked_first():
    assert Pool("rr", 1, 1, 1).picks(9) == "CBACBACBA"


def test_the_size_of_a_weight_does_not_matter():
    assert Pool("rr", 1, 50, 3).picks(6) == "CBACBA"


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


def test_when_the_last_pick_is_removed_its_predecessor_takes_its_place():
    pool = Pool("rr", 1, 1, 1, 1)
    assert pool.picks(2) == "DC"
    pool.remove("C")
    assert pool.picks(4) == "BADB"


def test_removing_the_first_server_restarts_at_the_head():
    pool = Pool("rr", 1, 1, 1)
    assert pool.pick() == "C"
    pool.remove("C")
    assert pool.picks(3) == "BAB"


def test_removing_another_server_keeps_the_position():
    pool = Pool("rr", 1, 1, 1, 1)
    assert pool.picks(2) == "DC"
    pool.remove("D")
    assert pool.picks(3) == "BAC"


def test_weight_change_keeps_the_position():
    pool = Pool("rr", 1, 1, 1)
    assert pool.picks(2) == "CB"
    pool.edit("C", 9)
    assert pool.picks(2) == "AC"


@given(st.lists(st.integers(0, 3), min_size=1, max_size=8), st.integers(0, 40))
def test_picks_cycle_through_the_eligible_servers(weights, number):
    names = [name for name, weight in zip("ABCDEFGH", weights, strict=False) if weight][::-1]
    assert Pool("rr", *weights).picks(number) == ("".join(names) * number or "-" * number)[:number]
