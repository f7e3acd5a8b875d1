"""Generated packet sequences on generated hosts give the same results as IPVS (``tests/interop/packet_differential``)."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import pytest

from tests.conftest import program
from tests.interop.packet_differential.compare import Ipvs, compare_seeds
from tests.interop.packet_differential.known_differences import KNOWN_DIFFERENCES
from tests.scale import sized

DIFFERENCES = Path(__file__).parents[2] / "docs" / "reference" / "keepalived-differences.md"


@pytest.mark.slow
@pytest.mark.usefixtures("ebpf", "modprobe")
def test_clients_and_servers_receive_the_same_packets_as_with_ipvs() -> None:
    program("iptables-legacy")
    if os.geteuid() != 0:
        pytest.skip("not root: user-mode Linux would have only this user's access to the files")
    hosts, dialogues = sized((range(4, 8), 50), (range(500), 20))
    with contextlib.closing(Ipvs(program("linux.uml"))) as ipvs:
        report = compare_seeds(ipvs, hosts, dialogues, max_kinds=1)
    assert not report.unexpected, f"\n{report}"
    assert report.steps > 10 * report.scenarios, f"too little was compared: {report}"


def test_every_known_difference_is_documented() -> None:
    rows = {line.split(" | ")[0].removeprefix("| ") for line in DIFFERENCES.read_text().splitlines()}
    assert [reason.row for reason in KNOWN_DIFFERENCES if reason.row not in rows] == []
