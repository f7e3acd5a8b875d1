"""Helpers for comparing configurations on reload.

Instances, services and trackers are identified by name. A server's checks are identified by their type and their index within
that type, so a check keeps its identity when its settings change.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Generic, NamedTuple, Protocol, TypeVar

import msgspec

from relevo.model.checks import Check
from relevo.model.services import RealServer


class Named(Protocol):
    """A value that is identified by name across reloads."""

    @property
    def name(self) -> str: ...


T = TypeVar("T", bound=Named)


class Changes(msgspec.Struct, Generic[T], frozen=True):
    """Differences between two lists, in list order; ``changed`` contains (old, new) pairs."""

    added: tuple[T, ...]
    removed: tuple[T, ...]
    changed: tuple[tuple[T, T], ...]


def changes(before: Iterable[T], after: Iterable[T]) -> Changes[T]:
    """Compare two lists of values. If a name occurs twice in a list, the last value is used."""
    previous = {value.name: value for value in before}
    current = {value.name: value for value in after}
    return Changes(
        added=tuple(value for name, value in current.items() if name not in previous),
        removed=tuple(value for name, value in previous.items() if name not in current),
        changed=tuple((previous[name], value) for name, value in current.items() if name in previous and previous[name] != value),
    )


def changed_fields(before: msgspec.Struct, after: msgspec.Struct) -> frozenset[str]:
    """Return the names of the fields in which two values of one type differ."""
    return frozenset(name for name in after.__struct_fields__ if getattr(before, name) != getattr(after, name))


class CheckName(NamedTuple):
    """Identifies a server's check across reloads: its type keyword, and its index within that type."""

    kind: str
    number: int


_name = lru_cache(CheckName)  # thousands of servers share a few check names


def check_names(server: RealServer) -> list[tuple[CheckName, Check]]:
    """Return the checks of a server with their names."""
    seen: dict[str, int] = {}
    named: list[tuple[CheckName, Check]] = []
    for check in server.checks:
        number = seen.get(check.name, 0)
        seen[check.name] = number + 1
        named.append((_name(check.name, number), check))
    return named
