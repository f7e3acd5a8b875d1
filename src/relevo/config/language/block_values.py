"""``Fields``: the values that are set in one block of a file, and the statements that set them.

``evaluate`` fills a ``Fields`` for each block. The model builder then links it to its enclosing blocks, and reads single values
or whole models from it::

    check.enclosing = server.enclosing.with_block_if_inheritable(server)
    check.given(RETRY)        # the value set in this block, else None
    check.effective(RETRY)    # the value set in this block, else the inherited value, else the default
    check.into(TcpCheck)      # a model with the effective value of each keyword

The model builder reports invalid values through ``report``, which points at the line that set the value.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, overload

import msgspec

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.defaults import default_of
from relevo.config.language.inheritance import NO_BLOCKS, BlockValues, plan_of
from relevo.config.language.registry import Block, Keyword
from relevo.config.text.diagnostics import Diagnostics, Severity
from relevo.config.text.parse_tree import Statement

T = TypeVar("T")
D = TypeVar("D")
S = TypeVar("S", bound=msgspec.Struct)


class Fields(BlockValues):
    """The values set in one block, by ``Keyword.key``. ``block`` declares its keywords; ``cursor`` is at its first line."""

    __slots__ = ("cursor", "enclosing", "origin")

    def __init__(self, cursor: Cursor, block: Block) -> None:
        self.cursor = cursor
        self.block = block
        self.origin: dict[str, Statement] = {}  # the statement that has set each value
        self.enclosing = NO_BLOCKS  # the blocks to inherit from

    def __repr__(self) -> str:
        """Show only the kind of block: the values may be secrets, and tracebacks may be logged."""
        return f"<{self.block.name}>"

    # -- diagnostics -------------------------------------------------------------------------------------------

    @property
    def diagnostics(self) -> Diagnostics:
        return self.cursor.diagnostics

    def report(self, severity: Severity, keyword: str, message: str, hint: str = "", *, public: bool = False) -> None:
        """Record a diagnostic at the statement that set ``keyword``, or else at the first line of the block."""
        statement, word = self.located(keyword)
        self.diagnostics.add(severity, statement.position(word), message, hint, statement.keyword, public=public)

    def located(self, keyword: str) -> tuple[Statement, int]:
        """Return the statement that set ``keyword`` and the index of its value; the block's first line if it is not set."""
        statement = self.origin.get(keyword)
        if statement is None:
            return self.cursor.statement, 0
        return statement, 1 if statement.args else 0

    # -- one value ---------------------------------------------------------------------------------------------

    @overload
    def given(self, keyword_def: Keyword[T]) -> T | None: ...

    @overload
    def given(self, keyword_def: Keyword[T], default: D) -> T | D: ...

    def given(self, keyword_def: Keyword[T], default: Any = None) -> Any:
        """Return the value written in this block, else ``default``. Unlike ``effective``, it inherits nothing."""
        return self.get(keyword_def.key, default)

    def effective(self, keyword_def: Keyword[T]) -> T:
        """Return the value that applies: the one written in this block, else the nearest inherited one, else the default."""
        key, cached_defaults = keyword_def.key, self.block.defaults
        value: T
        if key in self:
            value = self[key]
            return value
        value = cached_defaults[key] if key in cached_defaults else default_of(self.block, keyword_def)
        return self.enclosing.value(keyword_def.sources, value) if keyword_def.sources else value

    # -- a whole model -----------------------------------------------------------------------------------------

    def into(self, model: type[S], **computed: Any) -> S:
        """Build a ``model`` from the written, inherited and default values. ``computed`` fields override them."""
        values = self.values_for(model)
        values.update(computed)
        return model(**values)

    def values_for(self, model: type[msgspec.Struct]) -> dict[str, Any]:
        """Return the written and inherited values by field of ``model``. A field with its own default may be missing."""
        plan = plan_of(self.block, model)
        values = self.enclosing.inherited(plan).values.copy()
        targets = plan.targets
        for key, value in self.items():
            if key in targets:
                values[targets[key]] = value
        return values

    def shared(self, model: type[msgspec.Struct], make: Callable[[dict[str, Any]], T]) -> T:
        """Return ``make(self.values_for(model))``, cached for blocks that inherit the same values and write none themselves."""
        plan = plan_of(self.block, model)
        if not plan.targets.keys().isdisjoint(self):
            return make(self.values_for(model))
        inherited = self.enclosing.inherited(plan)
        if inherited.shared is None:
            inherited.shared = make(inherited.values.copy())
        shared: T = inherited.shared
        return shared
