"""The source NAT rules in both firewalls of a real kernel. ``tests/conformance`` sends IPVS's packets through them."""

import contextlib
import errno
import fcntl
import os
import re
import socket
import subprocess
from pathlib import Path

import pytest

from relevo.firewall import iptables, snat_rules
from relevo.firewall.snat_rules import SnatRules
from relevo.host.network.netlink import NetlinkError
from relevo.model import Endpoint
from relevo.wire.firewall import nftables_snat
from relevo.wire.firewall.snat_rule import SnatRule
from tests.conftest import program, shell

pytestmark = pytest.mark.usefixtures("lone_host")
TRACKED = Path("/proc/thread-self/net/nf_conntrack")
PREFIXES = {4: "10.0.0.", 6: "fd00:1111:2222:3333:4444:5555:6666:777"}


def rules_of(version):
    vip, server, source = (f"{PREFIXES[version]}{number}" for number in (1, 2, 3))
    return [
        SnatRule(6, vip, range(80, 81)),
        SnatRule(17, vip, range(10000, 65536), server=Endpoint(server, 8080), every=2, source=source),
        SnatRule(132, mark=7, server=Endpoint(server)),
    ]


def failing(number):
    def fail(*_):
        raise NetlinkError(number)

    return fail


@pytest.fixture
def without_nftables(monkeypatch, tmp_path):
    monkeypatch.setattr(snat_rules, "commit_nftables", failing(errno.EOPNOTSUPP))
    monkeypatch.setattr(iptables, "LOCK_FILE", str(tmp_path / "lock"))
    if os.geteuid() != 0:
        pytest.skip("not root: the tables of legacy iptables cannot be listed")


@pytest.mark.parametrize(("version", "ip"), [(4, "ip"), (6, "ip6")])
def test_nftables_rules_can_be_saved_loaded_read_and_removed(tmp_path, version, ip):
    firewall, prefix = SnatRules("ours", version), PREFIXES[version]
    firewall.prepare(is_needed=True)
    assert firewall.read() is None
    for rules in ([], rules_of(version)[:1], rules_of(version)):
        firewall.replace(rules, udp_timeout_s=300)
        assert firewall.read() == rules
    saved, source = shell("nft -n list ruleset"), f"{prefix}3" if version == 4 else f"[{prefix}3]"
    for text in (
        f'oif != "lo" {ip} daddr != {prefix}1 meta l4proto 6 ct original {ip} daddr {prefix}1 ct original proto-dst 80 masq',
        f"proto-dst 10000-65535 ct reply proto-src 8080 numgen inc mod 2 0 snat to {source}:1024-65535 fully-random",
        f"{ip} daddr {prefix}2 meta l4proto 132 meta mark 0x00000007 masquerade to :1024-65535 fully-random",
    ):
        assert text in saved
    (tmp_path / "saved").write_text(f"flush ruleset\n{shell('nft list ruleset')}")
    shell(f"nft -f {tmp_path}/saved")
    assert firewall.read() == rules_of(version)
    assert SnatRules("other", version).read() is None
    for _ in range(2):
        firewall.replace(None)
    assert shell("nft list ruleset") == ""


