"""Reports a keyword that its block does not have, and suggests the intended one.

In order of certainty: a keyword removed from keepalived, an old spelling, a keyword of another block, and a similar word.
"""

from __future__ import annotations

from difflib import get_close_matches
from typing import Any, Final

from relevo.config.language.keepalived_keywords import REMOVED
from relevo.config.language.registry import BLOCKS, Block, Keyword, Standing
from relevo.config.text.diagnostics import Findings, Severity
from relevo.config.text.tree import Statement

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


def report_unknown(block: Block, statement: Statement, findings: Findings) -> None:
    """Report a statement whose keyword ``block`` does not have."""
    word = statement.keyword
    where = _named([block.name])
    behind = " with its block" if statement.block is not None else ""
    homes = _homes(word)
    alias = next((row.alias_of for row in homes.values() if row.alias_of in block.table), "")
    message = f"unknown keyword '{word}' {where}: ignored{behind}"
    if word in REMOVED:
        message, hint = f"keyword '{word}' is ignored: {REMOVED[word]}", "remove the line"
    elif not block.name and word in _OTHER_FILES:
        hint = _OTHER_FILES[word]
    elif alias:
        hint = f"write '{alias}'"
    elif homes:
        message = f"keyword '{word}' does not belong {where}: ignored{behind}"
        hint = f"it belongs {_named(list(homes))}"
    else:
        near = _nearest(block, word) if len(findings) < MAX_GUESSES else []
        hint = f"did you mean '{near[0]}'?" if near else "see relevo.conf(5)"
    findings.add(Severity.WARNING, statement.place(), message, hint, word)


def _homes(word: str) -> dict[str, Keyword[Any]]:
    """Return the blocks that have a keyword, each with its declaration."""
    return {name: block.table[word] for name, block in BLOCKS.items() if word in block.table}


def _named(blocks: list[str]) -> str:
    return " or ".join(sorted(f"in '{block}'" if block else "outside any block" for block in blocks))


def _nearest(block: Block, word: str) -> list[str]:
    """Return at most one similar keyword: the only one with this prefix, else the closest, preferring supported keywords."""
    works = [row.name for row in block.keywords if row.standing is Standing.WORKS]
    begun = [name for name in works if name.startswith(word)]
    if len(begun) == 1:
        return begun
    near = get_close_matches(word, works, n=1, cutoff=0.75)
    return near or get_close_matches(word, block.table, n=1, cutoff=0.75)
