"""The faults of Relevo that the deployments detect. Each entry is a strict expected failure: remove it with its fault."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from tests.deployments.rules import Symptom, Violation
from tests.deployments.scenario import Scenario


@dataclass(frozen=True)
class KnownFailure:
    """An empty collection of data planes, deployments or clients means all of them."""

    cause: str
    symptoms: Collection[Symptom]
    steps: Collection[str]
    """A scenario that has one of these steps must show the failure."""
    possible_steps: Collection[str] = ()
    """In these steps, the failure depends on the earlier events, or on a race."""
    planes: Collection[str] = ()
    deployments: Collection[str] = ()
    any_option: Collection[str] = ()
    clients: Collection[str] = ()

    def applies_to(self, scenario: Scenario) -> bool:
        if self.planes and scenario.plane not in self.planes:
            return False
        if self.deployments and scenario.deployment not in self.deployments:
            return False
        return not self.any_option or any(map(scenario.has, self.any_option))

    def is_certain(self, steps: Sequence[str]) -> bool:
        return any(step in steps for step in self.steps)

    def explains(self, violation: Violation) -> bool:
        if self.clients and violation.client not in self.clients:
            return False
        return violation.symptom in self.symptoms and violation.step in (*self.steps, *self.possible_steps)


KNOWN_FAILURES: Final[Sequence[KnownFailure]] = ()


class Comparison(NamedTuple):
    causes: list[str]
    """The known failures that have occurred."""
    errors: list[str]


def compare(scenario: Scenario, steps: Sequence[str], violations: Sequence[Violation]) -> Comparison:
    """Every violation must have a known cause, and every known failure of the steps must have occurred."""
    failures = [failure for failure in KNOWN_FAILURES if failure.applies_to(scenario)]
    errors = [str(violation) for violation in violations if not any(failure.explains(violation) for failure in failures)]
    causes = []
    for failure in failures:
        if any(map(failure.explains, violations)):
            causes.append(failure.cause)
        elif failure.is_certain(steps):
            errors.append(f"a known failure did not occur; if it is fixed, remove its entry: {failure.cause}")
    return Comparison(causes, errors)
