"""Numbers have a range, and a malformed one after any keyword or option causes a diagnostic, never an exception."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from itertools import product

import pytest

from relevo.config import Compiled, Diagnostics
from relevo.config.language.argument_cursor import Cursor, Rejected
from relevo.config.language.keyword_reference import blocks
from relevo.config.text.parse_tree import parse
from relevo.config.tools.generate_peer_config import generate_peer
from tests.unit.config.compile_shortcuts import out_of_range, with_globals, with_instance, with_server, with_service

NUMBERS = ("9" * 5000, "٣", "1_000", "0x1", "-1", "1e400")
"""Unlike C, Python has a limit of 4300 digits, and accepts non-ASCII digits and underscores."""
BEFORE = ("", "10.0.0.1", "eth0", "1")
KEYWORDS = [(block, row) for block in blocks() for row in block.keywords]


@pytest.mark.parametrize(("block", "row"), KEYWORDS, ids=[f"{block.name}.{row.name}" for block, row in KEYWORDS])
def test_malformed_number_raises_no_exception(block, row):
    for first, option, number in product(BEFORE, ("", *re.findall(r"\b[a-z][\w-]+", row.argument.syntax)), NUMBERS):
        line = f"{first} {option} {number}"
        text = f"{row.name} {{\n{line}\n}}" if row.argument.takes_block else f"{row.name} {line}"
        diagnostics = Diagnostics()
        (statement,) = parse(text, "f", lambda pattern, including: [], diagnostics).statements
        with suppress(Rejected):
            row.argument.read(Cursor(statement, diagnostics))


def with_check(kind: str) -> Callable[[str], Compiled]:
    return lambda line: with_server(f"{kind} {{\n{line}\n}}")


def with_global_vrrp(line: str) -> Compiled:
    return with_globals(f"vrrp_{line}")


VRRP, POOL = (with_instance, with_global_vrrp), (with_service, with_server)
HTTP = (with_check("HTTP_GET"), with_check("SSL_GET"))
CHECKS = (with_check("TCP_CHECK"), *HTTP)


@pytest.mark.parametrize(
    ("places", "keyword", "low", "high", "step"),
    [
        ([with_globals], "smtp_connect_timeout", 0, 4294, 1),
        ([with_globals], "script_timeout", 0, 3600, 0.01),
        ([with_globals], "vrrp_garp_interval", 0, 4294, 1),
        ([with_globals], "vrrp_rt_priority", -(2**31), 2**31 - 1, 1),
        (VRRP, "version", 2, 3, 1),
        (VRRP, "down_timer_adverts", 1, 100, 1),
        (VRRP, "garp_master_delay", 0, 4294, 1),
        (VRRP, "garp_master_repeat", 0, 2**32 - 1, 1),
        (VRRP, "garp_master_refresh", 0, 2**32 - 1, 1),
        (VRRP, "garp_master_refresh_repeat", 0, 2**32 - 1, 1),
        (VRRP, "garp_lower_prio_delay", 0, 4294, 1),
        (VRRP, "garp_lower_prio_repeat", 0, 2**31 - 1, 1),
        ([with_instance], "virtual_router_id", 1, 255, 1),
        ([with_instance], "priority", 1, 255, 1),
        ([with_instance], "advert_int", 0.01, 255, 0.001),
        ([with_instance], "preempt_delay", 0, 1000, 0.5),
        ([with_instance], "vrrp_transport udp", 1, 65535, 1),
        ([with_service], "weight", 1, 2**31 - 1, 1),
        ([with_service], "persistence_timeout", 0, 2678400, 1),
        ([with_service], "quorum", 0, 2**32 - 1, 1),
        ([with_service], "hysteresis", 0, 2**32 - 1, 1),
        ([with_service], "sorry_server 10.0.0.9", 0, 65535, 1),
        ([with_server], "weight", 0, 2**31 - 1, 1),
        ([with_server], "uthreshold", 0, 2**32 - 1, 1),
        ([with_server], "lthreshold", 0, 2**32 - 1, 1),
        (POOL, "retry", 1, 2**32 - 1, 1),
        (POOL + CHECKS, "delay_before_retry", 0, 31 * 86400, 0.5),
        (POOL + CHECKS, "warmup", 0, 31 * 86400, 0.5),
        (POOL + CHECKS, "connect_timeout", 0.001, 4294.967, 0.0005),
        (POOL + CHECKS, "delay_loop", 0.001, 31 * 86400, 0.0005),
        (CHECKS, "retry", 0, 2**32 - 1, 1),
        (CHECKS, "connect_port", 1, 65535, 1),
        (CHECKS, "bind_port", 1, 65535, 1),
        (HTTP, "nb_get_retry", 0, 2**32 - 1, 1),
    ],
)
def test_numeric_keywords_enforce_their_range(places, keyword, low, high, step):
    for compile_with in places:
        values = (low - step, low, high, high + step)
        assert [out_of_range(compile_with(f"{keyword} {value}")) for value in values] == [True, False, False, True]


def test_peer_file_is_generated_despite_a_huge_priority():
    generate_peer(f"vrrp_instance V {{\npriority {'9' * 5000}\n}}", "f")
