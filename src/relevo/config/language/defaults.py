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

KeywordInBlock = tuple[Block, Keyword[Any]]


def default_of(block: Block, keyword_def: Keyword[T]) -> T:
    """Return the default of a keyword; ``None`` if it has none. A switch is off unless a default is declared."""
    if keyword_def.key not in block.defaults:
        candidates = {_declared_default(*owner) for owner in default_owners(block, keyword_def)}
        if not candidates:
            block.defaults[keyword_def.key] = keyword_def.argument.absent
        elif len(candidates) == 1:
            block.defaults[keyword_def.key] = candidates.pop()
        else:  # each kind of checker has its own default for retry, so retry of a real server has none
            block.defaults[keyword_def.key] = None
    default: T = block.defaults[keyword_def.key]
    return default


def default_owners(block: Block, keyword_def: Keyword[Any]) -> list[KeywordInBlock]:
    """Return the nearest keywords that declare the default: the keyword itself, its sources, its inheritors, or theirs."""
    if _declared_default(block, keyword_def) is not None:
        return [(block, keyword_def)]
    sources = [(BLOCKS[name], BLOCKS[name].table[keyword]) for name, keyword in keyword_def.sources]
    siblings = [inheritor for source in sources for inheritor in inheritors(*source)]
    for relatives in (sources, inheritors(block, keyword_def), siblings):
        owners = [relative for relative in relatives if _declared_default(*relative) is not None]
        if owners:
            return owners
    return []


def _declared_default(block: Block, keyword_def: Keyword[Any]) -> Any:
    """Return the default declared by the keyword or by its model field; ``None`` if neither has one."""
    if keyword_def.default is not None:
        return keyword_def.default
    model = block.model_of(keyword_def)
    return None if model is None else defaults_of(model).get(keyword_def.target or keyword_def.name)


@cache
def defaults_of(model: type[msgspec.Struct]) -> dict[str, Any]:
    """Return the default of each field of a model that has one."""
    names, values = model.__struct_fields__, model.__struct_defaults__  # the values are those of the last fields
    pairs = zip(names[len(names) - len(values) :], values, strict=True)
    return {name: value for name, value in pairs if value is not msgspec.NODEFAULT}


def inheritors(block: Block, keyword_def: Keyword[Any]) -> list[KeywordInBlock]:
    """Return the keywords that inherit the value of ``keyword_def``."""
    return _inheritors_by_source().get((block.name, keyword_def.name), [])


@cache
def inheritable(block_name: str) -> frozenset[str]:
    """Return the keywords of a block that other blocks inherit."""
    return frozenset(keyword for name, keyword in _inheritors_by_source() if name == block_name)


@cache
def _inheritors_by_source() -> dict[tuple[str, str], list[KeywordInBlock]]:
    by_source: dict[tuple[str, str], list[KeywordInBlock]] = {}
    for block in BLOCKS.values():
        for keyword_def in block.keywords:
            for source in keyword_def.sources:
                by_source.setdefault(source, []).append((block, keyword_def))
    return by_source
