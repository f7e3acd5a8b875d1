"""Reports a keyword that its block does not have, and suggests the intended one.

In order of certainty: a keyword removed from keepalived, an old spelling, a keyword of another block, and a similar word.
"""

from __future__ import annotations

from difflib import get_close_matches
from typing import Any, Final

from relevo.config.language.keepalived_keywords import REMOVED
from relevo.config.language.registry import BLOCKS, Block, Keyword, SupportLevel
from relevo.config.text.diagnostics import Diagnostics, Loss, Severity
from relevo.config.text.parse_tree import Statement

MAX_GUESSES: Final = 500
"""Stop "did you mean" after this many diagnostics: each guess takes 1 ms, and such a file is not a configuration."""

_OTHER_FILES: Final = {
    **dict.fromkeys(
        ("frontend", "backend", "listen", "defaults"),
        "this looks like an HAProxy configuration; Relevo uses the keepalived.conf format",
    ),
    **dict.fromkeys(("-A", "-a", "ipvsadm"), "this looks like the output of 'ipvsadm -S'; load it with 'relevo ipvsadm -R'"),
}
"""Top-level words that identify another program's file format, with the hint for each."""


def report_unknown(block: Block, statement: Statement, diagnostics: Diagnostics) -> None:
    word = statement.keyword
    where = _describe_blocks([block.name])
    block_suffix = " with its block" if statement.block is not None else ""
    valid_blocks = _blocks_with(word)
    alias = next((keyword_def.alias_of for keyword_def in valid_blocks.values() if keyword_def.alias_of in block.table), "")
    message = f"unknown keyword '{word}' {where}: ignored{block_suffix}"
    loss = Loss.CERTAIN
    if word in REMOVED:
        message, hint = f"keyword '{word}' is ignored: {REMOVED[word]}", "remove the line"
        loss = Loss.POSSIBLE
    elif not block.name and word in _OTHER_FILES:
        hint = _OTHER_FILES[word]
    elif alias:
        hint = f"write '{alias}'"
    elif valid_blocks:
        message = f"keyword '{word}' does not belong {where}: ignored{block_suffix}"
        hint = f"it belongs {_describe_blocks(list(valid_blocks))}"
    else:
        near = _nearest(block, word) if len(diagnostics) < MAX_GUESSES else []
        hint = f"did you mean '{near[0]}'?" if near else "see relevo.conf(5)"
        if not near and statement.block is None:  # it may be a keyword of a later keepalived
            loss = Loss.POSSIBLE
    diagnostics.add(Severity.WARNING, statement.position(), message, hint, word, loss=loss)


def _blocks_with(word: str) -> dict[str, Keyword[Any]]:
    """Return the blocks that have a keyword, each with its declaration."""
    return {name: block.table[word] for name, block in BLOCKS.items() if word in block.table}


def _describe_blocks(blocks: list[str]) -> str:
    return " or ".join(sorted(f"in '{block}'" if block else "outside any block" for block in blocks))


def _nearest(block: Block, word: str) -> list[str]:
    """Return at most one similar keyword: the only one with this prefix, else the closest, preferring supported keywords."""
    supported = [keyword_def.name for keyword_def in block.keywords if keyword_def.support is SupportLevel.SUPPORTED]
    prefixed = [name for name in supported if name.startswith(word)]
    if len(prefixed) == 1:
        return prefixed
    near = get_close_matches(word, supported, n=1, cutoff=0.75)
    return near or get_close_matches(word, block.table, n=1, cutoff=0.75)
