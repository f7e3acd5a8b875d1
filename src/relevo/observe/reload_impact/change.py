"""One setting that a file changes, and what a node knows to judge it by."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, TypeVar

import msgspec

from relevo.model import Configuration
from relevo.model.plan import Certainty, Consequence
from relevo.model.reason import Reason, Why
from relevo.observe.snapshot import InstanceSnapshot

T = TypeVar("T")


class Situation(NamedTuple):
    """The configuration in use and the ``new`` one, the data plane, and the instances and services that the workers report."""

    former: Configuration
    new: Configuration
    plane: str
    instances: Mapping[str, InstanceSnapshot]
    services: frozenset[str]


class Change(NamedTuple):
    """A setting as it is and as it would be; ``None`` where it is absent. ``within`` are the new declarations around it."""

    subject: str
    before: Any
    after: Any
    within: tuple[msgspec.Struct, ...]

    def around(self, kind: type[T]) -> T:
        """Return the declaration of this type that has the setting."""
        return next(declaration for declaration in self.within if isinstance(declaration, kind))

    def means(self, certainty: Certainty, why: Why, *values: str | Reason) -> list[Consequence]:
        """Return one consequence of this change."""
        return [Consequence(certainty, (self.subject,), Reason(why, values))]


Rule = Callable[[Change, Situation], Iterable[Consequence]]


def always(certainty: Certainty, why: Why, *values: str) -> Rule:
    """Return the rule for a setting whose change means the same whatever its values are."""
    return lambda change, _: change.means(certainty, why, *values)


not_known = always(Certainty.NOT_KNOWN, Why.NOT_FORESEEN)
"""The rule of every setting that has no other."""
unnoticed = always(Certainty.HARMLESS, Why.UNNOTICED)
