"""Gives decoded JSON the current names.

The conversion follows the type of the value, because a user may have given an instance or a service any of the old names.
A value that does not have the shape of its type is left unchanged, for the decoder to reject.
"""

from __future__ import annotations

from functools import cache
from typing import Any

from msgspec import inspect

from relevo.migrations.names_of_0_4 import EVENT_NAMES, FIELDS, REMOVED_REASONS, TAGS, VALUES

_type_info = cache(inspect.type_info)


def with_current_names(value: Any, value_type: Any) -> Any:
    """Return a copy of ``value`` that can be converted to ``value_type``."""
    return _renamed(value, _type_info(value_type))


def _renamed(value: Any, info: inspect.Type) -> Any:
    match info, value:
        case inspect.Metadata(), _:
            return _renamed(value, info.type)
        case inspect.UnionType(), _:
            for member in info.types:  # at most one has the shape and the tag of the value
                value = _renamed(value, member)
        case inspect.EnumType(), str():
            return VALUES.get(info.cls.__name__, {}).get(value, value)
        case inspect.StructType(array_like=False), dict():
            return _renamed_struct(value, info)
        case inspect.StructType(), [service, server, rank, term] if info.cls.__name__ == "WriterClaim":
            return [service, server, rank, 0, term, 0 if term else 1]  # 0.2.0 had no count of provisional changes
        case inspect.StructType(array_like=True, tag=None) | inspect.NamedTupleType(), list():
            return _renamed_items(value, [field.type for field in info.fields])
        case inspect.TupleType(), list():
            return _renamed_items(value, list(info.item_types))
        case inspect.CollectionType(), list():
            return [_renamed(item, info.item_type) for item in value]
        case inspect.DictType(), dict():
            return {key: _renamed(item, info.value_type) for key, item in value.items()}
    return value


def _renamed_items(items: list[Any], types: list[inspect.Type]) -> list[Any]:
    return [*map(_renamed, items, types), *items[len(types) :]]


def _renamed_struct(old: dict[str, Any], info: inspect.StructType) -> dict[str, Any]:
    name = info.cls.__name__
    fields = {FIELDS.get(name, {}).get(key, key): value for key, value in old.items()}
    if info.tag_field in fields:
        tag = str(fields[info.tag_field])
        if TAGS.get(tag, tag) != info.tag:
            return old
        fields[info.tag_field] = info.tag
    for field in info.fields:
        value = fields.get(field.name)
        if isinstance(value, str) and f"{name}.{field.name}" in VALUES:
            fields[field.name] = VALUES[f"{name}.{field.name}"].get(value, value)
        elif value:
            fields[field.name] = _renamed(value, field.type)
    if name == "Reason":
        return _without_removed_kind(fields)
    if name == "Event" and isinstance(subject := fields.get("name"), str):
        fields["name"] = EVENT_NAMES.get(str(fields.get("kind")), {}).get(subject, subject)
    return fields


def _without_removed_kind(reason: dict[str, Any]) -> dict[str, Any]:
    sentence = REMOVED_REASONS.get(str(reason.get("kind")))
    values = reason.get("values", [])
    if sentence is None or not isinstance(values, list) or len(values) < sentence.count("{}"):
        return reason
    return reason | {"kind": "text", "values": [sentence.format(*values)]}
