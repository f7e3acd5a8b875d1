"""The compiler: text → tree → blocks → model.

::

    compiled = compile_text(path.read_text(), "relevo.conf")
    for diagnostic in compiled.diagnostics.in_order():
        print(render(diagnostic, compiled.sources))
    start(compiled.configuration)
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import msgspec

from relevo.config.build_model import configuration
from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import evaluate, grammar_of
from relevo.config.root_block import ROOT
from relevo.config.text.diagnostics import Diagnostics
from relevo.config.text.includes import Reader
from relevo.config.text.macro_definitions import EMPTY_ENVIRONMENT, HostEnvironment
from relevo.config.text.parse_tree import Statement, parse
from relevo.config.text.position import PositionIndex
from relevo.config.text.preprocess import text_of
from relevo.config.text.tokenizer import Line
from relevo.model import Configuration


class Compiled(msgspec.Struct, frozen=True):
    """The model of a configuration, and its diagnostics.

    ``tree`` holds the evaluated blocks only to keep them alive: freeing them takes a while, and a command exits before that.
    """

    configuration: Configuration
    diagnostics: Diagnostics
    tree: Fields
    expanded_text: Callable[[], str]
    """Returns the text that was compiled, with includes and macros expanded. Its secrets are not masked."""

    @property
    def sources(self) -> dict[str, list[str]]:
        """The lines of every file, for displaying the diagnostics."""
        return self.diagnostics.sources


def compile_text(
    text: str,
    file: str,
    reader: Reader = lambda pattern, including: [],
    *,
    positions: PositionIndex | None = None,
    environment: HostEnvironment = EMPTY_ENVIRONMENT,
) -> Compiled:
    """Compile ``text``; ``file`` is its name in diagnostics. Never raises: invalid parts are reported and ignored.

    ``positions`` receives the positions of all declarations. ``environment`` provides the host information that the file may use.
    """
    with _gc_paused():
        diagnostics = Diagnostics()
        tree = parse(text, file, reader, diagnostics, environment, lambda: grammar_of(ROOT))
        first = tree.sources[file][0]
        top = Statement("", [], Line(file, 1, first), 0)
        top.block = tree.statements
        root = Fields(Cursor(top, diagnostics), ROOT)
        evaluate(tree.statements, root)
        model = configuration(root, positions or PositionIndex(), environment, reader)
        diagnostics.summarise_omitted()
        diagnostics.hide_secrets()
    return Compiled(model, diagnostics, root, lambda: text_of(tree.parts))


@contextmanager
def _gc_paused() -> Iterator[None]:
    """Pause the garbage collector: the compiler creates no cycles, and collection would take a third of the time."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()
