"""The rules that take a service's packets away, as the real nft, iptables-nft and iptables-legacy write them."""

import os
import socket
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from relevo.cli.check import check
from relevo.config import compile_text
from relevo.daemon import firewall_monitor
from relevo.daemon.firewall_monitor import FirewallMonitor
from relevo.daemon.host_checks.check_host import HostChecks
from relevo.firewall import no_accept_rules, service_connections
from relevo.firewall import ruleset as firewall
from relevo.firewall.conflicts import Effect, allow_for_source_nat, find_conflicts, harm_of_adding_fullnat
from relevo.firewall.host_readiness import evaluate_host
from relevo.firewall.review import review_services
from relevo.fsm.reporting import ClearProblem
from relevo.host import libc
from relevo.model import Endpoint, Forwarding
from relevo.model.configuration import Firewall
from relevo.model.path_check import PathResult, PathStatus, PathTarget
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.service_table import ServerEntry
from relevo.node.balancer.inputs import TakeoverScriptsRun
from relevo.node.vrrp.effects import LocalAddresses
from relevo.probes import path_check
from relevo.wire.firewall.evaluate import Outcome
from tests.conftest import program, shell
from tests.forked import in_child
from tests.unit.daemon.config.check_command import HEAD, SERVICE
from tests.unit.observe.snapshots import node, server, service

SCRIPTED_INSTANCE = (
    "vrrp_instance A {\ninterface eth0\nvirtual_router_id 1\nnotify_master /bin/true\nvirtual_ipaddress {\n10.0.0.9\n}\n}"
)
DNAT = "-j DNAT --to-destination 172.17.0.2:8000"
DOCKER = "-A PREROUTING -m addrtype --dst-type LOCAL -j OWN; -A OWN -i docker0 -j RETURN; -A OWN ! -i docker0"
DOCKER_FORWARD = (
    "-P FORWARD DROP; -A FORWARD -j OWN; -A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT;"
    "-A FORWARD -i docker0 ! -o docker0 -j ACCEPT"
)
IPTABLES_DNAT = {
    f"{DOCKER} -p tcp --dport 80 {DNAT}": "rule 2 of chain OWN",
    f"{DOCKER} -p tcp --dport 81 {DNAT}": "",
    f"{DOCKER} -p udp --dport 80 {DNAT}": "",
    f"{DOCKER} -d 10.0.0.1 -p tcp --dport 80 {DNAT}": "",
    f"{DOCKER} ! -d 10.0.0.9 {DNAT}": "",
    f"{DOCKER} -s 10.5.0.0/20 {DNAT}": "",
    f"{DOCKER} ! -s 10.5.0.0/20 -p tcp ! --dport 1:79 {DNAT}": "to 172.17.0.2:8000",
    f"{DOCKER} -p tcp -m multiport --dports 22,70:90 {DNAT}": "rule 2",
    f"{DOCKER} -p tcp -m multiport ! --dports 22,80 {DNAT}": "",
    f"{DOCKER} -p tcp --sport 5 {DNAT}": "",
    f"{DOCKER} -m addrtype --src-type LOCAL {DNAT}": "",
    f"{DOCKER} -p tcp -j DNAT --to-destination 10.0.0.9:80": "",
    f"-A OWN {DNAT}": "",
    "-A PREROUTING; -A PREROUTING -i eth+ -p tcp -j REDIRECT --to-ports 3128": "to port 3128",
    f"-A PREROUTING -g OWN; -A PREROUTING {DNAT}": "",
    f"-A PREROUTING -m mark --mark 1 -j ACCEPT; -A PREROUTING {DNAT}": "",
    # kube-proxy, with a cluster IP and with the VIP as an external IP.
    f"-A PREROUTING -m comment --comment x -j OWN; -A OWN -d 10.96.0.1 {DNAT}": "",
    "-A PREROUTING -d 10.0.0.9 -m comment --comment x -j OWN; -A OWN -j MARK --or-mark 0x4000;"
    f"-A OWN -m statistic --mode random --probability 0.5 {DNAT}; -A OWN {DNAT}": "rule 3 of chain OWN",
}
IPTABLES_FORWARD = {
    DOCKER_FORWARD: "the policy of chain FORWARD",
    f"{DOCKER_FORWARD}; -A OWN -s 10.1.0.0/24 -j ACCEPT": "",
    f"{DOCKER_FORWARD}; -A OWN -i eth1 -o eth0 -p tcp --sport 8080 -j ACCEPT": "",
    f"{DOCKER_FORWARD}; -A OWN -d 10.7.0.0/16 -j ACCEPT": "",
    f"{DOCKER_FORWARD}; -A OWN -m state --state ESTABLISHED -j ACCEPT": "",
    f"{DOCKER_FORWARD}; -A OWN -m conntrack --ctstate SNAT -j ACCEPT": "",
    "-A FORWARD -m conntrack --ctstate INVALID -j DROP": "",
    "-A FORWARD -m conntrack --ctorigsrc 10.7.0.1 -j DROP": "",
    "-A FORWARD -p tcp --tcp-flags ALL NONE -j DROP; -A FORWARD -f -j DROP": "",
    "-A FORWARD -j OWN; -A FORWARD -m conntrack ! --ctstate NEW -j REJECT": "rule 2 of chain FORWARD",
}
NFT_DNAT = {
    "fib daddr type local iif eth0 tcp dport { 80, 443 } counter jump own": "rule 1 of chain own in table inet t (handle",
    "tcp dport { 79, 81 } jump own": "",
    "tcp dport != { 79, 81 } ip protocol tcp goto own": "to 172.17.0.2:80 ",
    "tcp dport { 1-5, 70-80 } ip daddr 10.0.0.8/29 jump own": "chain own",
    "tcp dport { 70-79, 81-90 } jump own": "",
    "tcp dport != 70-80 jump own": "",
    "tcp sport { 1, 2 } jump own": "",
    "limit rate 1/second jump own": "",
    "ip6 daddr != ::1 jump own": "",
    "ip daddr . meta l4proto . th dport vmap { 10.96.0.1 . tcp . 80 : goto own }": "",
    "ip daddr . meta l4proto . th dport vmap { 10.0.0.9 . tcp . 80 : goto own }": "chain own",
    "dnat ip to tcp dport map { 80 : 172.17.0.5 }": "to 172.17.0.5:80 ",
    "tcp dport 80 redirect to 3128": "to port 3128",
    "tcp dport 80 redirect": "to port 80",
}
NFT_FORWARD = {
    "oifname docker0 accept": "the policy of chain base in table inet t drops the replies of 10.1.0.2:8080",
    "ct state established,related accept": "",
    "ct state vmap { established : accept, invalid : drop }": "",
    "meta mark vmap { 1 : accept }": "",
    "ip saddr . tcp sport { 10.1.0.0/24 . 8000-9000 } accept": "",
    "iifname vmap { eth7 : drop, * : accept }": "",
    "ct state invalid drop; oif eth0 reject": "rule 2 of chain base",
}


