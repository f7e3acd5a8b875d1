"""Every block has an example in the module that declares it, and every example compiles."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from textwrap import dedent

import pytest

import relevo.config
from relevo.config import Diagnostics, Severity
from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import evaluate
from relevo.config.language.keyword_reference import blocks
from relevo.config.language.registry import Block
from relevo.config.root_block import ROOT
from relevo.config.text.parse_tree import Statement, parse
from tests.unit.config.keyword_usage import used

SOURCE = Path(relevo.config.__file__).parent
PACKAGES = ("bgp", "global_defs", "routes", "services", "trackers", "vrrp", "web")
ALL = {block.name: block for block in blocks()}


def examples() -> Iterator[tuple[str, str]]:
    """Yield the examples in comments and module docstrings, with the name of their file."""
    files = [path for directory in PACKAGES for path in (SOURCE / directory).rglob("*.py")]
    for file in sorted((*files, SOURCE / "language" / "no_effect_keywords.py")):
        text = file.read_text()
        in_docstring = re.findall(r"::\n\n((?:    .*\n|\n)+)", text.split('"""')[1])
        in_comments = re.findall(r"(?m)^#\n((?:#     .*\n)+)", text)
        for example in (*in_docstring, *(re.sub("(?m)^#", "", comment) for comment in in_comments)):
            yield file.relative_to(SOURCE).as_posix(), dedent(example)


def read(example: str) -> tuple[Block, list[Statement], Diagnostics]:
    """Read an example as the lines of the first block that has all its keywords."""
    diagnostics = Diagnostics()
    statements = parse(example, "example", lambda pattern, including: [], diagnostics).statements
    block = next((block for block in ALL.values() if all(each.keyword in block.table for each in statements)), ROOT)
    evaluate(statements, Fields(Cursor(statements[0], diagnostics), block))
    return block, statements, diagnostics


@pytest.mark.parametrize(("file", "example"), list(examples()))
def test_example_compiles_without_warnings(file, example):
    _, _, diagnostics = read(example)
    assert [diagnostic.message for diagnostic in diagnostics if diagnostic.severity is not Severity.NOTE] == []


def test_every_block_has_an_example():
    shown = set()
    for _, example in examples():
        block, statements, _ = read(example)
        for at, keyword in used(block, statements):
            inner = ALL[at].table[keyword].argument.block
            shown |= {inner.name} if inner is not None else set()
    assert ALL.keys() - shown - {""} == set()
