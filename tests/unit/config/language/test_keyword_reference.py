"""The output of ``relevo explain`` for keywords and timers."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from relevo.cli.explain import explain
from relevo.config import compile_text
from relevo.config.language.keepalived_keywords import KEEPALIVED_KEYWORDS
from relevo.config.language.keyword_reference import explain as entries_of
from relevo.observe.failover_timing import timers

MASTER = Path(__file__).parents[4] / "examples" / "two-node-nat" / "master.conf"


def run(*options: str):
    return CliRunner().invoke(explain, options)


def test_every_keyword_of_keepalived_is_explained_with_its_meaning_and_release():
    for word in {word for words in KEEPALIVED_KEYWORDS.values() for word in words}:
        found = entries_of(word)
        assert found, word
        assert all(entry.meaning for entry in found)
        assert any(entry.since for entry in found)


def test_blocks_with_identical_entries_are_listed_together():
    out = run("delay_loop").output
    assert out.count("delay_loop N\n") == 4
    assert (
        "context   in AGENT_CHECK, DNS_CHECK, HTTP_GET, MISC_CHECK, MYSQL_CHECK, PGSQL_CHECK, PING_CHECK, REDIS_CHECK, "
        "SMTP_CHECK, SSL_GET, TCP_CHECK, UDP_CHECK" in out
    )
    assert "default   the value of virtual_server.delay_loop, else 60" in out


def test_keyword_without_effect_shows_the_reason():
    assert "support   no effect: " in run("vrrp_netlink_cmd_rcv_bufs").output


def test_unknown_keyword_gets_a_suggestion():
    found = run("priorty")
    assert (found.exit_code, found.stdout) == (1, "")
    assert "did you mean priority" in found.stderr


def test_the_json_has_every_field():
    (entry,) = msgspec.json.decode(run("-j", "virtual_router_id").stdout)
    assert (entry["block"], entry["keyword"], entry["limits"]) == ("vrrp_instance", "virtual_router_id", "1..255")


@pytest.mark.parametrize(
    ("body", "crash", "stop"),
    [
        ("priority 150\nadvert_int 1", 3 + 106 / 256, 106 / 256),
        ("priority 100\nadvert_int 1", 3 + 156 / 256, 156 / 256),
        ("version 3\npriority 100\nadvert_int 0.1", 0.3 + 15.6 / 256, 15.6 / 256),
        ("priority 100\nadvert_int 2\ndown_timer_adverts 2", 4 + 156 / 256, 156 / 256),
    ],
)
def test_crash_is_detected_after_the_master_down_interval(body, crash, stop):
    text = f"vrrp_instance V {{\ninterface eth0\nvirtual_router_id 1\n{body}\nvirtual_ipaddress {{\n10.0.0.1\n}}\n}}\n"
    (found,) = timers(compile_text(text, "f").configuration)
    times = {timer.what: timer.after_s for timer in found.timers}
    assert times["crash detection by VRRP"] == pytest.approx(crash)
    assert times["takeover after a clean shutdown"] == pytest.approx(stop)


def test_timers_use_the_slowest_check_of_a_virtual_server():
    out = run("--timers", str(MASTER)).output
    assert "crash detection by VRRP                         within    3.41 s = 3 * advert_int 1 + skew time" in out
    assert "server removal, no response (TCP_CHECK)         within   37.00 s" in out


def test_a_missing_file_is_an_error():
    found = run("--timers", "/nope/file")
    assert (found.exit_code, found.stdout) == (4, "")
