"""The time at which a counter has last grown."""

from relevo.observe.counter_last_change import Growth


def test_what_was_counted_before_the_first_look_has_no_time_and_a_count_that_stays_keeps_its_own() -> None:
    growth, times = Growth(), []
    for now, count in enumerate((8, 8, 9, 9, 0, 1)):
        growth.see(count, now)
        times.append(growth.at)
    assert times == [None, None, 2, 2, 2, 5]
