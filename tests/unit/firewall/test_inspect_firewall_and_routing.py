"""The survey detects the host's firewall, policy routing and IPsec rules, without false positives."""

from __future__ import annotations

import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from relevo.firewall.inbound_filters import InboundFilters
from relevo.firewall.inspect_firewall_and_routing import HostNetworkSurvey, survey_host_network
from tests.conftest import shell

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("lone_host")]

FORWARD = Path("/proc/sys/net/ipv4/ip_forward")
RP_FILTER = Path("/proc/sys/net/ipv4/conf/all/rp_filter")


def chain(hook: str, content: str) -> str:
    return f"nft add table ip t {{ chain c {{ type filter hook {hook} priority 0; {content} }}; }}"


def set_up(line: str) -> None:
    try:
        shell(line)
    except subprocess.CalledProcessError as error:
        pytest.skip(f"this kernel rejects `{line}`: {error.stderr.strip()}")


@pytest.mark.parametrize(
    ("line", "noticed"),
    [
        (chain("forward", "policy drop;"), {"filters_forwarded": True}),
        (chain("forward", "drop;"), {"filters_forwarded": True}),
        (chain("forward", "policy accept;"), {}),
        (chain("input", "policy drop;"), {}),
        ("ip -4 rule add fwmark 7 table 5", {"routes_by_mark": True}),
        ("ip -6 rule add fwmark 7 table 5", {"routes_by_mark": True}),
        ("ip rule add from 10.0.0.0/8 table 5", {}),
        ("ip rule add sport 80 table 5 priority 7", {"per_flow_rules": (7,)}),
        ("ip -6 rule add dport 80 table 5 priority 7", {"per_flow_rules": (7,)}),
        ("ip rule add ipproto 17 table 5 priority 7", {"per_flow_rules": (7,)}),
        ("ip rule add tos 0x10 table 5 priority 7", {"per_flow_rules": (7,)}),
        ("sysctl -w net.ipv6.fib_multipath_hash_policy=1", {"hashes_ports": True}),
        ("sysctl -w net.ipv4.fib_multipath_hash_policy=3 net.ipv4.fib_multipath_hash_fields=23", {"hashes_ports": True}),
        ("sysctl -w net.ipv4.fib_multipath_hash_policy=3", {}),
        ("ip xfrm policy add dst 10.1.0.0/16 dir out tmpl proto esp", {"encrypts": True}),
        ("ip xfrm policy add dst 10.1.0.0/16 dir out action block", {"encrypts": True}),
        ("ip xfrm policy add dst 10.1.0.0/16 dir out mark 7 tmpl proto esp", {"encrypts": True}),
        ("ip xfrm policy add dst 10.1.0.0/16 dir out", {}),
        ("ip xfrm policy add dst 10.1.0.0/16 proto gre dir out tmpl proto esp", {}),
        ("ip xfrm policy add dst 0.0.0.0/0 dir out if_id 7 tmpl proto esp", {}),
        ("ip xfrm policy add dst 0.0.0.0/0 dir out mark 7 tmpl proto esp", {}),
        ("iptables-legacy -A FORWARD -s 203.0.113.9 -j DROP", {"filters_forwarded": True}),
        ("iptables-legacy -t nat -A POSTROUTING -j MASQUERADE", {"translates_sources": True}),
        ("iptables-legacy -t nat -A OUTPUT -j ACCEPT", {}),
        (chain("postrouting", "masquerade;").replace("filter", "nat"), {"translates_sources": True}),
    ],
)
def test_rules_for_forwarded_packets_are_detected(line: str, noticed: dict[str, bool]) -> None:
    before = survey_host_network()
    kernel = HostNetworkSurvey(forwards=before.forwards, forwards_ipv6=before.forwards_ipv6)
    set_up(line)
    assert survey_host_network() == replace(kernel, **noticed)


@pytest.mark.parametrize("program", ["{}-legacy", "{}-nft"])
@pytest.mark.parametrize(
    ("family", "rule", "noticed"),
    [
        ("iptables", "-s 172.17.0.2 -d 172.17.0.2", False),
        ("iptables", "-s 172.17.16.0/20", False),
        ("iptables", "-s 172.16.0.0/12", True),
        ("iptables", "-s 172.17.0.0/255.0.255.0", True),
        ("iptables", "! -s 172.17.0.0/16", True),
        ("iptables", "-d 172.17.0.0/16", True),
        ("iptables", "-s 10.8.0.0/24", True),
        ("ip6tables", "-s fd17::/64 ! -o docker0", False),
        ("ip6tables", "! -s fd17::/64", True),
    ],
)
def test_source_nat_for_docker_only_is_ignored(program: str, family: str, rule: str, noticed: bool) -> None:
    for name, address in (("docker0", "172.17.0.1/16"), ("br0", "10.8.0.1/24")):
        set_up(f"ip link add {name} type bridge")
        set_up(f"ip address add {address} dev {name}")
    set_up("ip address add fd17::1/64 dev docker0")
    set_up(f"{program.format('iptables')} -t nat -A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE")
    set_up(f"{program.format(family)} -t nat -A POSTROUTING {rule} -j MASQUERADE")
    assert survey_host_network().translates_sources is noticed


@pytest.mark.parametrize(("rule", "noticed"), [("counter", False), ("masquerade", True)])
def test_jump_is_source_nat_only_if_it_leads_to_such_a_rule(rule: str, noticed: bool) -> None:
    set_up(f"nft table inet t {{ chain zone {{ {rule}; }}; chain c {{ type nat hook postrouting priority 0; jump zone; }}; }}")
    assert survey_host_network().translates_sources is noticed


@pytest.mark.parametrize("forward", ["0", "1"])
def test_forwarding_sysctls_are_detected(forward: str) -> None:
    FORWARD.write_text(forward)
    Path("/proc/sys/net/ipv6/conf/all/forwarding").write_text("1" if forward == "0" else "0")
    rules = survey_host_network()
    assert rules.forwards_ipv6 is not rules.forwards
    assert rules.forwards is (forward == "1")


@pytest.mark.parametrize(
    ("begin", "end"),
    [
        ("iptables-legacy -A INPUT -s 203.0.113.9 -j DROP", "iptables-legacy -F INPUT"),
        (chain("input", "policy drop;"), "nft delete table ip t"),
        (chain("prerouting", "drop;"), "nft delete table ip t"),
        ("sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.far.rp_filter=1", "sysctl -qw net.ipv4.conf.all.rp_filter=2"),
        ("ip route add blackhole 203.0.113.9", "ip route del 203.0.113.9"),
        ("ip rule add to 203.0.113.9 prohibit", "ip rule del to 203.0.113.9"),
    ],
    ids=["iptables", "input", "prerouting", "sources", "route", "rule"],
)
def test_inbound_filters_are_detected(begin: str, end: str) -> None:
    """An iptables table still exists after its rules are flushed."""
    RP_FILTER.write_text("2")
    set_up("ip link add name near type veth peer name far")
    with closing(InboundFilters()) as filters:
        assert not filters.present()
        for line, expected in ((begin, True), (end, begin.startswith("iptables"))):
            set_up(line)
            filters.chains_changed = True
            filters.invalidate_routes()
            assert filters.present() is expected
