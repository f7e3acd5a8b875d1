"""Tests of tracking when a counter last increased."""

from relevo.observe.counter_last_change import LastIncrease


def test_time_is_recorded_only_when_counter_increases() -> None:
    growth, times = LastIncrease(), []
    for now, count in enumerate((8, 8, 9, 9, 0, 1)):
        growth.sample(count, now)
        times.append(growth.at)
    assert times == [None, None, 2, 2, 2, 5]
