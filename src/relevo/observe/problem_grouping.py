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

from relevo.model.active_problem import Problem
from relevo.model.problem_kinds import Kind, Level

MIN_GROUP_SIZE: Final = 3
"""Minimum number of problems that are grouped. Two are listed separately, which is as short and names both."""


def group_by_cause(problems: Iterable[Problem], *, every_subject: bool = False) -> list[Problem]:
    """Merge problems with the same kind, level and reason into the first one, which lists the other subjects.

    With ``every_subject``, the other problems also remain in the result.
    """
    causes: dict[tuple[Kind, Level, str], list[Problem]] = {}
    for problem in problems:
        causes.setdefault((problem.kind, problem.level, problem.reason), []).append(problem)
    grouped = []
    for first, *others in causes.values():
        if len(others) + 1 < MIN_GROUP_SIZE:
            grouped += [first, *others]
            continue
        since_at = min((member.since_at for member in (first, *others) if member.since_at is not None), default=None)
        owners = tuple(dict.fromkeys(owner for member in (first, *others) for owner in member.owners))
        grouped.append(replace(first, since_at=since_at, others=tuple(member.subject for member in others), owners=owners))
        if every_subject:
            grouped += others
    return grouped


def truncate_fairly(problems: Sequence[Problem], limit: int) -> list[Problem]:
    """Select at most ``limit`` problems, round-robin by kind, and return them in their original order."""
    seen: Counter[Kind] = Counter()
    ranks = []
    for index, problem in enumerate(problems):
        ranks.append((seen[problem.kind], index))
        seen[problem.kind] += 1
    return [problems[index] for index in sorted(index for _, index in sorted(ranks)[:limit])]
