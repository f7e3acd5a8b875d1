"""``relevo check`` reports nodes that would send the connections of a DR service back and forth."""

import os

import pytest
from click.testing import CliRunner

from relevo.cli.check import check
from relevo.config import Severity, compile_text
from relevo.daemon.host_checks.check_host import HostChecks
from relevo.daemon.host_checks.forwarding_loops import forwarding_loops
from tests.conftest import program, shell

PEER_MAC = "02:00:00:00:00:02"
MARK = "-p tcp -d 10.0.0.9 -j MARK --set-mark 6"
BACKUP_ONLY = "lvs_sysctls {\nbackup_only 1\n}"
ERROR, NOTE = [Severity.ERROR], [Severity.NOTE]


@pytest.fixture(autouse=True)
def addresses(lone_host):
    shell("ip address add 10.0.0.1/24 dev eth0")
    shell("ip address add 10.1.0.1/24 dev eth1")


def text_of(key="10.0.0.9 80", servers=("10.0.0.1", "10.0.0.2"), service="lb_kind DR", instance="", settings=""):
    real = "".join(f"real_server {server} 80 {{\n}}\n" for server in servers)
    return (
        f"global_defs {{\n{settings}\n}}\n"
        f"vrrp_instance V {{\ninterface eth0\nvirtual_router_id 1\n{instance}\nvirtual_ipaddress {{\n10.0.0.9\n}}\n}}\n"
        f"virtual_server {key} {{\nprotocol TCP\n{service}\n{real}}}\n"
    )


def severities(plane="ipvs", **file):
    return [
        Severity.NOTE if each.doubt else Severity.ERROR
        for each in forwarding_loops(compile_text(text_of(**file), "f").configuration, plane)
    ]


@pytest.mark.parametrize(
    ("file", "expected"),
    [
        ({}, ERROR),
        ({"service": "lb_kind TUN"}, ERROR),
        ({"servers": ("127.0.0.1", "10.0.0.2")}, ERROR),
        ({"instance": "unicast_peer {\n10.0.0.2\n}"}, ERROR),
        ({"instance": "unicast_peer {\n10.0.0.3\n}"}, NOTE),
        ({"instance": "notify /bin/true"}, NOTE),
        ({"service": "lb_kind DR\nlb_algo mh"}, NOTE),
        ({"settings": BACKUP_ONLY}, NOTE),
        ({"settings": f"{BACKUP_ONLY}\nlvs_sync_daemon eth0 V"}, []),
        ({"service": "lb_kind FULLNAT"}, []),
        ({"servers": ("10.0.0.1",)}, []),
        ({"servers": ("10.0.0.2", "10.0.0.3")}, []),
        ({"key": "10.0.0.8 80"}, []),
        ({"plane": "ebpf"}, []),
    ],
)
def test_loop_is_an_error_unless_the_file_may_prevent_it(file, expected):
    assert severities(**file) == expected


@pytest.mark.parametrize("variant", ["nft", "legacy"])
def test_rules_that_separate_the_packets_of_the_master_prevent_the_error(variant):
    if variant == "legacy" and os.geteuid() != 0:
        pytest.skip("not root: the tables of legacy iptables cannot be listed")
    iptables = f"{program(f'iptables-{variant}')} -w"
    for rules, expected in (
        ([MARK], ERROR),
        ([f"-m mac ! --mac-source {PEER_MAC} {MARK}"], []),
        ([f"-m mac --mac-source {PEER_MAC} -j RETURN", MARK], []),
    ):
        shell(f"{iptables} -t mangle -F")
        for rule in rules:
            shell(f"{iptables} -t mangle -A PREROUTING {rule}")
        assert severities(key="fwmark 6") == severities("ebpf", key="fwmark 6") == severities() == expected, rules
    shell(f"{iptables} -t mangle -F")
    shell(f"{iptables} -t nat -A PREROUTING -d 10.0.0.9 -p tcp -j REDIRECT")
    assert severities() == []


def test_nftables_mark_is_judged_by_its_mac_test_and_the_interface_between_the_nodes():
    shell("nft table inet t { chain c { type filter hook prerouting priority -150; iif eth0 meta mark set 6; }; }")
    assert severities(key="fwmark 6") == ERROR
    assert severities(key="fwmark 6", servers=("10.1.0.1", "10.1.0.2")) == NOTE
    shell(f"nft insert rule inet t c ether saddr {PEER_MAC} accept")
    assert severities(key="fwmark 6") == []


def test_check_fails_and_names_fullnat(monkeypatch, tmp_path):
    monkeypatch.setattr(HostChecks, "_check_data_plane", lambda _: None)  # this kernel may have no IPVS
    file = tmp_path / "keepalived.conf"
    file.write_text(text_of(settings="data_plane ipvs"))
    result = CliRunner().invoke(check, [str(file)])
    assert result.exit_code == 5
    assert "error: this node is a DR or TUN server" in result.output
    assert "use lb_kind FULLNAT" in result.output
