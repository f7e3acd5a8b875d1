"""Parses the time arguments of ``--since`` and ``--until``.

    3:12, 03:12:07             the most recent occurrence of this time of day
    today, yesterday           the whole day, or a time on that day if one follows
    2h, 90s, 1d 6h, 5 min ago  relative to now
    2027-01-10, 2027-01-10 03:12, 2027-01-10T03:12:07+01:00
    1800000000                 Unix seconds, as in JSON output

A value covers its whole day, minute or second: ``--until 3:12`` includes 3:12:59.
"""

from __future__ import annotations

import math
import re
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from typing import Final, NamedTuple

EXAMPLES: Final = "3:12, yesterday, 'yesterday 22:00', 2h, 2027-01-10 or 2027-01-10T03:12:00Z"
_UNITS: Final = {
    **dict.fromkeys(("s", "sec", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), 86400),
    **dict.fromkeys(("w", "week", "weeks"), 7 * 86400),
}
_DAYS_AGO: Final = {"today": 0, "yesterday": 1, "hoy": 0, "ayer": 1}
"""The dashboard also accepts Spanish."""
_AMOUNT: Final = r"(\d{1,9}(?:\.\d{1,9})?) ?([a-z]+) ?"
_MOMENT: Final = (
    r"(?P<day>\d{4}-\d\d-\d\d|today|yesterday|hoy|ayer)?[ t]?"
    r"(?:(?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d)(?P<fraction>\.\d{1,9})?)? ?(?P<zone>z|utc|[-+]\d\d(?::?\d\d)?)?)?"
)


class Period(NamedTuple):
    """From ``since_at`` to ``until_at``, in Unix seconds."""

    since_at: float = -math.inf
    until_at: float = math.inf

    def contains(self, at: float) -> bool:
        return self.since_at <= at <= self.until_at


def period(since: str, until: str, now: float, zone: tzinfo | None = None) -> Period:
    """Parse two times, either of which may be empty, in ``zone`` (default: local time). Raise ``ValueError`` if invalid."""
    since_at = _parse(since, now, zone).since_at if since else -math.inf
    until_at = _parse(until, now, zone).until_at if until else math.inf
    # For "3:00 until 3:30" at 3:15, the most recent 3:30 was yesterday, but the user means today.
    if until_at < since_at and re.match(r"\d\d?:", until.strip()):
        until_at = _parse(f"today {until}", now, zone).until_at
    if until_at < since_at:
        raise ValueError(f"invalid time range: the end '{until}' is before the start '{since}'")
    return Period(since_at, until_at)


def _parse(word: str, now: float, zone: tzinfo | None) -> Period:
    """Return the first and last instant that a time argument covers."""
    text = " ".join(word.lower().split())
    if text == "now":
        return Period(now, now)
    if re.fullmatch(r"@?\d{9,11}(\.\d+)?", text):
        at = float(text.lstrip("@"))
        return Period(at, at)
    ago = text.removesuffix(" ago")
    try:
        if re.fullmatch(rf"-?(?:{_AMOUNT})+", ago):
            at = now - sum(float(number) * _UNITS[unit] for number, unit in re.findall(_AMOUNT, ago))
            return Period(at, at)
        if (moment := re.fullmatch(_MOMENT, text)) and (moment["day"] or moment["hour"]):  # each part is optional
            return _moment(moment, now, zone)
    except (KeyError, ValueError, OverflowError, OSError):  # unknown unit, invalid date or out of range
        pass
    raise ValueError(f"invalid time '{word[:64]}': expected a value such as {EXAMPLES}")


def _moment(moment: re.Match[str], now: float, zone: tzinfo | None) -> Period:
    if named := moment["zone"]:
        zone = UTC if named in ("z", "utc") else time.fromisoformat(f"00:00{named}").tzinfo
    word = moment["day"] or "today"
    today = datetime.fromtimestamp(now, zone).date()
    day = today - timedelta(days=_DAYS_AGO[word]) if word in _DAYS_AGO else date.fromisoformat(word)

    def at(day: date, clock: time) -> float:
        return datetime.combine(day, clock, zone).timestamp()  # calendar-based: a DST day can have 23 hours

    if not moment["hour"]:
        return Period(at(day, time.min), at(day, time.max))
    clock = time(int(moment["hour"]), int(moment["minute"]), int(moment["second"] or 0))
    if not moment["day"] and at(day, clock) > now:
        day -= timedelta(days=1)
    fraction_s = float(moment["fraction"] or 0)
    # When DST ends, one hour occurs twice: include both occurrences.
    first, last = sorted(at(day, clock.replace(fold=fold)) + fraction_s for fold in (0, 1))
    return Period(first, max(first, last + _precision_s(moment) - 1e-6))  # the next minute or second is not included


def _precision_s(moment: re.Match[str]) -> float:
    """Return the resolution of a time of day: 60 s for 3:12, 1 s for 3:12:07, 0.1 s for 3:12:07.5."""
    if moment["fraction"]:
        decimals = len(moment["fraction"]) - 1
        return 10.0**-decimals
    return 1.0 if moment["second"] else 60.0
