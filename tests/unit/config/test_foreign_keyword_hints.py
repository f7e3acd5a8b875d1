"""Hints for the keywords and configuration files of other programs."""

import pytest

from relevo.config import compile_text


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("virtual_server 192.0.2.1 80 {\nlb_algo leastconn\n}\n", "write wlc, or lc without weights"),
        ("virtual_server 192.0.2.1 80 {\nlvs_sched roundrobin\n}\n", "write wrr, or rr without weights"),
        ("global\n  daemon\nbackend web\n  server a 10.0.0.1:80 check\n", "an HAProxy configuration"),
        ("-A -t 192.0.2.1:80 -s rr\n", "relevo ipvsadm -R"),
    ],
)
def test_hint_names_the_relevo_equivalent(text: str, hint: str) -> None:
    assert sum(hint in diagnostic.hint for diagnostic in compile_text(text, "file").diagnostics) == 1


def test_haproxy_keyword_inside_a_block_gets_no_file_format_hint() -> None:
    assert not any(
        "HAProxy" in diagnostic.hint for diagnostic in compile_text("global_defs {\nbackend a\n}\n", "file").diagnostics
    )
