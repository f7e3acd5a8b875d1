"""Relevo and keepalived on one LAN: each program takes over from the other and is preempted by it."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conftest import program
from tests.interop.pair import AH, HMAC, PASS, VIP, VrrpPair
from tests.scale import cell
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

REJECTIONS = re.compile(r"invalid|mismatch|incorrect|bad |ignor|drop|wrong|unexpected|malformed|expected|unknown|error", re.I)
"""Words that appear in keepalived's log lines about a rejected advert."""
HARMLESS = re.compile(
    r"Assigned address|SECURITY VIOLATION|Command line|script|Unable to (access|open)|Warning - .*not running"
    r"|dropping priv|Error \d+ \(.*\) sending",  # keepalived sends while its link is down
    re.I,
)

KINDS = {
    "v2": {"version": 2, "interval": 1},
    "v2-pass": {"version": 2, "interval": 1, "more": PASS},
    "v2-ah": {"version": 2, "interval": 1, "more": AH},
    "v2-ah-unicast": {"version": 2, "interval": 1, "more": AH, "unicast": True},
    "v3": {"version": 3, "interval": 0.1},
    "v3-unicast": {"version": 3, "interval": 0.1, "unicast": True},
    "v3-ipv6": {"version": 3, "interval": 0.1, "ipv6": True},
    "v2-vmac": {"version": 2, "interval": 1, "more": "use_vmac"},
    "v3-vmac-base": {"version": 3, "interval": 0.1, "more": "use_vmac\n    vmac_xmit_base"},
    "v3-ipv6-vmac": {"version": 3, "interval": 0.1, "ipv6": True, "more": "use_vmac"},
    "v3-ipv6-unicast": {"version": 3, "interval": 0.1, "ipv6": True, "unicast": True},
    "v2-hmac": {"version": 2, "interval": 1, "more": HMAC},
    "v3-hmac-unicast": {"version": 3, "interval": 0.1, "more": HMAC, "unicast": True},
    "v3-ipv6-hmac": {"version": 3, "interval": 0.1, "ipv6": True, "more": HMAC},
    "v3-vmac-vip-as-source": {"version": 3, "interval": 0.1, "more": f"use_vmac\n    mcast_src_ip {VIP.partition('/')[0]}"},
}


def version_of(keepalived: str) -> tuple[int, ...]:
    """Return the version of an installed keepalived."""
    process = subprocess.run([keepalived, "--version"], capture_output=True, text=True, check=False)
    found = re.search(r"Keepalived v(\d+)\.(\d+)", process.stderr + process.stdout)
    assert found, process
    return (int(found[1]), int(found[2]))


PROGRAMS = [("relevo", "keepalived"), ("keepalived", "relevo")]


@pytest.fixture(
    params=[
        pytest.param((kind, order), id=f"{kind}-{order[0]}-over-{order[1]}", marks=cell(row, column))
        for column, order in enumerate(PROGRAMS)
        for row, kind in enumerate(KINDS)
    ]
)
def pair(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[VrrpPair]:
    name, programs = request.param
    kind, keepalived = KINDS[name], program("keepalived")
    if kind.get("more") == HMAC and version_of(keepalived) < (2, 4):
        pytest.skip("keepalived has auth_hmac since 2.4")
    with VrrpPair(tmp_path, programs, **kind) as pair:
        yield pair


def test_takeover_and_preemption_work_between_relevo_and_keepalived(pair: VrrpPair) -> None:
    high, low = pair.nodes
    low.start()
    pair.wait_for_holder(low, 12)
    high.start()
    pair.wait_for_holder(high, 12)  # the lower-priority node became backup
    refused = {**high.refused(), **low.refused()}
    pair.crash(high)
    pair.wait_for_holder(low, 12)  # takeover after the master down timer
    pair.revive(high)
    pair.wait_for_holder(high, 12)
    high.stop()
    elapsed = wait_until(low.has_vip, 3, pair.logs, interval_s=0.01)  # takeover on priority 0, before the timer expires
    assert elapsed < 1.5, f"the priority 0 advert had no effect: {elapsed:.2f} s"
    refused |= low.refused()
    assert refused == {}, pair.logs()
    for node in pair.nodes:
        if node.runs_keepalived:
            lines = node.log().splitlines()
            assert lines, "keepalived logged nothing"
            rejections = [line for line in lines if REJECTIONS.search(line) and not HARMLESS.search(line)]
            assert rejections == [], pair.logs()