@pytest.fixture(autouse=True)
def addresses(lone_host):
    for address in ("10.0.0.1/24 dev eth0", "10.1.0.1/24 dev eth1", "fd00::1/64 dev eth0 nodad"):
        shell(f"ip address add {address}")


@pytest.fixture(autouse=True)
def immediate_confirmation(monkeypatch):
    monkeypatch.setattr(firewall_monitor, "CONFIRM_S", 0)


@pytest.fixture(params=["nft", "legacy"])
def iptables(request):
    """Return a function that replaces a table."""
    if request.param == "legacy" and os.geteuid() != 0:
        pytest.skip("not root: the tables of legacy iptables cannot be listed")

    def restore(table, rules, name="iptables"):
        policy = [":FORWARD ACCEPT [0:0]"] * (table == "filter")
        lines = [f"*{table}", *policy, ":OWN - [0:0]", *map(str.strip, rules.split(";")), "COMMIT", ""]
        subprocess.run([program(f"{name}-{request.param}-restore"), "-w"], input="\n".join(lines), text=True, check=True)

    return restore


def nft_dnat(rules):
    own = "chain own { dnat ip to 172.17.0.2; }"
    shell(f"nft flush ruleset; table inet t {{ {own}; chain base {{ type nat hook prerouting priority 0; {rules}; }}; }}")


def nft_forward(rules, flags=""):
    chain = f"chain base {{ type filter hook forward priority 0; policy drop; {rules}; }}"
    shell(f"nft flush ruleset; table inet t {{ {flags} {chain}; }}")


def nft_prerouting(rule):
    shell(f"nft table inet marks {{ chain base {{ type filter hook prerouting priority -150; {rule}; }}; }}")


def configured(kind="FULLNAT", servers=("10.1.0.2",), vip="10.0.0.9", protocol="TCP", head=""):
    real = "".join(f"real_server {server} 8080 {{\n}}\n" for server in servers)
    return compile_text(f"{head}\nvirtual_server {vip} 80 {{\nprotocol {protocol}\nlb_kind {kind}\n{real}}}\n", "a").configuration


def effects(configuration, plane="ipvs"):
    return [conflict.effect for conflict in find_conflicts(configuration, plane).conflicts]


def assert_messages(install, cases, **settings):
    configuration = configured(**settings)
    for rules, expected in cases.items():
        install(rules)
        messages = [conflict.message for conflict in find_conflicts(configuration, "ipvs").conflicts]
        assert [expected in message for message in messages] == [True] * bool(expected), (rules, messages)


def test_iptables_rule_is_named_only_if_it_redirects_all_clients(iptables):
    with_protocol = {
        rules.replace(DNAT, DNAT if "-p " in rules else f"-p tcp {DNAT}"): text for rules, text in IPTABLES_DNAT.items()
    }
    assert_messages(lambda rules: iptables("nat", rules), with_protocol)


