"""Finds the intact parts of a truncated or damaged JSON document."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from typing import Final, TypeVar

import msgspec

T = TypeVar("T")

MAX_DEPTH: Final = 3
"""Maximum nesting of an object that can be found: that of a configuration in the rollback index."""
_STRING: Final = rb'"(?:[^"\\]|\\.)*+"'


def intact_objects(data: bytes, kind: type[T]) -> Iterator[tuple[str, T]]:
    """Yield each object that decodes as ``kind``, with its key. The key is empty for an element of an array."""
    pattern = rb"(?!)"
    for _ in range(MAX_DEPTH):
        pattern = rb'\{(?:[^{}"]|%b|%b)*+\}' % (_STRING, pattern)
    # The lookahead tries every position, because a damaged quote or brace makes a match extend into the next object.
    for match in re.finditer(rb"(?<=[{,])(?=(%b):(%b))|(?<!:)(?=(%b))" % (_STRING, pattern, pattern), data):
        with contextlib.suppress(ValueError):
            yield msgspec.json.decode(match[1] or b'""', type=str), msgspec.json.decode(match[2] or match[3], type=kind)


def intact_strings(data: bytes) -> dict[str, str]:
    """Return the intact members of an object whose values are strings."""
    members: dict[str, str] = {}
    for match in re.finditer(rb"(?<=[{,])(?=(%b:%b))" % (_STRING, _STRING), data):
        with contextlib.suppress(ValueError):
            members |= msgspec.json.decode(b"{%b}" % match[1], type=dict[str, str])
    return members


def is_json(data: bytes) -> bool:
    """Whether the data is one complete JSON value in valid UTF-8."""
    try:
        msgspec.json.decode(data)
    except (ValueError, RecursionError):
        return False
    return True
