"""Finds the default of a keyword: the value that applies if the configuration does not set it.

Keywords that inherit from each other share one default, which is declared once. For example, ``weight`` of ``real_server``
inherits from ``weight`` of ``virtual_server``, and both have the default of the field ``RealServer.weight``. A keyword without a
model field declares ``Keyword.default`` instead.

The *sources* of a keyword are the keywords that it inherits from; its *inheritors* are those that inherit from it.
"""

from __future__ import annotations

from functools import cache
from typing import Any, TypeVar

import msgspec

from relevo.config.language.registry import BLOCKS, Block, Keyword

T = TypeVar("T")

RowInBlock = tuple[Block, Keyword[Any]]


def default_of(block: Block, row: Keyword[T]) -> T:
    """Return the default of a keyword; ``None`` if it has none. A switch is off unless a default is declared."""
    if row.key not in block.defaults:
        candidates = {_declared_default(*owner) for owner in default_owners(block, row)}
        if not candidates:
            block.defaults[row.key] = row.argument.absent
        elif len(candidates) == 1:
            block.defaults[row.key] = candidates.pop()
        else:  # each kind of checker has its own default for retry, so retry of a real server has none
            block.defaults[row.key] = None
    default: T = block.defaults[row.key]
    return default


def default_owners(block: Block, row: Keyword[Any]) -> list[RowInBlock]:
    """Return the nearest keywords that declare the default: the keyword itself, its sources, its inheritors, or theirs."""
    if _declared_default(block, row) is not None:
        return [(block, row)]
    sources = [(BLOCKS[name], BLOCKS[name].table[keyword]) for name, keyword in row.sources]
    siblings = [heir for source in sources for heir in heirs(*source)]
    for relatives in (sources, heirs(block, row), siblings):
        owners = [relative for relative in relatives if _declared_default(*relative) is not None]
        if owners:
            return owners
    return []


def _declared_default(block: Block, row: Keyword[Any]) -> Any:
    """Return the default declared by the keyword or by its model field; ``None`` if neither has one."""
    if row.default is not None:
        return row.default
    model = block.model_of(row)
    return None if model is None else defaults_of(model).get(row.target or row.name)


@cache
def defaults_of(model: type[msgspec.Struct]) -> dict[str, Any]:
    """Return the default of each field of a model that has one."""
    names, values = model.__struct_fields__, model.__struct_defaults__  # the values are those of the last fields
    pairs = zip(names[len(names) - len(values) :], values, strict=True)
    return {name: value for name, value in pairs if value is not msgspec.NODEFAULT}


def heirs(block: Block, row: Keyword[Any]) -> list[RowInBlock]:
    """Return the keywords that inherit the value of ``row``."""
    return _heirs_by_source().get((block.name, row.name), [])


@cache
def inheritable(block_name: str) -> frozenset[str]:
    """Return the keywords of a block that other blocks inherit."""
    return frozenset(keyword for name, keyword in _heirs_by_source() if name == block_name)


@cache
def _heirs_by_source() -> dict[tuple[str, str], list[RowInBlock]]:
    by_source: dict[tuple[str, str], list[RowInBlock]] = {}
    for block in BLOCKS.values():
        for row in block.keywords:
            for source in row.sources:
                by_source.setdefault(source, []).append((block, row))
    return by_source