@pytest.mark.parametrize(
    ("is_tracked", "match", "status"),
    [
        (True, "meta mark 1", PathStatus.NOT_VERIFIED),
        (True, "ip saddr 172.17.0.0/16", PathStatus.FAILED),
        (True, "meta mark 1 oif eth0", PathStatus.FAILED),
        (False, "meta mark 1", PathStatus.FAILED),
    ],
)
def test_return_route_is_not_verified_if_only_the_clients_may_get_source_nat(is_tracked, match, status):
    shell(f"nft table ip t {{ chain base {{ type nat hook postrouting priority 100; {match} masquerade; }}; }}")
    configuration = configured("NAT", head="global_defs {\nlvs_sysctls {\nconntrack 1\n}\n}" * is_tracked)
    (key,) = configuration.virtual_servers[0].keys
    failed = PathResult(key, Endpoint("10.1.0.2", 8080), PathStatus.FAILED, Reason(ReasonKind.NO_RETURN_ROUTE))
    assert [each.status for each in allow_for_source_nat(configuration, [failed])] == [status]


@pytest.mark.parametrize("iptables", ["legacy"], indirect=True)
@pytest.mark.parametrize(("owner", "status"), [("relevo_fullnat_1", PathStatus.FAILED), ("site", PathStatus.NOT_VERIFIED)])
def test_rule_of_a_fullnat_service_does_not_excuse_a_missing_return_route(iptables, owner, status):
    iptables("nat", f'-A POSTROUTING -m mark --mark 1 -m comment --comment "{owner}: text" -j MASQUERADE')
    configuration = configured("NAT", head="global_defs {\nlvs_sysctls {\nconntrack 1\n}\n}")
    (key,) = configuration.virtual_servers[0].keys
    failed = PathResult(key, Endpoint("10.1.0.2", 8080), PathStatus.FAILED, Reason(ReasonKind.NO_RETURN_ROUTE))
    assert [each.status for each in allow_for_source_nat(configuration, [failed])] == [status]


def test_ip6tables_rule_for_udp_is_named(iptables):
    rule = f"{DOCKER} -d fd00::8/126 -p udp -j DNAT --to-destination [fd01::2]:53 --dport"
    cases = {f"{rule} 80": "to [fd01::2]:53", f"{rule} 81": ""}
    assert_messages(lambda rules: iptables("nat", rules, "ip6tables"), cases, vip="fd00::9", servers=["fd00::2"], protocol="UDP")


def test_iptables_rule_is_named_only_if_it_drops_all_replies(iptables):
    assert_messages(lambda rules: iptables("filter", rules), IPTABLES_FORWARD)


def test_nftables_rules_are_evaluated_with_their_sets_and_maps():
    assert_messages(nft_dnat, NFT_DNAT)
    assert_messages(nft_forward, NFT_FORWARD)
    assert_messages(lambda rules: nft_forward(rules, "flags dormant;"), {"drop": ""})


def test_forward_chain_affects_only_remote_nat_servers_on_ipvs(monkeypatch, tmp_path):
    monkeypatch.setattr(service_connections, "CONNTRACK_SYSCTL", tmp_path / "conntrack")
    nft_forward("ct state != invalid accept")
    assert effects(configured("NAT")) == [Effect.DROPPED]
    assert effects(configured("NAT"), "proxy") == []
    assert (
        effects(configured("DR")) == effects(configured("NAT", ["10.1.0.1"])) == effects(configured("NAT", protocol="UDP")) == []
    )
    assert effects(configured("NAT", head="global_defs {\nlvs_sysctls {\nconntrack 1\n}\n}")) == []
    (tmp_path / "conntrack").write_text("1")
    assert effects(configured("NAT")) == []


@pytest.mark.parametrize(("vip", "server", "family"), [("10.0.0.9", "10.1.0.2", "inet"), ("fd00::9", "fd00::2", "inet6")])
def test_forward_chain_is_named_for_a_firewall_mark_if_it_drops_tcp_and_udp(vip, server, family):
    instance = f"vrrp_instance V {{\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {{\n{vip}\n}}\n}}"
    service = f"virtual_server fwmark 7 {{\nip_family {family}\nlb_kind NAT\nreal_server {server} 0 {{\n}}\n}}"
    configuration = compile_text(f"{instance}\n{service}\n", "a").configuration
    for rules in ("meta l4proto udp accept", "tcp sport 443 accept", "oif eth0 accept"):
        nft_forward(rules)
        nft_prerouting("meta mark set 7")
        assert effects(configuration) == [], rules
    nft_forward("oifname docker0 accept")
    nft_prerouting("meta mark set 7")
    assert (effects(configuration), effects(configuration, "ebpf")) == ([Effect.DROPPED], [])


MARKED = compile_text("virtual_server fwmark 6 {\nlb_kind DR\nreal_server 10.0.0.2 0 {\n}\n}\n", "a").configuration


def test_mark_is_missing_only_if_no_iptables_rule_may_set_it(iptables):
    for rules, is_missing in {
        "-A PREROUTING -d 10.0.0.9 -p tcp --dport 80 -j MARK --set-mark 6": False,
        "-A PREROUTING -d 10.0.0.9 -j OWN; -A OWN -j MARK --or-mark 2; -A OWN -j MARK --or-mark 4": False,
        "-A OUTPUT -j MARK --set-mark 6": False,
        "-A PREROUTING -j CONNMARK --restore-mark": False,
        "-A PREROUTING -j NFQUEUE": False,
        "-A PREROUTING -j MARK --set-mark 5": True,
        "-A PREROUTING -j MARK --or-mark 0x4000": True,
        "-A PREROUTING -m mark --mark 6 -j ACCEPT": True,
        "-A POSTROUTING -j MARK --set-mark 6": True,
        "-A OWN -j MARK --set-mark 6": True,
    }.items():
        iptables("mangle", rules)
        assert effects(MARKED) == effects(MARKED, "ebpf") == [Effect.UNMARKED] * is_missing, rules


