"""Maps the lines that macros generate back to their source in the file.

An administrator cannot edit a line that exists only after expansion. So a diagnostic for such a line points at the source line,
and lists the steps between the two::

    keepalived.conf:9:1: error: 99999 is out of range
        9 | $SERVER
          = read as: real_server 10.0.0.1 99999 {
          = with the definition at keepalived.conf:2

``Origin`` collects these steps while ``macros`` expands a text. The result is an ``ExpandedLine``, or many lines as ``GeneratedLines``.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

import msgspec

from relevo.config.text.macro_definitions import Definition
from relevo.config.text.mask_secrets import masked_line
from relevo.config.text.position import Position, Step, StepKind
from relevo.config.text.tokenizer import Line, located_words, words

MAX_STEPS: Final = 8
"""The maximum number of definitions that a diagnostic lists as the origin of a line."""


class ExpandedLine(Line):
    """A line after expansion. ``written`` is the line in the file, to which diagnostics point."""

    written: str = ""

    def position(self, word: int | None = None) -> Position:
        """Return the position of a word in the written line; of the whole line if the words cannot be matched up."""
        chain = self.chain
        if not self.written.rstrip().endswith(self.text):
            chain = (Step(StepKind.READ_AS, self.file, self.number, masked_line(self.text)), *chain)
        written, expanded = located_words(self.written), located_words(self.text)
        skipped = len(written) - len(expanded)  # the words of an @id prefix
        words_match = skipped == 0 or (skipped > 0 and words(self.written)[skipped:] == words(self.text))
        if word is not None and written and words_match:
            _, column, length = written[min(word + skipped, len(written) - 1)]
            return Position(self.file, self.number, column, length, chain)
        bare = self.written.strip()
        return Position(self.file, self.number, self.written.find(bare) + 1, max(1, len(bare)), chain)


class GeneratedLines(msgspec.Struct, frozen=True, gc=False):
    """Consecutive plain lines generated from the ``written`` line, each with the chain of definitions that produced it."""

    written: Line
    texts: Sequence[str]
    chains: list[tuple[Step, ...]]


class Origin(msgspec.Struct, frozen=True, gc=False):
    """The source of a text: the written ``line`` of a file in ``directory``, through the includes and definitions in ``chain``."""

    line: Line
    directory: str
    chain: tuple[Step, ...]
    depth: int = 0
    """The nesting depth of loops and multi-line definitions."""

    def through(self, definition: Definition) -> Origin:
        """Return the origin of the text after ``definition`` is substituted in it."""
        if not definition.file:  # a predefined name, or the variable of a loop
            return self
        return Origin(self.line, self.directory, _with_step(self.chain, definition.file, definition.number), self.depth)

    def deeper(self) -> Origin:
        """Return the origin of the body of a loop, or of the further lines of a definition."""
        return Origin(self.line, self.directory, self.chain, self.depth + 1)


@lru_cache(maxsize=64)  # a loop uses the same definitions in every iteration
def _with_step(chain: tuple[Step, ...], file: str, number: int) -> tuple[Step, ...]:
    step = Step(StepKind.WITH_THE_DEFINITION_AT, file, number)
    if step in chain or sum(earlier.kind is StepKind.WITH_THE_DEFINITION_AT for earlier in chain) >= MAX_STEPS:
        return chain
    return (step, *chain)
