"""Tests of parsing ``--since`` and ``--until``."""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from relevo.observe.parse_time import period

MADRID = ZoneInfo("Europe/Madrid")


def parse(since, until, now="2027-01-10 09:00"):
    times = period(since, until, datetime.fromisoformat(now).replace(tzinfo=MADRID).timestamp(), MADRID)
    return [datetime.fromtimestamp(at, MADRID).strftime("%d %H:%M:%S%z")[:14] for at in times]


@pytest.mark.parametrize(
    ("word", "first", "last"),
    [
        ("3:12", "10 03:12:00", "10 03:12:59"),
        ("22:00:07", "09 22:00:07", "09 22:00:07"),
        ("Yesterday", "09 00:00:00", "09 23:59:59"),
        ("yesterday 3:12", "09 03:12:00", "09 03:12:59"),
        *((word, "10 00:00:00", "10 23:59:59") for word in ("today", "hoy")),
        *((word, "03 09:00:00", "03 09:00:00") for word in ("1w", "7d", "168h", "10080m", "604800s")),
        ("ayer 9:00", "09 09:00:00", "09 09:00:59"),
        ("9:00", "10 09:00:00", "10 09:00:59"),
        ("now", "10 09:00:00", "10 09:00:00"),
        ("2h", "10 07:00:00", "10 07:00:00"),
        ("1 h 30 min ago", "10 07:30:00", "10 07:30:00"),
        ("2027-01-08", "08 00:00:00", "08 23:59:59"),
        ("2027-01-10 03:12:07.250", "10 03:12:07", "10 03:12:07"),
        ("2027-01-10T03:12:07Z", "10 04:12:07", "10 04:12:07"),
        ("2027-01-10T03:12-05:00", "10 09:12:00", "10 09:12:59"),
        ("1800000000", "15 09:00:00", "15 09:00:00"),
    ],
)
def test_value_covers_its_whole_day_minute_or_second(word, first, last):
    assert parse(word, word) == [f"{first}+01", f"{last}+01"]


def test_fraction_of_a_second_covers_its_last_digit():
    assert period(*["1970-01-02T00:00:07.25Z"] * 2, 1e9) == pytest.approx((86407.25, 86407.26), abs=1e-5, rel=0)


def test_unfinished_period_ends_today():
    assert parse("3:00", "3:30", now="2027-01-10 03:15") == ["10 03:00:00+01", "10 03:30:59+01"]


def test_ambiguous_dst_time_covers_both_occurrences():
    assert parse("2:30", "2:30", now="2027-10-31 09:00") == ["31 02:30:00+02", "31 02:30:59+01"]


@pytest.mark.parametrize(
    "word", ["lunch", "25:00", "2027-02-30", "2 moons", "12", " ", "0000-01-01", "3:12+99", "1h" * 5000 + "!"]
)
def test_invalid_time_is_rejected_with_examples(word):
    with pytest.raises(ValueError, match=r"invalid time '.*': expected a value such as 3:12"):
        period(word, "", 1.8e9)


def test_end_before_start_is_rejected():
    with pytest.raises(ValueError, match="the end 'yesterday' is before the start 'today'"):
        parse("today", "yesterday")