def test_mark_is_missing_only_if_no_nftables_rule_or_tc_filter_may_set_it():
    for rule, is_missing in {
        "tcp dport { 80, 443 } meta mark set 6 accept": False,
        "meta mark set tcp dport map { 80 : 6 }": False,
        "meta mark set ct mark": False,
        "meta mark set 1": True,
        "ct mark set 6": True,
        "meta mark 6 accept": True,
    }.items():
        shell("nft flush ruleset")
        nft_prerouting(rule)
        assert effects(MARKED) == [Effect.UNMARKED] * is_missing, rule
    shell("nft flush ruleset")
    assert "mark 6 is missing" in str(evaluate_host(MARKED, "ipvs", find_conflicts(MARKED, "ipvs").conflicts, frozenset()))
    shell("tc qdisc add dev eth0 clsact")
    shell("tc filter add dev eth0 ingress protocol ip u32 match u32 0 0")
    assert effects(MARKED) == []


@pytest.mark.parametrize(
    ("chain", "harm"),
    [
        ("type filter hook input priority 0; ct state invalid drop", "drops the packets that the clients of 10.1.0.3:81 send"),
        ("type nat hook postrouting priority 100; oif eth1 masquerade", "replaces the address of the clients"),
        ("type filter hook input priority 0; tcp dport 81 accept; ct state invalid drop", ""),
        ("type nat hook postrouting priority 100; ip saddr 172.17.0.0/16 masquerade", ""),
        ("type filter hook output priority 0; drop", ""),
    ],
)
def test_first_fullnat_service_is_refused_only_if_it_would_break_direct_routing(monkeypatch, tmp_path, chain, harm):
    monkeypatch.setattr(service_connections, "CONNTRACK_SYSCTL", tmp_path / "conntrack")
    shell(f"nft table inet t {{ chain c {{ {chain}; }}; }}")
    direct = "virtual_server 10.0.0.9 81 {\nprotocol TCP\nlb_kind DR\nreal_server 10.1.0.3 81 {\n}\n}\n"
    current, mixed = configured("DR"), configured(head=direct)
    reason = harm_of_adding_fullnat(current, mixed)
    assert harm in reason
    assert bool(reason) is bool(harm)
    assert not harm_of_adding_fullnat(mixed, mixed)
    assert not harm_of_adding_fullnat(current, configured(head=direct + "global_defs {\nlvs_sysctls {\nconntrack 1\n}\n}"))


def test_replies_that_pass_on_the_default_route_are_no_conflict():
    nft_forward("oif eth1 accept")
    shell("ip route add default via 10.1.0.254")
    assert effects(configured()) == []


def test_redirect_for_direct_routing_is_a_conflict_only_with_the_vip():
    nft_dnat("redirect")
    assert effects(configured("DR")) == effects(configured(vip="127.0.0.9")) == []
    shell("ip address add 10.0.0.9/32 dev eth0")
    assert effects(configured("DR"), "proxy") == [Effect.REDIRECTED]


@pytest.mark.parametrize(("protocol", "kind"), [("TCP", socket.SOCK_STREAM), ("UDP", socket.SOCK_DGRAM)])
def test_published_port_of_a_local_server_needs_a_listener_on_ipvs(protocol, kind):
    nft_dnat("th dport 8080 jump own")
    configuration = configured(servers=["10.0.0.1", "10.0.0.2"], protocol=protocol)
    assert effects(configuration, "proxy") == []
    for address, port, is_reached in (("", 8080, True), ("10.0.0.1", 8080, True), ("10.1.0.1", 8080, False), ("", 8081, False)):
        with socket.socket(type=kind) as proxy:
            proxy.bind((address, port))
            if kind == socket.SOCK_STREAM:
                proxy.listen()
            assert effects(configuration) == ([] if is_reached else [Effect.UNREACHABLE])


def test_check_names_the_rule_or_the_services_that_it_has_skipped(monkeypatch):
    def messages():
        checks = HostChecks(configured(head="global_defs {\ndata_plane proxy\n}"), ())
        checks.run()
        return "\n".join(each.message for each in (*checks.notices, *checks.mistakes))

    nft_dnat("jump own")
    assert "TCP 10.0.0.9:80: rule 1 of chain own" in messages()
    monkeypatch.setattr(firewall, "TIME_LIMIT_S", -1)
    assert "too many rules to test them for TCP 10.0.0.9:80" in messages()


def strict_check(tmp_path):
    file = tmp_path / "test.conf"
    file.write_text(HEAD % "" + SERVICE % (80, "NAT", 80, "TCP_CHECK {\n}"))
    result = CliRunner().invoke(check, ["--strict", str(file)])
    return result.exit_code, result.stderr


