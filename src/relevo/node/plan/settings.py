"""Describes the difference between two blocks of the model by their settings, such as ``urls path / → /health``.

The fields of a block are found by reflection, so a new setting appears in plans without a change here.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from relevo.model import Endpoint
from relevo.model.secret import MASK, Secret


def changed_settings(before: msgspec.Struct, after: msgspec.Struct) -> str:
    """Return the settings that differ, each with both values."""
    return ", ".join(_differences(before, after, ""))


def _differences(before: Any, after: Any, name: str) -> Iterator[str]:
    """Yield each setting that differs, at any nesting depth. ``name`` is the path to these two values."""
    if before == after:
        return
    if _is_block(before) and type(before) is type(after):
        for field, key in zip(after.__struct_fields__, after.__struct_encode_fields__, strict=True):
            yield from _differences(getattr(before, field), getattr(after, field), f"{name} {key}".lstrip())
    elif isinstance(before, tuple) and len(before) == len(after) and _is_block(before[0]):
        for number, pair in enumerate(zip(before, after, strict=True), 1):
            yield from _differences(*pair, f"{name} {number}" if len(before) > 1 else name)
    else:
        yield f"{name} {_value(before)} → {_value(after)}"


def _is_block(value: Any) -> bool:
    return isinstance(value, msgspec.Struct) and not isinstance(value, Endpoint | Secret)


def _value(value: Any) -> str:
    match value:
        case None | "" | b"" | ():
            return "none"
        case bool():
            return "on" if value else "off"
        case float():
            return f"{value:g}"
        case Secret():
            return value.file or MASK
        case bytes():
            return value.hex()
        case (int(first), int(last)):  # a range of status codes
            return f"{first}-{last}" if first != last else str(first)
        case tuple():
            return " ".join(map(_value, value))
        case _ if _is_block(value):
            parts = ((getattr(value, field.name), field.default) for field in msgspec.structs.fields(value))
            return " ".join(_value(part) for part, default in parts if part and part != default)
    return str(value)
