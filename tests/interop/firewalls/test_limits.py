"""A ruleset that cannot be read completely gives the answer "unknown"."""

from __future__ import annotations

import subprocess

import pytest

from relevo.config import compile_text
from relevo.firewall.conflicts import find_conflicts
from relevo.firewall.review import review_services
from relevo.host import libc
from relevo.host.network.netlink import NetlinkSocket
from relevo.wire.firewall import nftables
from relevo.wire.firewall.evaluate import Outcome
from tests.conftest import program, shell
from tests.forked import in_child

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("lone_host")]

SERVICE = "virtual_server 10.0.0.9 80 {\nprotocol TCP\nlb_kind DR\nreal_server 10.0.0.11 80 {\n}\n}\n"


@pytest.fixture(autouse=True)
def address(lone_host):
    shell("ip address add 10.0.0.1/24 dev eth0")


def load(rules: str, definitions: str = "") -> None:
    text = f"flush ruleset\ntable ip t {{\n{definitions}\nchain c {{\ntype filter hook input priority 0\n{rules}\n}}\n}}\n"
    subprocess.run([program("nft"), "-f", "-"], input=text, text=True, check=True)


def review():
    (result,) = review_services(compile_text(SERVICE, "file").configuration, "ipvs")
    return result


def banned(count: int) -> list[str]:
    return [f"172.{16 + (number >> 16)}.{number >> 8 & 255}.{number & 255}" for number in range(count)]


def test_chain_with_50000_rules_is_unknown():
    load("\n".join(f"ip saddr {address} drop" for address in banned(50_000)))
    assert review()[1:] == (Outcome.UNKNOWN, "cannot read the firewall: a chain has too many rules")


def test_large_set_makes_only_its_own_rule_unknown():
    bans = f"set bans {{ type ipv4_addr; elements = {{ {', '.join(banned(150_000))} }}; }}"
    load("ip saddr @bans drop", bans)
    assert review().outcome is Outcome.UNKNOWN
    assert review().reason.startswith("rule 1 of chain c")
    shell("nft add rule ip t c tcp dport 80 reject")
    assert review().outcome is Outcome.DROPPED


def test_rule_with_an_unknown_effect_is_named():
    load("counter")
    shell("iptables-nft -A INPUT -p tcp -j NFQUEUE --queue-num 7")
    assert review().outcome is Outcome.UNKNOWN
    assert review().reason.startswith("rule 1 of chain INPUT")


def test_ruleset_that_changes_during_the_reading_is_unknown(monkeypatch):
    """Without the comparison of generations, the deleted chain would appear to be empty."""
    request = NetlinkSocket.request

    def request_and_flush(sock, encode, *arguments):
        replies = request(sock, encode, *arguments)
        if encode is nftables.list_chains:
            shell("nft flush ruleset")
        return replies

    load("drop")
    monkeypatch.setattr(NetlinkSocket, "request", request_and_flush)
    assert review()[1:] == (Outcome.UNKNOWN, "cannot read the firewall: the rules changed while they were being read")


def test_search_for_conflicts_is_repeated_after_a_change(monkeypatch):
    request, changes = NetlinkSocket.request, ["nft add table ip other"]

    def request_and_change(sock, encode, *arguments):
        if encode is nftables.list_chains and changes:
            shell(changes.pop())
        return request(sock, encode, *arguments)

    load("tcp flags != syn drop")
    monkeypatch.setattr(NetlinkSocket, "request", request_and_change)
    (conflict,) = find_conflicts(compile_text(SERVICE, "file").configuration, "ipvs").conflicts
    assert "after their SYN" in conflict.message
    assert not changes


def test_server_without_a_route_is_unknown():
    load("counter")
    (result,) = review_services(compile_text(SERVICE.replace("10.0.0.11", "10.7.0.11"), "file").configuration, "ipvs")
    assert result[1:] == (Outcome.UNKNOWN, "this host has no route to 10.7.0.11:80")


def test_firewall_of_another_network_namespace_is_unknown():
    configuration = compile_text(f"net_namespace blue\n{SERVICE}", "file").configuration
    assert [each.outcome for each in review_services(configuration, "ipvs")] == [Outcome.UNKNOWN]


def test_firewall_is_unknown_without_the_permission_to_read_it():
    def without_capabilities():
        libc.keep_capabilities(frozenset())
        return review().outcome.name, review().reason

    assert tuple(in_child(without_capabilities)) == ("UNKNOWN", "cannot read the firewall: Operation not permitted")