def test_strict_check_passes_without_the_permission_to_read_the_firewall(tmp_path):
    def without_capabilities():
        libc.keep_capabilities(frozenset())
        return strict_check(tmp_path)

    shell("ip address add 192.0.2.1/24 dev eth0")
    status, notes = in_child(without_capabilities)
    assert (status, notes.count("test.conf:")) == (0, 1)
    assert "note: proxy data plane: Relevo may set net.ipv4.tcp_tw_reuse" in notes


def test_strict_check_passes_with_a_note_if_the_firewall_is_too_large(tmp_path, monkeypatch):
    shell("ip address add 192.0.2.1/24 dev eth0")
    monkeypatch.setattr(firewall, "TIME_LIMIT_S", -1)
    status, notes = strict_check(tmp_path)
    assert (status, "too many rules" in notes) == (0, True)


async def test_problem_is_critical_only_on_a_master_that_serves_no_client(monkeypatch):
    instance = "vrrp_instance A {\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {\n10.0.0.9\n}\n}"
    configuration = configured(servers=["10.1.0.2", "10.1.0.3"], head=instance)
    (key,) = configuration.virtual_servers[0].keys
    reports = []
    daemon = SimpleNamespace(
        configuration=configuration, plane=SimpleNamespace(name="ipvs"), report=lambda r, _: reports.append(r)
    )
    daemon.broadcast = lambda _: None
    daemon.find = lambda _: SimpleNamespace(runs_failover_scripts=False)
    monitor = FirewallMonitor(daemon)

    async def level():
        await monitor.check()
        return reports.pop().level

    nft_forward("drop")
    assert await level() is Level.WARNING
    monitor.receive(LocalAddresses(frozenset(["10.0.0.9"]), frozenset()))
    assert await level() is Level.CRITICAL
    nft_forward("ip saddr 10.1.0.2 accept")
    assert await level() is Level.WARNING
    paths = [PathResult(key, Endpoint(f"10.1.0.{number}", 8080), PathStatus.VERIFIED, None) for number in (2, 3)]
    target = PathTarget(key, ServerEntry(endpoint=paths[0].server, forwarding=Forwarding.NAT))
    for forwarding, first in ((0, "IP forwarding is off on this node (net.ipv4.ip_forward)"), (1, "None")):
        shell(f"sysctl -w net.ipv4.ip_forward={forwarding}")
        reasons = [str(monitor.as_for_clients(target, path).reason) for path in paths]
        assert reasons == [first, ReasonKind.REPLIES_DROPPED.sentence]

    nft_dnat("jump own")
    assert await level() is Level.CRITICAL  # there is no route to the container
    monkeypatch.setattr(path_check, "check_paths", lambda *_, **__: paths)
    assert await level() is Level.WARNING
    shell("nft flush ruleset")
    for _ in range(2):
        await monitor.check()
    assert reports == [ClearProblem(Kind.FIREWALL_CONFLICT)]


@pytest.mark.parametrize(("later_rule", "problems"), [("accept", 0), ("drop", 1)])
async def test_rule_that_exists_only_during_a_reload_of_the_firewall_is_no_problem(monkeypatch, later_rule, problems):
    reports, rules = [], iter(("accept", "drop", later_rule))
    daemon = SimpleNamespace(configuration=configured(), plane=SimpleNamespace(name="ipvs"))
    vars(daemon).update(report=lambda report, _: reports.append(report), broadcast=lambda _: None)

    def search_next_rule(*arguments, **options):
        nft_forward(next(rules))
        return find_conflicts(*arguments, **options)

    monkeypatch.setattr(firewall_monitor, "find_conflicts", search_next_rule)
    monitor = FirewallMonitor(daemon)
    for _ in range(2):
        await monitor.check()
    assert len(reports) == problems


async def test_rule_that_a_notify_script_may_remove_is_a_problem_only_after_the_script(monkeypatch):
    reports, clock, alerts = [], SimpleNamespace(now=0), SimpleNamespace(runs_failover_scripts=True)
    daemon = SimpleNamespace(configuration=configured(head=SCRIPTED_INSTANCE), plane=SimpleNamespace(name="ipvs"))
    vars(daemon).update(report=lambda report, _: reports.append(report), broadcast=lambda _: None, find=lambda _: alerts)
    monkeypatch.setattr(firewall_monitor, "time", SimpleNamespace(monotonic=lambda: clock.now, thread_time=float))
    nft_forward("drop")

    async def is_reported(after_takeover_s):
        monitor = FirewallMonitor(daemon)
        reports.clear()
        if after_takeover_s is not None:
            monitor.receive(LocalAddresses(frozenset(["10.0.0.9"]), frozenset()))
            clock.now += after_takeover_s
        await monitor.check()
        assert bool((await monitor.snapshot())["host"].obstacles) is bool(reports)
        return bool(reports)

    assert [await is_reported(after_s) for after_s in (None, 59, 60)] == [False, False, True]
    alerts.runs_failover_scripts = False
    assert [await is_reported(after_s) for after_s in (3, 4)] == [False, True]


