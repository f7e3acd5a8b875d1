"""The ``no_accept`` ruleset: its text, and loading it with nft."""

from __future__ import annotations

import asyncio
import json
from contextlib import closing

import pytest

from relevo.firewall import no_accept_rules
from relevo.firewall.no_accept_rules import ruleset
from relevo.host.network.netlink import NETFILTER, NetlinkSocket
from relevo.model.configuration import Firewall
from tests.conftest import program, shell


def test_empty_address_set_removes_the_table() -> None:
    assert ruleset(Firewall(), ()) == "table inet relevo\ndelete table inet relevo\n"


@pytest.mark.usefixtures("lone_host")
def test_ruleset_drops_only_packets_to_and_from_the_addresses() -> None:
    program("nft", no_accept_rules.DEFAULT_PATH)
    assert not asyncio.run(no_accept_rules.apply(Firewall("ha", -10, True), ("192.0.2.9", "192.0.2.10"), absent=("192.0.2.10",)))
    assert " ".join(shell("nft -s -y list ruleset").split()) == (
        "table inet ha { set ip_held { type ipv4_addr timeout 30s elements = { 192.0.2.9 } } "
        "set ip_added { type ipv4_addr timeout 3s } "
        "chain input { type filter hook input priority -10; policy accept; "
        "ip daddr @ip_held counter drop ip daddr @ip_added counter drop } "
        "chain output { type filter hook output priority -10; policy accept; "
        "ip saddr @ip_held counter drop ip saddr @ip_added counter drop } }"
    )


def test_neighbour_discovery_passes_before_ipv6_addresses_are_dropped() -> None:
    lines = ruleset(Firewall(), ("2001:db8::9",)).splitlines()
    rules = [line.strip() for line in lines if ("accept" in line and "icmpv6" in line) or "drop" in line]
    assert [rule.split()[0] for rule in rules] == ["icmpv6", "ip6", "ip6"] * 2


def test_table_name_with_injection_is_rejected() -> None:
    program("nft", no_accept_rules.DEFAULT_PATH)
    problem = asyncio.run(no_accept_rules.apply(Firewall('x { } ; add table inet evil"'), ("192.0.2.9",)))
    assert "is not a valid nftables table name" in problem


@pytest.mark.usefixtures("lone_host")
def test_ruleset_can_be_replaced_repeatedly() -> None:
    program("nft", no_accept_rules.DEFAULT_PATH)
    for addresses in (("192.0.2.9", "2001:db8::9"), ("192.0.2.8",), ("192.0.2.8",)):
        assert not asyncio.run(no_accept_rules.apply(Firewall(), addresses))
    listed = shell("nft -j list table inet relevo")
    objects = [next(iter(entry)) for entry in json.loads(listed)["nftables"]]
    assert objects.count("rule") == 4
    assert "192.0.2.8" in listed
    assert "192.0.2.9" not in listed
    assert not asyncio.run(no_accept_rules.apply(Firewall(), ()))
    assert "relevo" not in shell("nft list tables")


@pytest.mark.usefixtures("lone_host")
def test_elements_expire_unless_they_are_renewed_and_a_flush_is_detected() -> None:
    program("nft", no_accept_rules.DEFAULT_PATH)
    addresses = [f"192.0.2.{number}" for number in range(1, 200)] + ["2001:db8::9"]
    assert not asyncio.run(no_accept_rules.apply(Firewall(), addresses, absent=addresses[1:]))
    with closing(NetlinkSocket(NETFILTER)) as sock:
        no_accept_rules.keep_dropping(sock, Firewall(), addresses)
        assert shell("nft list table inet relevo").count("expires") == len(addresses)
        handles = no_accept_rules.installed_handles(sock, Firewall())
        no_accept_rules.keep_dropping(sock, Firewall(), addresses)
        assert no_accept_rules.installed_handles(sock, Firewall()) == handles != []
        shell("nft flush ruleset")
        with pytest.raises(OSError, match="No such file"):
            no_accept_rules.keep_dropping(sock, Firewall(), addresses)
        assert not no_accept_rules.installed_handles(sock, Firewall())
        assert not asyncio.run(no_accept_rules.apply(Firewall(), addresses))
        no_accept_rules.keep_dropping(sock, Firewall(), addresses)
