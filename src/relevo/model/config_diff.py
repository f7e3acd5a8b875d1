"""Compares two configurations: declarations are matched by name, and each field that differs becomes a ``Difference``.

    ~ global_defs router_id: A → B
    - virtual_servers 10.0.0.1:80 real_servers 10.0.0.6:80
    + virtual_servers 10.0.0.1:80 real_servers 10.0.0.7:80

The models are compared, so comments and alternative spellings are ignored. New model fields need no change here.
"""

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from relevo.model import Configuration, Endpoint
from relevo.model.config_json import masked
from relevo.model.secret import MASK, SECRETS

KEY_FIELDS: Final = ("name", "endpoint", "address", "path")
"""Fields that identify a list element; the first one present is used. Elements with none are compared by position."""


class Difference(msgspec.Struct, frozen=True):
    """One difference between the active configuration and the new one."""

    path: tuple[str, ...]
    """Path from the top-level block to the setting."""
    former: Any
    """Value in the active configuration; ``None`` if the setting is absent."""
    latter: Any
    """Value after the reload; ``None`` if the setting is absent."""

    def __str__(self) -> str:
        place = " ".join(self.path)
        if self.former is not None and self.latter is not None:
            return f"~ {place}:{_format_value(self.former)} →{_format_value(self.latter)}"
        sign, value = ("+", self.latter) if self.former is None else ("-", self.former)
        # The path already names a list element. After a JSON round trip, a tuple arrives as a list.
        is_its_name = _name(tuple(value) if isinstance(value, list) else value) == self.path[-1]
        return f"{sign} {place}" if is_its_name else f"{sign} {place}{_format_value(value)}"


def differences(previous: Configuration, new: Configuration) -> list[Difference]:
    """Return the differences in model order. A reordered list is also a difference."""
    return list(_compare(previous, new, ()))


def changed_settings(before: msgspec.Struct, after: msgspec.Struct) -> str:
    """Describe the differences between two versions of one block in a line, such as ``weight 1 → 3, + urls /health``."""
    return ", ".join(map(_in_short, _compare(before, after, ())))


def _in_short(difference: Difference) -> str:
    if difference.former is None or difference.latter is None:
        return str(difference)
    return f"{' '.join(difference.path)}{_format_value(difference.former)} →{_format_value(difference.latter)}"


def _compare(previous: Any, new: Any, path: tuple[str, ...]) -> Iterator[Difference]:
    """Yield the differences between two values at ``path``, down to single fields; ``None`` means absent."""
    if previous == new:
        return
    if isinstance(previous, msgspec.Struct) and isinstance(new, msgspec.Struct):
        before, after = _fields(previous), _fields(new)
        for key, value in (before | after).items():
            if value or (key in before and key in after):  # not an unset field that only one of two check types has
                yield from _compare(before.get(key), after.get(key), (*path, key))
    elif isinstance(previous, tuple) and isinstance(new, tuple):
        before, after = _by_name(previous), _by_name(new)
        for key in before | after:
            yield from _compare(before.get(key), after.get(key), (*path, key))
        if before == after:  # the elements are the same: their order differs
            yield Difference(path, list(before), list(after))
    elif path[-1] in SECRETS:  # report that a secret changed, never its value
        yield Difference(path, _hidden(previous, MASK), _hidden(new, f"another {MASK}" if previous else MASK))
    else:
        # Convert only differing values to built-in types: this runs at every reload, possibly for 10,000 servers.
        yield Difference(path, masked(msgspec.to_builtins(previous)), masked(msgspec.to_builtins(new)))


def _hidden(secret: Any, mask: str) -> str | None:
    return mask if secret else None if secret is None else ""


def _fields(value: msgspec.Struct) -> dict[str, Any]:
    """Return the fields of a struct by JSON key, and its tag, because two check types may have identical fields."""
    tag = value.__struct_config__.tag
    fields = zip(value.__struct_encode_fields__, msgspec.structs.astuple(value), strict=True)
    return ({} if tag is None else {"type": tag}) | dict(fields)


def _by_name(elements: tuple[Any, ...]) -> dict[str, Any]:
    """Index the elements by name; duplicates and unnamed elements are indexed by position."""
    named: dict[str, Any] = {}
    for number, element in enumerate(elements, 1):
        if isinstance(element, msgspec.Struct):
            fields = _fields(element)
            key = next((_name(fields[field]) for field in KEY_FIELDS if fields.get(field)), f"#{number}")
        else:
            key = _name(element)
        named[key if key not in named else f"{key}#{number}"] = element
    return named


def _name(value: Any) -> str:
    if isinstance(value, msgspec.Struct):
        return ":".join(str(part) for part in msgspec.structs.astuple(value) if part not in ("", None))
    return "-".join(map(str, value)) if isinstance(value, tuple) else str(value)


def _format_value(value: Any) -> str:
    """Format a value as words, each preceded by a space."""
    if isinstance(value, dict):  # of any other block, the path is sufficient
        return f" {Endpoint(**value)}" if tuple(value) == Endpoint.__struct_fields__ else ""
    if isinstance(value, list):
        return "".join(_format_value(part) for part in value)
    if isinstance(value, bool):
        return " on" if value else " off"
    if isinstance(value, float):
        return f" {value:g}"
    return ' ""' if value == "" else f" {value}"
