"""Counts how often each known difference applies in a comparison with keepalived, IPVS or plain VRRP.

A known difference that suddenly applies to many more cases hides a fault, so each one has a limit.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

FALSE_ALARM: Final = 1e-6
"""The highest probability that random cases exceed a limit although the true share is within it."""


@dataclass
class DifferenceUsage:
    """The number of cases (files, scenarios or hosts) of one comparison in which each known difference applied."""

    comparison: str
    limits: Mapping[str, float]
    """The highest share of the cases, between 0 and 1, for the name of each known difference."""
    cases: int = 0
    applied: Counter[str] = field(default_factory=Counter)

    def add_case(self, names: Iterable[str]) -> None:
        """Count one compared case and the known differences that applied to it."""
        self.cases += 1
        self.applied.update(set(names))

    def excesses(self) -> list[str]:
        """Describe each known difference that applied more often than its limit allows."""
        return [
            f"{name}: applied to {count} of {self.cases} cases, and its limit is {self.limits[name]:.2%}"
            for name, count in self.applied.items()
            if count > allowed_count(self.limits[name], self.cases)
        ]

    def counts(self) -> dict[str, int]:
        """Return the count of every known difference, including those that never applied."""
        return {name: self.applied[name] for name in self.limits}

    def __str__(self) -> str:
        lines = [f"{count:7}  {name} (limit {self.limits[name]:.2%})" for name, count in self.counts().items()]
        return "\n".join([f"known differences in {self.cases} cases of the {self.comparison} comparison:", *lines])


def allowed_count(share: float, cases: int) -> int:
    """Return the highest count that chance explains: the quantile of the binomial distribution for ``FALSE_ALARM``."""
    tail = 0.0
    for count in range(cases, 0, -1):
        ways = math.lgamma(cases + 1) - math.lgamma(count + 1) - math.lgamma(cases - count + 1)
        tail += math.exp(ways + count * math.log(share) + (cases - count) * math.log1p(-share))
        if tail > FALSE_ALARM:
            return count
    return 0
