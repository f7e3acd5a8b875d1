"""Generated packet sequences on generated hosts give the same results as IPVS (``tests/interop/packet_differential``)."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import pytest
from scapy.layers.inet import IP, TCP, UDP
from scapy.packet import Raw

from tests.conftest import program
from tests.interop.packet_differential import offloads
from tests.interop.packet_differential.compare import Ipvs, Report, compare, compare_batches, random_batches
from tests.interop.packet_differential.examples import EXAMPLES, HOST
from tests.interop.packet_differential.known_differences import Known
from tests.interop.packet_differential.packets import replace_addresses
from tests.interop.packet_differential.player import Batch
from tests.scale import sized

DIFFERENCES = Path(__file__).parents[2] / "docs" / "reference" / "keepalived-differences.md"
PARTS = sized([range(4, 8)], [range(first, first + 25) for first in range(0, 500, 25)])


@pytest.fixture
def ipvs(ebpf, modprobe):
    program("iptables-legacy")
    if os.geteuid() != 0:
        pytest.skip("not root: user-mode Linux would have only this user's access to the files")
    program("linux.uml")
    with contextlib.closing(Ipvs()) as started:
        yield started


@pytest.mark.slow
@pytest.mark.parametrize("hosts", PARTS, ids=lambda hosts: f"{hosts[0]}-{hosts[-1]}")
def test_clients_and_servers_receive_the_same_packets_as_with_ipvs(ipvs, check_usage, hosts) -> None:
    report = compare_batches(ipvs, random_batches(hosts, sized(50, 20)), max_kinds=1)
    assert not report.unexpected, f"\n{report}"
    assert report.steps > 10 * report.usage.cases, f"too little was compared: {report}"
    check_usage(report.usage)


@pytest.mark.slow
def test_every_known_difference_applies_to_its_example_and_hides_no_other_difference(ipvs, check_usage) -> None:
    results = ipvs.run_both(Batch(HOST, list(EXAMPLES.values())))
    assert set(EXAMPLES) == set(Known)
    usage = Report().usage
    for (name, scenario), (expected, ours) in zip(EXAMPLES.items(), results, strict=True):
        difference, known = compare(HOST, scenario, expected, ours)
        assert difference is None, f"\n{difference}"
        assert name in known
        usage.add_case(known)
        for at in range(len(ours)):  # an additional packet in each step, and an additional entry in the table
            falsified = [*ours[:at], sorted([*ours[at], ours[-1][0]]), *ours[at + 1 :]]
            assert compare(HOST, scenario, expected, falsified)[0].at == at
    check_usage(usage)


def test_every_known_difference_is_documented() -> None:
    rows = {line.split(" | ")[0].removeprefix("| ") for line in DIFFERENCES.read_text().splitlines()}
    assert set(Known) <= rows


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("[fd00::1]:2013 > [fd00::1]:20136", "10.7.0.2:7 > [fd00::1]:20136"),
        ('"fd00::11", "fd00::110", [fd00::11]:80', '"10.2.0.11", "fd00::110", 10.2.0.11:80'),
        ("10.2.0.11:80 110.2.0.11", "[fd00::11]:80 110.2.0.11"),
    ],
)
def test_comparison_replaces_only_whole_addresses_and_ports(text: str, expected: str) -> None:
    assert replace_addresses(text, {"[fd00::1]:2013": "10.7.0.2:7", "fd00::11": "10.2.0.11", "10.2.0.11": "fd00::11"}) == expected


@pytest.mark.parametrize("transport", [TCP, UDP])
def test_network_card_model_writes_a_zero_checksum_as_a_sender_does(transport) -> None:
    headers = IP(src="10.2.0.1", dst="10.2.0.12") / transport(sport=40000, dport=8000)
    checksum = IP(bytes(headers / Raw(bytes(2))))[transport].chksum
    packet = headers / Raw(checksum.to_bytes(2))  # with this payload, the checksum is zero
    ((header, merged),) = offloads.merge([packet])
    ethernet = bytes(14)
    assert offloads.on_the_wire(header + ethernet + merged) == [ethernet + bytes(packet)]
