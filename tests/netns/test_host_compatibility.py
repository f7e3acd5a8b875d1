"""Host rules that a data plane bypasses are reported by check, doctor, status and the log."""

from __future__ import annotations

import pytest

from tests.support.site import Node
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("lone_host")]

CONF = """
global_defs {{
    data_plane {plane}
}}
virtual_server 127.0.8.1 80 {{
    protocol TCP
    lb_kind NAT
    real_server 127.0.8.2 80 {{
    }}
}}
"""
RULES = """
table ip guard {
    chain forward {
        type filter hook forward priority 0
        ip saddr 203.0.113.9 drop
    }
}
"""
EXPECTED_WORDS = ("forward hook", "fwmark")


@pytest.mark.parametrize("plane", ["ebpf", "proxy"])
def test_bypassed_rules_are_reported_by_check_doctor_status_and_log(node: Node, ebpf: None, plane: str) -> None:
    node.host.run("nft", "-f", "-", stdin=RULES)
    node.host.ip("rule add fwmark 9 lookup 77")
    node.start_with(CONF.format(plane=plane))
    wait_until(lambda: node.command("status").returncode == 0, 20, "the daemon responds")
    wait_until(lambda: "limitation: " in node.command("status").stdout, 10, "status shows the data plane")
    outputs = {
        "check": node.host.run("sh", "-c", '"$@" 2>&1 || true', "sh", *node.program, "check", str(node.file)),
        "doctor": node.host.run("sh", "-c", '"$@" || true', "sh", *node.program, "doctor"),
        "status": node.command("status").stdout,
        "log": node.log(),
    }
    node.command("stop")  # a signal would keep the table for the next start
    assert {place: [word for word in EXPECTED_WORDS if word not in text] for place, text in outputs.items()} == {
        place: [] for place in outputs
    }