@pytest.mark.parametrize(
    ("plane", "conntrack", "text"),
    [
        ("ipvs", "0", "use lvs_sysctls { conntrack 1 }"),
        ("ipvs", "1", "changes the address"),
        ("ebpf", "1", "use lb_kind FULLNAT"),
    ],
)
def test_source_nat_that_applies_only_to_the_path_check_names_the_missing_setting(monkeypatch, tmp_path, plane, conntrack, text):
    monkeypatch.setattr(service_connections, "CONNTRACK_SYSCTL", tmp_path / "conntrack")
    (tmp_path / "conntrack").write_text(conntrack)
    shell("sysctl -w net.ipv4.ip_forward=1")
    monitor = FirewallMonitor(SimpleNamespace(configuration=configured("NAT"), plane=SimpleNamespace(name=plane)))
    (key,) = configured().virtual_servers[0].keys
    target = PathTarget(key, ServerEntry(endpoint=Endpoint("10.1.0.2", 8080), forwarding=Forwarding.NAT))
    result = PathResult(key, target.server.endpoint, PathStatus.NOT_VERIFIED, Reason(ReasonKind.PROBE_TRANSLATED))
    assert text in str(monitor.as_for_clients(target, result).reason)


@pytest.mark.parametrize(("script", "is_warning"), [("", True), ("notify_master /bin/true", False)])
def test_check_on_a_backup_only_notes_a_rule_that_its_notify_script_may_remove(script, is_warning):
    instance = f"vrrp_instance A {{\ninterface eth0\nvirtual_router_id 1\n{script}\nvirtual_ipaddress {{\n10.0.0.9\n}}\n}}"
    nft_dnat("jump own")
    checks = HostChecks(configured(head=f"global_defs {{\ndata_plane proxy\n}}\n{instance}"), ())
    checks.run()
    found = [any("of chain own" in each.message for each in listed) for listed in (checks.mistakes, checks.notices)]
    assert found == [is_warning, not is_warning]


def ebpf_conflicts(configuration):
    return find_conflicts(configuration, "ebpf").conflicts


def test_dnat_towards_a_service_is_named_on_ebpf(iptables):
    configuration = configured(head="vrrp_instance V {\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {\n10.0.0.9\n}\n}")
    for rule, is_named in {
        "-p tcp --dport 81 -j DNAT --to-destination 10.0.0.9:80": True,
        "-p udp --dport 81 -j DNAT --to-destination 10.0.0.9:80": False,
        "-p tcp --dport 81 -j DNAT --to-destination 10.0.0.9:82": False,
        "-p tcp --dport 81 -j DNAT --to-destination 10.0.0.8:80": False,
        "-p tcp --dport 81 -j DNAT --to-destination :80": True,
        "-p tcp --dport 81 -d 10.0.0.1 -j DNAT --to-destination :80": False,
        "-p tcp --dport 81 -j REDIRECT --to-ports 80": False,
        "-d 192.0.2.1 -j DNAT --to-destination 10.0.0.9": True,
        "-d 192.0.2.1 -p tcp --dport 22 -j DNAT --to-destination 10.0.0.9": False,
        "-j RETURN; -A OWN -d 192.0.2.1 -j DNAT --to-destination 10.0.0.9": False,
    }.items():
        iptables("nat", f"{DOCKER} {rule}")
        assert ["rule 2 of chain OWN" in each.message for each in ebpf_conflicts(configuration)] == [True] * is_named, rule
        assert effects(configuration) == []


def test_dnat_between_services_is_named_for_both_on_ebpf():
    nft_dnat("tcp dport 162 dnat ip to 10.0.0.9:80")
    source, target = ebpf_conflicts(
        configured(head="virtual_server 10.0.0.9 162 {\nprotocol TCP\nreal_server 10.1.0.2 1 {\n}\n}")
    )
    assert source.message.endswith("redirects its clients to 10.0.0.9:80 (DNAT), but the ebpf data plane does not follow it")
    assert "sends clients to this service" in target.message


@pytest.mark.parametrize(("reason", "effect"), [("", Effect.REDIRECTED), ("Linux 6.1", Effect.IGNORED)])
def test_published_port_takes_the_clients_of_ebpf_only_with_the_netfilter_program(monkeypatch, reason, effect):
    monkeypatch.setattr("relevo.host.running_kernel.netfilter_unavailable_reason", lambda: reason)
    nft_dnat("tcp dport 80 jump own")
    assert [each.effect for each in ebpf_conflicts(configured())] == [effect]


def readiness(plane="ipvs", more="", local=frozenset(), **settings):
    head = f"vrrp_instance V {{\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {{\n10.0.0.9\n10.8.0.1/24\n}}\n{more}\n}}"
    configuration = configured(head=head, **settings)
    return evaluate_host(configuration, plane, find_conflicts(configuration, plane, with_closed=True).conflicts, local)


