"""What was probably meant by a keyword that its block does not have.

In the order of certainty: a keyword that keepalived has dropped, an old spelling, a keyword of another block, and a similar word.
"""

from __future__ import annotations

from difflib import get_close_matches
from typing import Any, Final

from relevo.config.language.keepalived_keywords import REMOVED
from relevo.config.language.registry import BLOCKS, Block, Keyword, Standing
from relevo.config.text.diagnostics import Findings, Severity
from relevo.config.text.tree import Statement

MAX_GUESSES: Final = 500
"""Findings after which "did you mean" stops: a guess costs a millisecond, and such a file is no configuration."""

_OTHER_FILES: Final = {
    **dict.fromkeys(
        ("frontend", "backend", "listen", "defaults"), "this seems to be HAProxy's file: Relevo reads keepalived.conf"
    ),
    **dict.fromkeys(("-A", "-a", "ipvsadm"), "this seems to be a table of ipvsadm -S: relevo ipvsadm -R reads that"),
}
"""Words outside any block by which the file of another program is known."""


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
    """Return the blocks that have a keyword, with its row there."""
    return {name: block.table[word] for name, block in BLOCKS.items() if word in block.table}


def _named(blocks: list[str]) -> str:
    return " or ".join(sorted(f"in '{block}'" if block else "outside any block" for block in blocks))


def _nearest(block: Block, word: str) -> list[str]:
    """Return at most one similar keyword: the one that begins with the word, else one that works."""
    works = [row.name for row in block.keywords if row.standing is Standing.WORKS]
    begun = [name for name in works if name.startswith(word)]
    if len(begun) == 1:
        return begun
    near = get_close_matches(word, works, n=1, cutoff=0.75)
    return near or get_close_matches(word, block.table, n=1, cutoff=0.75)