@pytest.mark.usefixtures("without_nftables")
@pytest.mark.parametrize(("version", "name"), [(4, "iptables"), (6, "ip6tables")])
def test_legacy_rules_come_first_and_keep_the_other_rules_jumps_and_counters(version, name):
    command, prefix = f"{name}-legacy -w -t nat", PREFIXES[version]
    for rule in ("-N OWN", "-A OUTPUT -j OWN", "-A POSTROUTING -o a", "-A POSTROUTING -c 5 6 -j OWN", "-A OWN -j RETURN"):
        shell(f"{command} {rule}")
    before = shell(f"{command} -S -v")
    firewall = SnatRules("ours", version)
    for rules in ([], rules_of(version)[:1], rules_of(version)):
        firewall.replace(rules)
        assert firewall.read() == rules
    assert [line for line in shell(f"{command} -S -v").splitlines() if "ours: " not in line] == before.splitlines()
    _policy, _tracking, plain, local, shared, marked, *_ = shell(f"{command} -S POSTROUTING").splitlines()
    assert f"! -d {prefix}1/" in plain and "-j MASQUERADE --to-ports 1024-65535 --random-fully" in plain
    assert f"! -o lo -p tcp -m conntrack --ctproto 6 --ctorigdst {prefix}1 --ctorigdstport 80 -m comment" in plain
    assert "10000:65535 --ctreplsrcport 8080 -m statistic --mode nth --every 2" in shared
    assert re.search(rf"--to-source \[?{prefix}3\]?:1024-65535$", shared)
    assert local.replace("-m addrtype --src-type LOCAL ", "") == f"{shared} --random-fully" != local
    assert f"POSTROUTING -d {prefix}2/" in marked and "--mark 0x7 " in marked
    saved = shell(f"{name}-legacy-save -t nat")
    subprocess.run([program(f"{name}-legacy-restore"), "-w", "--test"], input=saved, text=True, check=True)
    with contextlib.closing(SnatRules("ours", version)) as successor:
        successor.prepare(is_needed=False)
        assert successor.read() == rules_of(version)
        successor.replace(None)
    assert shell(f"{command} -S -v") == before


@pytest.mark.usefixtures("without_nftables")
def test_remote_udp_client_keeps_any_port_in_legacy_iptables_if_the_random_ports_are_limited():
    with contextlib.closing(SnatRules("ours", 4)) as firewall:
        firewall.replace(rules_of(4), source_ports=range(1024, 32768))
    ports = re.findall(r"[ :](1024-\d+.*)", shell("iptables-legacy -w -t nat -S POSTROUTING"))
    assert ports == ["1024-32767 --random-fully"] * 2 + ["1024-65535", "1024-32767 --random-fully"]


@pytest.mark.usefixtures("without_nftables")
def test_legacy_module_is_loaded_only_if_needed_and_the_lock_has_a_time_limit(monkeypatch):
    loaded = []
    monkeypatch.setattr(snat_rules.running_kernel, "load_module", loaded.append)
    monkeypatch.setattr(iptables, "LOCK_TIMEOUT_S", 0.02)
    with contextlib.closing(SnatRules("ours", 4)) as firewall:
        for is_needed in (False, True):
            firewall.prepare(is_needed=is_needed)
            assert loaded == ["iptable_nat"] * is_needed
        with open(iptables.LOCK_FILE) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            with pytest.raises(OSError, match="nftables: Operation not supported; module iptable_nat: another program holds"):
                firewall.replace([])


def test_other_errors_of_nftables_cause_no_fallback(monkeypatch):
    monkeypatch.setattr(snat_rules, "commit_nftables", failing(errno.ENOMEM))
    with pytest.raises(NetlinkError):
        SnatRules("ours", 4).replace([])


@pytest.mark.skipif(not TRACKED.exists(), reason="the kernel does not list its tracked connections in /proc")
def test_only_a_limited_number_of_udp_flows_get_the_longer_timeout(monkeypatch):
    """A DNAT rule stands for IPVS."""
    monkeypatch.setattr(nftables_snat, "LONG_UDP_FLOWS", 3)
    shell("ip address add 10.0.0.1/24 dev eth0")
    shell("nft table ip t { chain c { type nat hook output priority 0; ip daddr 10.0.0.9 dnat to 10.0.0.2; }; }")
    SnatRules("ours", 4).replace([SnatRule(17, "10.0.0.9", range(514, 515))], udp_timeout_s=700)
    with contextlib.ExitStack() as stack:
        for port in (53, *[514] * 5):
            stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)).sendto(b"x", ("10.0.0.9", port))
    entries = [line.split() for line in TRACKED.read_text().splitlines()]
    assert sorted(int(fields[4]) > 600 for fields in entries if fields[2] == "udp") == [False] * 3 + [True] * 3


def test_kernel_without_timeout_objects_still_gets_the_rules_in_nftables(monkeypatch):
    monkeypatch.setattr(nftables_snat, "_OBJECT_CT_TIMEOUT", 99)
    firewall = SnatRules("ours", 4)
    firewall.replace(rules_of(4), udp_timeout_s=300)
    assert "masquerade" in shell("nft list ruleset") and "ct timeout" not in shell("nft list ruleset")
