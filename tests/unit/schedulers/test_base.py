"""Behaviour common to all schedulers: only an eligible server is picked."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.schedulers import SCHEDULERS
from relevo.schedulers.base import eligible, fold
from relevo.schedulers.maglev import MaglevHash
from tests.unit.schedulers.fake_servers import Backend, Pool


@pytest.fixture(autouse=True, scope="module")
def small_tables():
    """Use the kernel's smallest Maglev table, which is fast to build."""
    previous, MaglevHash.size = MaglevHash.size, 251
    yield
    MaglevHash.size = previous


@pytest.mark.parametrize(
    ("weight", "overloaded", "expected"), [(1, False, True), (65535, False, True), (0, False, False), (1, True, False)]
)
def test_weight_0_and_overload_exclude_a_server(weight, overloaded, expected):
    assert eligible(Backend("A", weight, overloaded=overloaded)) is expected


@pytest.mark.parametrize("scheduler", SCHEDULERS)
def test_without_servers_none_is_picked(scheduler):
    pool = Pool(scheduler)
    assert pool.pick() == "-"
    pool.add("A")
    pool.remove("A")
    assert pool.pick() == "-"


@pytest.mark.parametrize("scheduler", SCHEDULERS)
def test_no_server_is_picked_if_all_have_weight_0_or_are_overloaded(scheduler):
    pool = Pool(scheduler, 0, 2, 1)
    pool["B"].overloaded = pool["C"].overloaded = True
    assert pool.picks(5) == "-----"
    pool["B"].overloaded = False
    assert "B" in {pool.pick(client) for client in range(100)}


@pytest.mark.parametrize("scheduler", SCHEDULERS)
def test_a_single_server_gets_everything(scheduler):
    assert Pool(scheduler, 3).picks(4) == "AAAA"


@pytest.mark.parametrize(("address", "folded"), [(0xC0000201, 0xC0000201), (0x80000000_04000000_00200000_00010002, 0x84210002)])
def test_address_is_folded_to_the_xor_of_its_words(address, folded):
    assert fold(address) == folded


STEPS = st.lists(
    st.tuples(st.sampled_from(("pick", "pick", "pick", "add", "edit", "remove", "load")), st.integers(0, 7), st.integers(0, 9)),
    max_size=40,
)


@given(st.sampled_from(sorted(SCHEDULERS)), STEPS)
def test_only_an_eligible_server_is_picked_after_any_changes(scheduler, steps):
    pool = Pool(scheduler, flags=("sh-fallback", "mh-fallback"))
    for step, number, weight in steps:
        name = "ABCDEFGH"[number]
        present = any(server.name == name for server in pool.servers)
        if step == "add" and not present:
            pool.add(name, weight)
        elif step == "edit" and present:
            pool.edit(name, weight)
        elif step == "remove" and present:
            pool.remove(name)
        elif step == "load" and present:
            pool[name].overloaded = not pool[name].overloaded
        else:
            picked = pool.pick(number * 7919, weight)
            assert (picked != "-") is any(map(eligible, pool.servers))
            assert picked == "-" or eligible(pool[picked])
