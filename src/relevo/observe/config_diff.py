"""Compares two configurations: declarations are matched by name, and each field that differs becomes a ``Difference``.

    ~ global_defs router_id: A → B
    - virtual_servers 10.0.0.1:80 real_servers 10.0.0.6:80
    + virtual_servers 10.0.0.1:80 real_servers 10.0.0.7:80

It compares the models, so comments and spellings make no difference. A new field of the model needs no change here.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from relevo.model import Configuration
from relevo.model.secret import MASK, SECRETS
from relevo.observe.redacted_config import masked

NAMES: Final = ("name", "endpoint", "address", "path")
"""Fields that identify an element of a list, the first that it has; elements without one are compared by position."""


class Difference(msgspec.Struct, frozen=True):
    """One difference."""

    path: tuple[str, ...]
    """Leads from the outermost declaration to the field."""
    former: Any
    """Its value now; ``None`` if it is absent."""
    latter: Any
    """Its value after the reload; ``None`` if it is absent."""

    def __str__(self) -> str:
        place = " ".join(self.path)
        if self.former is not None and self.latter is not None:
            return f"~ {place}:{_shown(self.former)} →{_shown(self.latter)}"
        sign, value = ("+", self.latter) if self.former is None else ("-", self.former)
        # An element of a list is in the path already. It may have come through JSON, which has lists for tuples.
        is_its_name = _name(tuple(value) if isinstance(value, list) else value) == self.path[-1]
        return f"{sign} {place}" if is_its_name else f"{sign} {place}{_shown(value)}"


def differences(former: Configuration, latter: Configuration) -> list[Difference]:
    """Return what differs, in the order of the model. A list with the same elements in another order is a difference too."""
    return list(_compare(former, latter, ()))


def _compare(former: Any, latter: Any, path: tuple[str, ...]) -> Iterator[Difference]:
    """Yield the differences of two values at ``path``, down to single fields; ``None`` is an absent one."""
    if former == latter:
        return
    if isinstance(former, msgspec.Struct) and isinstance(latter, msgspec.Struct):
        before, after = _fields(former), _fields(latter)
        for key in before | after:
            yield from _compare(before.get(key), after.get(key), (*path, key))
    elif isinstance(former, tuple) and isinstance(latter, tuple):
        before, after = _by_name(former), _by_name(latter)
        for key in before | after:
            yield from _compare(before.get(key), after.get(key), (*path, key))
        if before == after:  # the elements are the same: their order differs
            yield Difference(path, list(before), list(after))
    elif path[-1] in SECRETS:  # a secret is said to differ, and never shown
        yield Difference(path, former and MASK, latter and (f"another {MASK}" if former else MASK))
    else:
        # Only what differs becomes plain values: the daemon compares at every reload, and may have ten thousand servers.
        yield Difference(path, masked(msgspec.to_builtins(former)), masked(msgspec.to_builtins(latter)))


def _fields(value: msgspec.Struct) -> dict[str, Any]:
    """Return the fields of a structure, and its tag: two kinds of check may have equal fields."""
    tag = value.__struct_config__.tag
    return ({} if tag is None else {"type": tag}) | msgspec.structs.asdict(value)


def _by_name(elements: tuple[Any, ...]) -> dict[str, Any]:
    """Return the elements by what identifies them; a second one of a name, and one without, by its number."""
    named: dict[str, Any] = {}
    for number, element in enumerate(elements, 1):
        if isinstance(element, msgspec.Struct):
            fields = _fields(element)
            key = next((_name(fields[field]) for field in NAMES if fields.get(field)), f"#{number}")
        else:
            key = _name(element)
        named[key if key not in named else f"{key}#{number}"] = element
    return named


def _name(value: Any) -> str:
    if isinstance(value, msgspec.Struct):
        return ":".join(str(part) for part in msgspec.structs.astuple(value) if part not in ("", None))
    return "-".join(map(str, value)) if isinstance(value, tuple) else str(value)


def _shown(value: Any) -> str:
    """Return a value as words of a line, each with a blank before it."""
    if isinstance(value, dict):
        return ""  # its path says enough
    if isinstance(value, list):
        return "".join(_shown(part) for part in value)
    if isinstance(value, bool):
        return " on" if value else " off"
    if isinstance(value, float):
        return f" {value:g}"
    return ' ""' if value == "" else f" {value}"
