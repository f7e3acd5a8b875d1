"""Compare the health of a node on the ipvs data plane with its clients' results, in a user-mode kernel."""

from __future__ import annotations

import sys

import pytest

from tests.support.kernel import CommandResult

SEEDS = "0 48 52 53 65"
"""Faults of routes, addresses and links. This kernel lacks the nftables families that the firewall faults need."""
OUTAGE_SEEDS = "1 9 19 41 51 65"
"""One client address, with faults on this node, behind it and at the servers."""


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.usefixtures("modprobe")
@pytest.mark.uml(
    "sh", "-c", f"modprobe -a ipv6 ip_vs && {sys.executable} -m tests.deployments.node_faults --ipvs --at-once 1 {SEEDS}"
)
def test_total_outages_on_ipvs_are_critical_and_named(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "5 of them with the injected cause" in ran.output, ran.output[-6000:]


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.usefixtures("modprobe")
@pytest.mark.uml(
    "sh",
    "-c",
    f"modprobe -a ipv6 ip_vs && {sys.executable} -m tests.deployments.node_faults --ipvs --outages --at-once 2 {OUTAGE_SEEDS}",
)
def test_outages_of_one_client_on_ipvs_are_blamed_on_the_right_party(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "6 of 6 outages name the right party" in ran.output, ran.output[-6000:]
