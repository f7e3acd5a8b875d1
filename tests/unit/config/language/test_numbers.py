"""What looks like a number and is none, behind every keyword and each option of its syntax: findings, and no exception."""

from __future__ import annotations

import re
from contextlib import suppress
from itertools import product

import pytest

from relevo.config import Findings, compile_text
from relevo.config.language.cursor import Cursor, Rejected
from relevo.config.root import ROOT
from relevo.config.text.tree import parse
from relevo.config.tools.pair import peer_of
from tests.unit.config.test_corpus import blocks

NUMBERS = ("9" * 5000, "٣", "1_000", "0x1", "-1", "1e400")
"""Python has a limit of 4300 digits, and reads digits of all scripts and underscores. C does not."""
BEFORE = ("", "10.0.0.1", "eth0", "1")
ROWS = [(block, row) for block in blocks(ROOT) for row in block.keywords]


@pytest.mark.parametrize(("block", "row"), ROWS, ids=[f"{block.name}.{row.name}" for block, row in ROWS])
def test_a_number_that_is_none_raises_nothing(block, row):
    for first, option, number in product(BEFORE, ("", *re.findall(r"\b[a-z][\w-]+", row.argument.syntax)), NUMBERS):
        line = f"{first} {option} {number}"
        text = f"{row.name} {{\n{line}\n}}" if row.argument.takes_block else f"{row.name} {line}"
        findings = Findings()
        (statement,) = parse(text, "f", lambda pattern, including: [], findings).statements
        with suppress(Rejected):
            row.argument.read(Cursor(statement, findings))


def test_digits_of_another_script_are_no_prefix_length():
    text = "vrrp_instance V {\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {\n10.0.0.1/٣\n}\n}"
    assert compile_text(text, "f").configuration.vrrp_instances[0].addresses[0].prefix_length == 32


def test_the_file_of_the_peer_is_made_of_any_priority():
    peer_of(f"vrrp_instance V {{\npriority {'9' * 5000}\n}}", "f")