def test_port_is_closed_only_if_no_client_is_admitted(iptables):
    for rule, is_closed in {"-p tcp --dport 22": True, "-p tcp --dport 80": False, "-s 10.5.0.0/16": False}.items():
        iptables("filter", f"-A INPUT -m state --state ESTABLISHED -j ACCEPT; -A INPUT {rule} -j ACCEPT; -A INPUT -j REJECT")
        assert ("rule 3 of chain INPUT" in readiness(kind="DR").obstacles.get("TCP 10.0.0.9:80", "")) is is_closed
        assert bool(readiness(kind="DR").restricted) is rule.startswith("-s")


def monitor_of_master(connections):
    """Return a monitor, and the problems that it raises. The service has had ``connections.total`` connections."""

    async def snapshot(age_s):
        return node(service(server(1, connections=connections.total), address="10.0.0.9"))

    reports = []
    head = "vrrp_instance V {\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {\n10.0.0.9\n}\n}"
    daemon = SimpleNamespace(configuration=configured(head=head), plane=SimpleNamespace(name="ipvs"), snapshot=snapshot)
    vars(daemon).update(
        report=lambda report, _: reports.append(report),
        broadcast=lambda _: None,
        find=lambda _: SimpleNamespace(runs_failover_scripts=False),
    )
    monitor = FirewallMonitor(daemon)
    monitor.receive(LocalAddresses(frozenset(["10.0.0.9"]), frozenset()))
    return monitor, reports


@pytest.mark.parametrize(("new_connections", "levels"), [(0, ["warning"]), (1, [])])
async def test_master_reports_a_closed_port_unless_a_client_has_come_through(monkeypatch, new_connections, levels):
    monkeypatch.setattr(firewall_monitor, "INTERVAL_S", 0.0)
    shell("nft table inet t { chain c { type filter hook input priority 0; policy drop; }; }")
    connections = SimpleNamespace(total=7)
    monitor, reports = monitor_of_master(connections)
    await monitor.check()
    connections.total += new_connections
    await monitor.check()
    assert [each.level for each in reports if "drops its clients: open the port" in each.reason] == levels


@pytest.mark.parametrize(("earlier_connections", "level"), [(0, "warning"), (7, "critical")])
async def test_port_that_is_closed_after_it_has_had_clients_is_critical(monkeypatch, earlier_connections, level):
    monkeypatch.setattr(firewall_monitor, "INTERVAL_S", 0.0)
    monitor, reports = monitor_of_master(SimpleNamespace(total=earlier_connections))
    await monitor.check()
    shell("nft table inet t { chain c { type filter hook input priority 0; policy drop; }; }")
    for _ in range(2):
        await monitor.check()
    assert [each.level for each in reports] == [level]


def test_backup_that_redirects_all_clients_could_not_serve_them():
    nft_dnat("tcp dport 80 redirect to 8080")
    assert "redirects its clients to port 8080" in readiness().obstacles["TCP 10.0.0.9:80"]


@pytest.mark.parametrize(
    ("rule", "is_dropped"),
    [
        ("", True),
        ("meta l4proto ipv6-icmp accept;", False),
        ("icmpv6 type { 135, 136 } accept;", False),
        ("iif eth0 accept;", False),
    ],
)
def test_ipv6_service_needs_neighbour_discovery(rule, is_dropped):
    rules = f"ct state established,related accept; tcp dport 80 accept; {rule}"
    shell(f"nft table inet t {{ chain c {{ type filter hook input priority 0; policy drop; {rules} }}; }}")
    head = "vrrp_instance V {\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {\nfd00::9\n}\n}"
    conflicts = find_conflicts(configured("DR", ["fd00::2"], "fd00::9", head=head), "ipvs", with_closed=True).conflicts
    assert [each.message.endswith("drops IPv6 neighbour discovery") for each in conflicts] == [True] * is_dropped


async def test_redirect_to_a_local_port_is_critical_while_nothing_listens_there():
    nft_dnat("tcp dport 80 redirect to 8080")
    monitor, reports = monitor_of_master(SimpleNamespace(total=0))
    await monitor.check()
    with socket.create_server(("", 8080)):
        await monitor.check()
    assert [each.level for each in reports] == ["critical", "warning"]


def test_input_chain_after_ipvs_or_after_dnat_closes_no_port():
    for priority, is_closed in ((101, False), (-10, True)):
        shell(f"nft flush ruleset; table inet t {{ chain c {{ type filter hook input priority {priority}; policy drop; }}; }}")
        assert bool(readiness(kind="DR").obstacles) is is_closed
    shell("nft table inet t { chain n { type nat hook prerouting priority 0; tcp dport 80 redirect to 81; }; }")
    assert not readiness(kind="DR").obstacles


def test_routes_are_missing_only_if_a_takeover_would_not_add_them():
    routes = "virtual_routes {\n0.0.0.0/0 via 10.0.0.254\n}"
    assert "no route to any of its servers" in str(readiness(servers=["10.7.0.1"]).obstacles)
    assert not readiness(servers=["10.7.0.1", "10.8.0.2"]).obstacles
    assert not readiness(servers=["10.7.0.1"], more=routes).obstacles
    assert (readiness().unrouted, readiness(kind="DR").unrouted, readiness(more=routes).unrouted) == (
        ("TCP 10.0.0.9:80",),
        (),
        (),
    )
    shell("ip route add default via 10.0.0.254")
    assert (readiness().routed, readiness().unrouted) == ((4,), ())


