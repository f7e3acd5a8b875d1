"""Malformed numbers after every keyword and each of its options must cause diagnostics, never an exception."""

from __future__ import annotations

import re
from contextlib import suppress
from itertools import product

import pytest

from relevo.config import Diagnostics, compile_text
from relevo.config.language.argument_cursor import Cursor, Rejected
from relevo.config.root_block import ROOT
from relevo.config.text.parse_tree import parse
from relevo.config.tools.generate_peer_config import generate_peer
from tests.unit.config.keyword_usage import blocks

NUMBERS = ("9" * 5000, "٣", "1_000", "0x1", "-1", "1e400")
"""Unlike C, Python has a limit of 4300 digits, and accepts non-ASCII digits and underscores."""
BEFORE = ("", "10.0.0.1", "eth0", "1")
KEYWORDS = [(block, row) for block in blocks(ROOT) for row in block.keywords]


@pytest.mark.parametrize(("block", "row"), KEYWORDS, ids=[f"{block.name}.{row.name}" for block, row in KEYWORDS])
def test_malformed_number_raises_no_exception(block, row):
    for first, option, number in product(BEFORE, ("", *re.findall(r"\b[a-z][\w-]+", row.argument.syntax)), NUMBERS):
        line = f"{first} {option} {number}"
        text = f"{row.name} {{\n{line}\n}}" if row.argument.takes_block else f"{row.name} {line}"
        diagnostics = Diagnostics()
        (statement,) = parse(text, "f", lambda pattern, including: [], diagnostics).statements
        with suppress(Rejected):
            row.argument.read(Cursor(statement, diagnostics))


def test_non_ascii_digits_are_not_a_prefix_length():
    text = "vrrp_instance V {\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {\n10.0.0.1/٣\n}\n}"
    assert compile_text(text, "f").configuration.vrrp_instances[0].addresses[0].prefix_length == 32


def test_peer_file_is_generated_despite_a_huge_priority():
    generate_peer(f"vrrp_instance V {{\npriority {'9' * 5000}\n}}", "f")
