"""The firewall commands of ``relevo init`` run as printed, and admit what the cluster needs and nothing else."""

from __future__ import annotations

import subprocess

import pytest
from msgspec.structs import replace

from relevo.cli.setup import check_firewall, command
from relevo.cli.setup.parameters import Parameters, parse_check
from relevo.errors import HostError
from relevo.model.subnet_interface import HostAddress
from tests.interop.firewalls import programs
from tests.scale import sized
from tests.support.network import Network

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("namespaces")]

SITES = [
    Parameters(f"{net}9", length, 9, (f"{net}1", f"{net}2"), None, (f"{net}11",), 80)
    for net, length in (("10.1.0.", 24), ("2001:db8:1::", 64))
]
NFT = (
    "nft 'add table inet site; add chain inet site in { type filter hook input priority 0; policy drop; }; add rule inet site in "
)
IPTABLES = "for program in iptables ip6tables; do $program -P INPUT DROP; $program -A INPUT "
SOURCE_ZONES = (
    "firewall-cmd --permanent --zone=internal --add-source=10.1.0.0/24 --add-source=2001:db8:1::/64",
    "firewall-cmd --permanent --zone=dmz --add-interface=eth0",
    "firewall-cmd --reload",
)


@pytest.fixture
def host(monkeypatch):
    monkeypatch.setattr(command, "unavailable_reason", lambda _: "")
    monkeypatch.setattr(check_firewall, "_is_firewalld_active", lambda: False)
    monkeypatch.setattr(check_firewall, "_is_ufw_enabled", lambda: False)
    with Network() as network:
        host = network.add_host("node")
        network.connect(host, "lan", *(f"{site.nodes[0]}/{site.prefix_length}" for site in SITES))
        yield host


def check(host, site):
    with host.inside():
        return command._check_firewall(site, HostAddress("eth0", site.nodes[0], site.prefix_length))


def required_commands(host, capsys, sites=SITES):
    for site in sites:
        with pytest.raises(HostError):
            check(host, site)
    lines = (line.strip() for line in capsys.readouterr().out.splitlines())
    return [line.replace("sudo ", "") for line in lines if "sudo " in line]


def assert_open_only_to_the_cluster(host):
    for site in SITES:
        assert check(host, site) == []
        own, peer = site.nodes
        with host.inside():
            other_peer = check_firewall.Firewall(replace(site, nodes=(own, f"{peer}0")), own, "eth0")
            assert len({each.traffic for each in other_peer.dropped_from_peers()}) == (1 if site.is_ipv6 else 3)
            _, is_own_address_closed = check_firewall.Firewall(replace(site, vip=own), own, "eth0").dropped_from_clients()
        assert is_own_address_closed


@pytest.mark.parametrize(
    "rules",
    [
        *(f"{NFT}{match} accept'" for match in ("ct state established", "meta pkttype broadcast", 'ct helper "ftp"')),
        *(f"{IPTABLES}{match} -j ACCEPT; done" for match in ("-m state --state ESTABLISHED", "-m pkttype --pkt-type broadcast")),
    ],
)
def test_advice_for_plain_rules(host, capsys, rules):
    host.shell(rules)
    host.shell("\n".join(required_commands(host, capsys)))
    assert_open_only_to_the_cluster(host)


@pytest.mark.parametrize("rules", [f"{NFT}meta mark 1 accept'", f"{IPTABLES}-m mark --mark 1 -j ACCEPT; done"])
def test_rule_with_an_unknown_condition_does_not_hide_the_drop_policy(host, capsys, rules):
    host.shell(rules)
    host.shell("\n".join(required_commands(host, capsys)))
    for site in SITES:
        (note,) = check(host, site)
        host.shell("\n".join(note.advice).replace("sudo ", ""))
        assert check(host, site) == []


def test_peers_that_an_address_range_admits_need_no_rule(host):
    host.shell("iptables -P INPUT DROP; iptables -A INPUT -m iprange --src-range 10.1.0.1-10.1.0.2 -j ACCEPT")
    with host.inside():
        dropped = check_firewall.Firewall(
            replace(SITES[0], nodes=("10.1.0.2", "10.1.0.3")), "10.1.0.1", "eth0"
        ).dropped_from_peers()
    assert {(each.traffic.source, each.is_certain) for each in dropped} == {("10.1.0.3", True)}


def test_checked_port_of_a_local_service_is_never_required(host, capsys):
    site = replace(SITES[0], servers=(), check=parse_check("http://127.0.0.1:8008/primary"))
    host.shell("iptables -P INPUT DROP")
    commands = required_commands(host, capsys, [site])
    assert not any("8008" in line for line in commands)
    host.shell("\n".join(commands))
    (note,) = check(host, site)
    assert note.advice[:2] == [
        "# Only if these clients use this port:",
        "sudo iptables -I INPUT -d 10.1.0.9 -p tcp --dport 8008 -j ACCEPT",
    ]


def test_advice_for_ufw(host, capsys, monkeypatch):
    monkeypatch.setattr(check_firewall, "_is_ufw_enabled", lambda: True)
    programs.ufw().load(host)
    programs.ufw(*required_commands(host, capsys)).load(host)
    assert_open_only_to_the_cluster(host)


@pytest.mark.parametrize("backend", sized(["nftables"], ["nftables", "iptables"]))
def test_advice_for_firewalld_with_a_zone_that_is_bound_to_a_source(host, capsys, monkeypatch, tmp_path, backend):
    run = programs.start_firewalld(host, *SOURCE_ZONES, f"firewall-cmd --get-zones >{tmp_path}/zones", backend=backend)
    zones = subprocess.CompletedProcess((), 0, (tmp_path / "zones").read_text())
    monkeypatch.setattr(check_firewall, "run_program", lambda *_: zones)  # firewalld has a D-Bus of its own
    monkeypatch.setattr(check_firewall, "_is_firewalld_active", lambda: True)
    for line in required_commands(host, capsys):
        run(line)
    assert_open_only_to_the_cluster(host)