def test_host_cannot_forward_only_without_forwarding_or_with_an_obstacle_for_every_service(iptables):
    head = "vrrp_instance V {\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {\n10.0.0.9\n}\n}"
    head += "\nvirtual_server 10.0.0.9 81 {\nprotocol TCP\nlb_kind DR\nreal_server 10.1.0.2 81 {\n}\n}"
    configuration = configured(head=head)

    def evaluated():
        conflicts = find_conflicts(configuration, "ipvs", with_closed=True).conflicts
        host = evaluate_host(configuration, "ipvs", conflicts, frozenset())
        return len(host.obstacles), host.cannot_forward

    Path("/proc/sys/net/ipv4/conf/eth1/forwarding").write_text("1")
    for ports, expected in {"82": (0, False), "81": (1, False), "80:81": (2, True)}.items():
        iptables("filter", f"-A INPUT -p tcp --dport {ports} -j REJECT")
        assert evaluated() == expected
    iptables("filter", "-A INPUT -j ACCEPT")
    Path("/proc/sys/net/ipv4/conf/eth1/forwarding").write_text("0")
    assert evaluated() == (1, True)


def test_ipvs_needs_forwarding_for_the_replies_of_remote_servers():
    Path("/proc/sys/net/ipv4/conf/eth1/forwarding").write_text("0")
    assert "net.ipv4.ip_forward" in str(readiness().obstacles)
    assert readiness(servers=["10.1.0.2", "10.1.0.1"]).obstacles == readiness().obstacles
    assert readiness("proxy").obstacles == readiness(servers=["10.1.0.1"]).obstacles == readiness(kind="DR").obstacles == {}
    marked = "virtual_server fwmark 6 {\nlb_kind NAT\nreal_server 10.1.0.2 0 {\n}\n}"
    configuration = compile_text(f"{SCRIPTED_INSTANCE.replace('notify_master', '#')}\n{marked}", "a").configuration
    assert "net.ipv4.ip_forward" in str(evaluate_host(configuration, "ipvs", [], frozenset()).obstacles)
    Path("/proc/sys/net/ipv4/conf/eth1/forwarding").write_text("1")
    assert not readiness().obstacles
    nft_forward("drop")
    assert "drops the replies" in str(readiness().obstacles)


def test_backup_has_no_obstacle_that_its_notify_script_may_remove():
    shell("sysctl -w net.ipv4.ip_forward=0")
    script = "notify_master /bin/true"
    assert readiness().obstacles == readiness(more=script, local=frozenset(["10.0.0.9"])).obstacles != {}
    assert (readiness(more=script).obstacles, readiness(more=script).unrouted) == ({}, ())
    assert readiness(more=script).obstacles_before_script == readiness().obstacles


@pytest.mark.parametrize(("after_script", "cleared"), [("accept", ("TCP 10.0.0.9:80",)), ("drop", ())])
async def test_obstacle_that_disappears_at_a_takeover_is_remembered(monkeypatch, after_script, cleared):
    events, clock, alerts = [], SimpleNamespace(now=0), SimpleNamespace(runs_failover_scripts=True)
    daemon = SimpleNamespace(configuration=configured(head=SCRIPTED_INSTANCE), plane=SimpleNamespace(name="ipvs"))
    vars(daemon).update(report=lambda *_: None, broadcast=events.append, find=lambda _: alerts)
    monkeypatch.setattr(firewall_monitor, "time", SimpleNamespace(monotonic=lambda: clock.now, thread_time=float))
    monitor, vips = FirewallMonitor(daemon), frozenset(["10.0.0.9"])
    shell("sysctl -w net.ipv4.ip_forward=1")

    async def cleared_with(rule):
        nft_forward(rule)
        events.clear()
        clock.now += 4
        await monitor.check()
        return (await monitor.snapshot())["host"].cleared_by_script

    assert await cleared_with("drop") == ()
    monitor.receive(LocalAddresses(vips, frozenset()))
    assert await cleared_with(after_script) == ()
    assert TakeoverScriptsRun(vips) in events
    alerts.runs_failover_scripts = False
    assert await cleared_with(after_script) == cleared
    assert TakeoverScriptsRun(vips) not in events
    monitor.receive(LocalAddresses(frozenset(), frozenset()))
    assert await cleared_with("drop") == cleared


def test_review_on_a_backup_mentions_the_notify_script():
    nft_forward("drop")
    configuration = configured(head=SCRIPTED_INSTANCE)
    assert "unless a notify script" in review_services(configuration, "ipvs")[0].reason
    shell("ip address add 10.0.0.9/32 dev eth0")
    assert "unless a notify script" not in review_services(configuration, "ipvs")[0].reason


def test_proxy_passes_the_rules_of_no_accept():
    configuration = configured()
    rules = no_accept_rules.ruleset(Firewall(table="relevo"), ["10.0.0.9"], configuration.virtual_servers[0].keys)
    subprocess.run([program("nft"), "-f", "-"], input=rules, text=True, check=True)
    assert review_services(configuration, "proxy")[0].outcome is Outcome.PASSES
