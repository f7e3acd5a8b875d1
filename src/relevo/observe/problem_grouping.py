"""Groups problems that have the same cause, and truncates problem lists without hiding any kind.

TCP 192.0.2.80:1001 is degraded: 10.0.0.3 down  ┐
TCP 192.0.2.80:1002 is degraded: 10.0.0.3 down  ├─▶  TCP 192.0.2.80:1001 is degraded (500 affected in total): 10.0.0.3 down
…                                               ┘
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from relevo.model.condition import Condition
from relevo.model.problems import Kind, Level

MANY: Final = 3
"""Minimum number of problems that are grouped. Two are listed separately, which is as short and names both."""


def together(conditions: Iterable[Condition]) -> list[Condition]:
    """Merge problems with the same kind, level and reason into the first one, which lists the other subjects."""
    causes: dict[tuple[Kind, Level, str], list[Condition]] = {}
    for condition in conditions:
        causes.setdefault((condition.kind, condition.level, condition.reason), []).append(condition)
    told = []
    for first, *others in causes.values():
        if len(others) + 1 < MANY:
            told += [first, *others]
            continue
        since_at = min((victim.since_at for victim in (first, *others) if victim.since_at is not None), default=None)
        told.append(replace(first, since_at=since_at, others=tuple(victim.subject for victim in others)))
    return told


def foremost(conditions: Sequence[Condition], room: int) -> list[Condition]:
    """Select at most ``room`` problems, round-robin by kind, and return them in their original order."""
    seen: Counter[Kind] = Counter()
    turns = []
    for place, condition in enumerate(conditions):
        turns.append((seen[condition.kind], place))
        seen[condition.kind] += 1
    return [conditions[place] for place in sorted(place for _, place in sorted(turns)[:room])]
