"""Fifteen common configuration mistakes: Relevo reports the position, the cause and a hint, and keepalived also reports each."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

from relevo.config import compile_text, render
from tests.conftest import program

INSTANCE = """\
vrrp_instance VI_1 {
    state BACKUP
    interface eth0
    virtual_router_id 51
    priority 100
    advert_int 1
    virtual_ipaddress {
        192.0.2.10/24
    }
}
"""
SERVICE = """\
virtual_server 192.0.2.10 80 {
    delay_loop 5
    lb_algo rr
    lb_kind NAT
    protocol TCP
    real_server 10.0.0.1 80 {
        TCP_CHECK {
        }
    }
}
"""


def instance(old: str, new: str) -> str:
    assert old in INSTANCE
    return INSTANCE.replace(old, new)


def service(old: str, new: str) -> str:
    assert old in SERVICE
    return SERVICE.replace(old, new)


class Mistake(NamedTuple):
    """A configuration with a mistake, the start of Relevo's diagnostic, and keepalived's message for the same mistake."""

    text: str
    ours: str
    theirs: str


MISTAKES = {
    "a misspelt keyword": Mistake(
        instance("priority 100", "priorty 100"),
        "5:5: warning: unknown keyword 'priorty' in 'vrrp_instance': ignored",
        "Line 5) Unknown keyword 'priorty'",
    ),
    "a missing closing brace": Mistake(
        instance("        192.0.2.10/24\n    }\n", "        192.0.2.10/24\n"),
        "7:5: error: block 'virtual_ipaddress' is never closed",
        "There are 1 missing '}'s",
    ),
    "a keyword in the wrong block": Mistake(
        service("        TCP_CHECK {\n", "        lb_algo wrr\n        TCP_CHECK {\n"),
        "7:9: warning: keyword 'lb_algo' does not belong in 'real_server': ignored",
        "Line 7) Unknown keyword 'lb_algo'",
    ),
    "a keyword without its value": Mistake(
        instance("priority 100", "priority"),
        "5:5: missing: 'priority' needs a priority",
        "Line 5) *** Configuration line starting `priority` is missing a parameter",
    ),
    "a number out of range": Mistake(
        instance("virtual_router_id 51", "virtual_router_id 256"),
        "4:23: error: 256 is out of range",
        "Line 4) number '256' outside range [1, 255]",
    ),
    "an invalid address": Mistake(
        instance("192.0.2.10/24", "192.0.2.300/24"),
        "8:9: error: '192.0.2.300' is not an IP address",
        "Line 8) VRRP parsed invalid IP 192.0.2.300/24. skipping IP",
    ),
    "an instance without its virtual_router_id": Mistake(
        instance("    virtual_router_id 51\n", ""),
        "1:15: error: vrrp_instance 'VI_1' has no virtual_router_id: ignored",
        "(VI_1) the virtual router id must be set",
    ),
    "a password that is too long": Mistake(
        instance(
            "    advert_int 1\n",
            "    advert_int 1\n    authentication {\n        auth_type PASS\n        auth_pass averylongpassword\n    }\n",
        ),
        "9:19: warning: only the first 8 bytes of auth_pass are used",
        "Line 9) Truncating auth_pass to 8 characters",
    ),
    "an undeclared track_script": Mistake(
        instance("    advert_int 1\n", "    advert_int 1\n    track_script {\n        chk_web\n    }\n"),
        "8:9: error: track_script 'chk_web' is not declared: ignored",
        "Line 8) (VI_1) track script chk_web not found, ignoring",
    ),
    "an unterminated quote": Mistake(
        'global_defs {\n    router_id "lb1\n}\n' + INSTANCE,
        "2:15: warning: quote is never closed",
        "Line 2) Unterminated quote 'router_id \"lb1'",
    ),
    "a duplicate virtual_router_id": Mistake(
        INSTANCE + INSTANCE.replace("VI_1", "VI_2").replace(".10/", ".11/"),
        "14:23: error: virtual_router_id 51 is already used by 'VI_1' on the same interface",
        "VI_1 and VI_2 both use VRID 51 with IPv4 on interface eth0",
    ),
    "an unreachable quorum": Mistake(
        service("    protocol TCP\n", "    protocol TCP\n    quorum 3\n"),
        "6:12: warning: quorum 3 exceeds the total weight 1: 1 is used",
        "exceeds total weight of real servers 1, reducing quorum to 1",
    ),
    "an unknown scheduler": Mistake(
        service("lb_algo rr", "lb_algo leastconn"),
        "3:13: error: 'leastconn' is not a scheduler",
        "Line 3) Invalid lvs_scheduler 'leastconn' - ignoring",
    ),
    "a sub-second interval with VRRP version 2": Mistake(
        instance("advert_int 1", "advert_int 0.1"),
        "6:16: warning: VRRPv2 cannot encode an advert interval of 0.1 s: 1 s is used",
        "(VI_1) VRRPv2 advertisement interval 0.100000s must be an integer. rounding",
    ),
    "nopreempt on a node that starts as MASTER": Mistake(
        instance("state BACKUP\n", "state MASTER\n    nopreempt\n"),
        "3:5: warning: nopreempt has no effect with state MASTER: ignored",
        "(VI_1) Warning - nopreempt will not work with initial state MASTER - clearing",
    ),
}


@pytest.mark.parametrize("mistake", MISTAKES.values(), ids=MISTAKES)
def test_diagnostic_has_position_cause_and_hint(mistake: Mistake) -> None:
    result = compile_text(mistake.text, "keepalived.conf")
    rendered = [render(diagnostic, result.sources) for diagnostic in result.diagnostics]
    (message,) = [diagnostic for diagnostic in rendered if diagnostic.startswith(f"keepalived.conf:{mistake.ours}")]
    assert re.search(r"^ +\| +\^+$", message, re.M), "the diagnostic does not underline the token"
    assert "      = hint: " in message


@pytest.mark.parametrize("mistake", MISTAKES.values(), ids=MISTAKES)
def test_keepalived_reports_the_same_mistake(mistake: Mistake, tmp_path: Path, lone_host: None) -> None:
    (tmp_path / "keepalived.conf").write_text(mistake.text)
    command = [program("keepalived"), "-t", "-f", "keepalived.conf"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert mistake.theirs in done.stdout + done.stderr
