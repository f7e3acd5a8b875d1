"""A changed setting, and the context needed to assess its impact."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, TypeVar

import msgspec

from relevo.model import Configuration
from relevo.model.reason import Reason, ReasonKind
from relevo.model.reload import Consequence, Impact
from relevo.model.snapshot import InstanceSnapshot

T = TypeVar("T")


class ReloadContext(NamedTuple):
    """The active and the ``new`` configuration, the data plane, and the instances and services that the workers report."""

    previous: Configuration
    new: Configuration
    plane: str
    instances: Mapping[str, InstanceSnapshot]
    services: frozenset[str]


class Change(NamedTuple):
    """The old and new value of a setting (``None`` if absent). ``within`` lists the enclosing blocks of the new configuration."""

    subject: str
    before: Any
    after: Any
    within: tuple[msgspec.Struct, ...]

    def enclosing(self, kind: type[T]) -> T:
        return next(declaration for declaration in self.within if isinstance(declaration, kind))

    def impact(self, impact: Impact, kind: ReasonKind, *values: str | Reason) -> list[Consequence]:
        return [Consequence(impact, (self.subject,), Reason(kind, values))]


Rule = Callable[[Change, ReloadContext], Iterable[Consequence]]


def always(impact: Impact, kind: ReasonKind, *values: str) -> Rule:
    """Return a rule whose result does not depend on the values of the setting."""
    return lambda change, _: change.impact(impact, kind, *values)


unknown_impact = always(Impact.NOT_KNOWN, ReasonKind.IMPACT_UNKNOWN)
"""The default rule."""
no_impact = always(Impact.HARMLESS, ReasonKind.NO_IMPACT)
