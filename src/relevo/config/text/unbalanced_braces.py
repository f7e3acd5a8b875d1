"""Finds the most likely block structure of a file whose braces do not match.

keepalived's parser uses its grammar: it opens a block whose ``{`` is missing, and ignores a ``{`` that opens nothing. Files with
such errors have worked for years. But the same rules misparse a file that has a keyword without any block, or a whole block
without a keyword. So every set of repairs is tried, and the smallest one that leaves the fewest errors is chosen.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Mapping, Sequence
from itertools import combinations
from typing import Final, TypeAlias

import msgspec

from relevo.config.text.tokenizer import CLOSE, OPEN

MAX_BLOCK_DEPTH: Final = 32
"""The maximum nesting of blocks; the language itself needs five levels."""

Grammar: TypeAlias = "Mapping[str, Grammar | None]"
"""Maps each keyword of a block to the grammar of its own block, or ``None``. A list of free-form lines has no keywords."""


class Repair(enum.Enum):
    """A repair to apply at a word."""

    IGNORE = enum.auto()
    """Ignore a ``{`` that opens nothing."""
    OPEN_AFTER = enum.auto()
    """Insert the missing ``{`` after a keyword."""
    CLOSE_BEFORE = enum.auto()
    """Insert the missing ``}`` before a keyword that belongs to an outer block. keepalived loses the following lines there."""


_REPAIR_SETS: Final = [allowed for count in range(1, len(Repair) + 1) for allowed in combinations(Repair, count)]
"""Every combination of repairs, the smallest first."""


class _Attempt(msgspec.Struct):
    """The result of parsing the words with one set of repairs."""

    repairs: dict[int, list[Repair]] = {}
    unmatched: int = 0
    misplaced: int = 0
    """The number of blocks without a block keyword, and of block keywords without a block."""

    @property
    def errors(self) -> tuple[int, int]:
        """The sort key of an attempt: one unmatched brace is worse than any number of misplaced blocks."""
        return self.unmatched, self.misplaced


def repairs(words: Sequence[str], grammar: Grammar) -> dict[int, list[Repair]]:
    """Return the repairs by the index of their word. ``words`` are the braces of a file, and the first word of each statement."""
    best = _try_repairs(words, grammar, ())
    for allowed in _REPAIR_SETS:
        if not any(best.errors):  # nearly every file ends here at once, and is read once
            break
        attempt = _try_repairs(words, grammar, allowed)
        if attempt.errors < best.errors:
            best = attempt
    return best.repairs


def _try_repairs(words: Sequence[str], grammar: Grammar, allowed: Collection[Repair]) -> _Attempt:
    """Simulate the parser, and apply each ``allowed`` repair wherever it fits."""
    attempt = _Attempt()
    blocks = [grammar]  # the grammars of the open blocks, the innermost last
    inner: Grammar | None = None  # the grammar of the block that a "{" would open here
    for index, (word, following) in enumerate(zip(words, (*words[1:], ""), strict=False)):
        if len(blocks) > MAX_BLOCK_DEPTH:
            return _Attempt(unmatched=len(words))  # no real configuration is nested this deeply
        if word is OPEN and inner is None and Repair.IGNORE in allowed:
            attempt.repairs[index] = [Repair.IGNORE]
        elif word is OPEN:
            attempt.misplaced += inner is None
            blocks.append(inner or {})
        elif word is CLOSE and len(blocks) > 1:
            blocks.pop()
        elif word is CLOSE:
            attempt.unmatched += 1
        elif following is OPEN:  # a keyword with a block
            if Repair.CLOSE_BEFORE in allowed and word not in blocks[-1] and (count := _levels_out(word, blocks)):
                attempt.repairs[index] = [Repair.CLOSE_BEFORE] * count
                del blocks[-count:]
            inner = blocks[-1].get(word, {})  # an unknown keyword is ignored with its block
            continue
        elif (block := blocks[-1].get(word)) is not None:  # a keyword that should have one
            if Repair.OPEN_AFTER in allowed and _begins(following, block, blocks[-1]):
                attempt.repairs[index] = [Repair.OPEN_AFTER]
                blocks.append(block)
            else:
                attempt.misplaced += 1
        inner = None
    attempt.unmatched += len(blocks) - 1
    return attempt


def _levels_out(keyword: str, blocks: Sequence[Grammar]) -> int:
    """Return how many blocks must end before ``keyword`` can open its own; 0 if it can in none of them."""
    return next((count for count, block in enumerate(reversed(blocks)) if block.get(keyword) is not None), 0)


def _begins(word: str, block: Grammar, outer: Grammar) -> bool:
    """Whether ``word`` can be the first word of ``block``, which is inside ``outer``."""
    return word in block or word not in outer
