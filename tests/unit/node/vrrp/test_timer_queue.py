"""The timer queue returns the earliest deadline, regardless of earlier updates."""

from hypothesis import given
from hypothesis import strategies as st

from relevo.node.vrrp.virtual_routers import TimerQueue


@given(st.lists(st.tuples(st.sampled_from("abcdef"), st.one_of(st.none(), st.integers(0, 50))), max_size=300))
def test_last_deadline_set_for_a_name_applies(steps):
    schedule, expected = TimerQueue(), {}
    for number, (name, at) in enumerate(steps):
        schedule.set(name, at)
        expected[name] = at
        present = {each: due for each, due in expected.items() if due is not None}
        assert schedule.earliest() == min(present.values(), default=None)
        if number % 7 == 0:
            wanted = sorted((due, each) for each, due in present.items() if due <= 25)
            assert schedule.due(25) == [each for _, each in wanted]
            expected.update({each: None for _, each in wanted})


def test_old_deadlines_do_not_pile_up():
    schedule = TimerQueue()
    for at in range(10_000):
        schedule.set("a", at)
    assert len(schedule._heap) < 100
    assert schedule.earliest() == 9999
