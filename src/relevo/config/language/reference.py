"""What every keyword takes and means, from its row: for the reference page, completion, and ``relevo explain``.

::

    $ relevo explain quorum_max
    quorum_max N
      where     in vrrp_track_process
      means     processes that are allowed; 0: none may run
      takes     0..65535
      default   no limit
      since     keepalived 2.0.16
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from difflib import get_close_matches
from typing import Any, Final

import msgspec

from relevo.config.language.defaults import default_of, heirs
from relevo.config.language.keepalived_keywords import known
from relevo.config.language.registry import BLOCKS, OURS, Again, Block, Keyword, Standing
from relevo.config.root import ROOT

REPEATED: Final = {
    (Again.FIRST, False): "; the first one counts",
    (Again.FIRST, True): "; the first one counts",
    (Again.JOIN, False): "; several add up",
    (Again.JOIN, True): "; several are one",
}
"""Added to the meaning of a keyword, by what happens when it is repeated and whether it takes a block."""
HOLE: Final = re.compile(r"\{(?P<row>[a-z_]+\.[a-z_]+)?\}")
"""Where a default stands in a text: ``{}`` is that of the keyword itself, ``{block.keyword}`` that of another one."""


class Entry(msgspec.Struct, frozen=True):
    """A keyword of a block, in the words that an operator reads. A text that does not apply is empty."""

    block: str
    keyword: str
    syntax: str  # of its arguments
    unit: str
    limits: str
    default: str
    since: str  # the release of keepalived that first has it there
    ours: bool  # whether it is Relevo's own
    meaning: str
    instead: str  # the keyword to write, if this is a former name or a misspelling
    standing: Standing
    why: str  # why it does not work, if its standing says so


def blocks() -> Iterator[Block]:
    """Yield every block once, an outer one before the inner ones."""
    visited: set[str] = set()

    def visit(block: Block) -> Iterator[Block]:
        if block.name in visited:
            return
        visited.add(block.name)
        yield block
        for keyword in block.keywords:
            if keyword.argument.block is not None:
                yield from visit(keyword.argument.block)

    yield from visit(ROOT)


def entry(block: Block, keyword: Keyword[Any]) -> Entry:
    """Describe one keyword."""
    argument = keyword.argument
    return Entry(
        block=block.name,
        keyword=keyword.name,
        syntax=argument.syntax,
        unit=argument.unit,
        limits=argument.limits,
        default=_default(block, keyword),
        since=known(block.name, keyword.name),
        ours=keyword.since == OURS,
        meaning=keyword.help + REPEATED.get((keyword.again, argument.takes_block), ""),
        instead=keyword.alias_of,
        standing=keyword.standing,
        why=keyword.why,
    )


def explain(word: str) -> list[Entry]:
    """Return the entries of a keyword, one for each block that has it."""
    return [entry(block, block.table[word]) for block in blocks() if word in block.table]


def similar(word: str) -> list[str]:
    """Return keywords that look like ``word``, the nearest first."""
    return get_close_matches(word, {name for block in blocks() for name in block.table}, n=3, cutoff=0.6)


def _default(block: Block, keyword: Keyword[Any]) -> str:
    """Return the default of a keyword: where it is inherited from, then its value or what a missing value means."""
    texts = [f"that of `{source}`" for source in keyword.inherits]
    if keyword.standing is Standing.WORKS and not (keyword.sets or keyword.alias_of):
        texts.append(_value(block, keyword))
    return ", else ".join(filter(None, texts))


def _value(block: Block, keyword: Keyword[Any]) -> str:
    """Return the default in words: the value as a file would have it, or the row's ``default_text``."""
    value = default_of(block, keyword)
    written = "" if value is None else keyword.argument.written(value)
    # A global keyword without a text of its own borrows that of the keywords which inherit from it, if they all have the same.
    of_heirs = {row.default_text for _, row in heirs(block, keyword)} - {""}
    text = keyword.default_text or (of_heirs.pop() if len(of_heirs) == 1 else "")
    if HOLE.search(text):
        return HOLE.sub(lambda hole: _value(*_named(hole["row"])) if hole["row"] else written, text)
    if value and written:
        return written
    return text or written  # of 0, "off" or nothing, the text says what that means


def _named(name: str) -> tuple[Block, Keyword[Any]]:
    """Return the row of ``block.keyword``, with its block."""
    block_name, _, keyword = name.partition(".")
    block = BLOCKS[block_name]
    return block, block.table[keyword]
