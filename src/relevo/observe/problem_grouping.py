"""One cause is one condition, and no kind pushes another out of sight.

TCP 192.0.2.80:1001 lacks servers: 10.0.0.3 fails   ┐
TCP 192.0.2.80:1002 lacks servers: 10.0.0.3 fails   ├─▶  TCP 192.0.2.80:1001 lacks servers (500 in all): 10.0.0.3 fails
…                                                   ┘
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from relevo.model.condition import Condition
from relevo.model.problems import Kind, Level

MANY: Final = 3
"""From so many on, conditions of one cause are told as one. Two lines are as short as one, and name both."""


def together(conditions: Iterable[Condition]) -> list[Condition]:
    """Return the conditions with those of the same kind, level and reason as one: the first, which names the others."""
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
    """Return as many as there is room for, in their order: the first of each kind, then the second of each, and so on."""
    seen: Counter[Kind] = Counter()
    turns = []
    for place, condition in enumerate(conditions):
        turns.append((seen[condition.kind], place))
        seen[condition.kind] += 1
    return [conditions[place] for place in sorted(place for _, place in sorted(turns)[:room])]
