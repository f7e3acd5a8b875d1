"""Finds the values that a block inherits from its enclosing blocks.

In this configuration::

    global_defs { checker_log_all_failures }
    virtual_server 192.0.2.1 80 {
        retry 2
        real_server 10.0.0.1 80 {
            TCP_CHECK { }
        }
    }

the check inherits ``retry`` from the virtual server and ``log_all_failures`` from ``global_defs``, because the declaration of
each keyword lists its sources in ``Keyword.inherits``. ``global_defs`` may come last in a file, so nothing is inherited during
parsing: the model builder gives each block its ``EnclosingBlocks`` afterwards.

Thousands of servers inherit the same values, so two things are computed only once. A ``FieldPlan`` lists where the fields of a model
come from, and depends on the declarations alone. An ``EnclosingBlocks`` caches the values that it has looked up for each plan.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from functools import cache
from typing import Any, Final, TypeVar

import msgspec

from relevo.config.language.defaults import default_of, defaults_of, inheritable
from relevo.config.language.registry import Block, Keyword

T = TypeVar("T")


class BlockValues(dict[str, Any]):
    """The values written in one block, by ``Keyword.key``. Inheritance needs only this part of ``Fields``."""

    __slots__ = ("block",)
    block: Block


class EnclosingBlocks(msgspec.Struct, eq=False):
    """The blocks from which a block inherits: the ``nearest``, and the ``rest`` around that. Siblings share one object."""

    nearest: BlockValues | None = None
    rest: EnclosingBlocks | None = None
    by_name: dict[str, BlockValues] = {}
    """All of these blocks, by the keyword that opens them."""
    by_plan: dict[FieldPlan, Inherited] = {}
    """The cache of ``inherited``."""
    check_cache: dict[Hashable, Any] = {}
    """A cache of the health checks that were built below these blocks, by their settings."""

    def with_block(self, fields: BlockValues) -> EnclosingBlocks:
        """Return these blocks with ``fields`` as the new nearest one."""
        return EnclosingBlocks(fields, self, {**self.by_name, fields.block.name: fields})

    def with_block_if_inheritable(self, fields: BlockValues) -> EnclosingBlocks:
        """Like ``with_block``, but keep this object and its caches if ``fields`` sets nothing inheritable, like most servers."""
        return self if inheritable(fields.block.name).isdisjoint(fields) else self.with_block(fields)

    def is_reusable_for(self, sibling: BlockValues) -> bool:
        """Whether ``sibling`` has the same inheritable values as the nearest block, so that its inner blocks can share this."""
        nearest = self.nearest
        if nearest is None or nearest.block is not sibling.block:
            return False
        keys = inheritable(sibling.block.name)
        return list(map(nearest.get, keys)) == list(map(sibling.get, keys))

    def value(self, sources: Iterable[tuple[str, str]], default: T) -> T:
        """Return the value of the first of ``sources``, pairs of block and keyword, that is set; else ``default``."""
        for block_name, key in sources:
            fields = self.by_name.get(block_name)
            if fields is not None and key in fields:
                value: T = fields[key]
                return value
        return default

    def inherited(self, plan: FieldPlan) -> Inherited:
        """Return the values that a model inherits from these blocks, and the defaults that the model does not declare."""
        inherited = self.by_plan.get(plan)
        if inherited is None:
            inherited = self.by_plan[plan] = self._look_up(plan)
        return inherited

    def _look_up(self, plan: FieldPlan) -> Inherited:
        if self.nearest is not None and self.rest is not None and not plan.inherits_from(self.nearest):
            return self.rest.inherited(plan)  # shared with the siblings of the nearest block
        values = {}
        for fallback in plan.fallbacks:
            value = self.value(fallback.sources, fallback.default)
            if value is not None:
                values[fallback.field] = value
        return Inherited(values)


NO_BLOCKS: Final = EnclosingBlocks()
"""The ``EnclosingBlocks`` of a block that inherits nothing."""


class Inherited(msgspec.Struct, eq=False):
    """The ``values`` that a model inherits, by field. ``shared`` caches the result of ``Fields.shared``."""

    values: dict[str, Any]
    shared: Any = None


class Fallback(msgspec.Struct, frozen=True):
    """Where a ``field`` of a model gets its value if the block does not set it: from the ``sources``, else the ``default``."""

    field: str
    sources: tuple[tuple[str, str], ...]
    default: Any
    """``None`` leaves the field to the model's own default."""


class FieldPlan(msgspec.Struct, frozen=True, eq=False):
    """How the keywords of a kind of block fill a model."""

    targets: dict[str, str] = {}
    """The model's field for each keyword."""
    fallbacks: list[Fallback] = []
    source_keys: dict[str, set[str]] = {}
    """The sources of all ``fallbacks``: their keywords by the name of their block."""

    def inherits_from(self, outer: BlockValues) -> bool:
        """Whether the block ``outer`` sets a value that the model may inherit."""
        keys = self.source_keys.get(outer.block.name)
        return keys is not None and not keys.isdisjoint(outer)


@cache
def plan_of(block: Block, model: type[msgspec.Struct]) -> FieldPlan:
    """Return the plan for ``model``, one of ``block.models``."""
    plan = FieldPlan()
    for keyword_def in block.keywords:
        # An alias stores its value under another keyword's key.
        if keyword_def.key == keyword_def.name and block.model_of(keyword_def) is model:
            _add_keyword(plan, model, block, keyword_def)
    return plan


def _add_keyword(plan: FieldPlan, model: type[msgspec.Struct], block: Block, keyword_def: Keyword[Any]) -> None:
    field = keyword_def.target or keyword_def.name
    plan.targets[keyword_def.key] = field
    default = keyword_def.default if field in defaults_of(model) else default_of(block, keyword_def)
    if keyword_def.sources or default is not None:
        plan.fallbacks.append(Fallback(field, keyword_def.sources, default))
    for block_name, key in keyword_def.sources:
        plan.source_keys.setdefault(block_name, set()).add(key)
