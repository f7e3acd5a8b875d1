"""Fixtures in which every number has its own value, so that a view that reads the wrong field shows a wrong value."""

from itertools import count, islice
from typing import get_args, get_origin

from msgspec.structs import fields, replace

from tests.unit.web.fake_client import NOW

IDENTIFIERS = ("port", "first_port", "last_port", "mark", "version")


class DistinctValues:
    """Generates 886 different numbers with three digits, which no view rounds. Their order is irregular, so sums also differ."""

    def __init__(self):
        self._numbers = (100 + pow(5, exponent, 887) for exponent in count(5))

    def counters(self, names):
        return dict(zip(names, self._numbers, strict=False))

    def fill(self, struct, **changes):
        """Set every numeric field, including future ones. Values decrease in field order, because a total precedes its parts."""
        numeric = [field for field in fields(struct) if {int, float} & {field.type, *get_args(field.type)}]
        names = [field.name for field in numeric if field.name not in IDENTIFIERS and get_origin(field.type) is not dict]
        numbers = sorted(islice(self._numbers, len(names)), reverse=True)
        return replace(struct, **{name: _in_range(name, number) for name, number in zip(names, numbers, strict=True)} | changes)


def _in_range(name, number):
    if name == "at" or name.endswith("_at"):
        return NOW - number
    return number / 1000 if name.endswith(("share", "duration_s")) else number
