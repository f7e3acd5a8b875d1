"""``data_plane auto`` selects a data plane that enforces the whole file, and the daemon reports one that does not."""

import contextlib
import errno
import subprocess
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from relevo.config import Severity, compile_text
from relevo.daemon.config.validate_candidate import read_candidate
from relevo.daemon.host_checks.check_host import HostChecks
from relevo.daemon.options import Options
from relevo.daemon.protection_problems import ProtectionProblems
from relevo.errors import PlaneError
from relevo.firewall.conflicts import Effect, Search
from relevo.firewall.inbound_filters import InboundFilters
from relevo.firewall.inspect_firewall_and_routing import HostNetworkSurvey, survey_host_network
from relevo.firewall.ruleset import Ruleset
from relevo.host.network.netlink import NetlinkSocket
from relevo.host.processes import privileges
from relevo.planes import registry, selection, side_effects, unenforced_protection
from tests.conftest import program
from tests.unit.daemon.fake_daemon import FakeDaemon
from tests.unit.in_process_daemon import relevo

DENY = "deny_file /dev/null"


def text_of(settings="", service="", port=80):
    block = f"protocol TCP\nlb_kind NAT\n{service}\nreal_server 10.0.0.1 {port} {{\n}}"
    return f"global_defs {{\n{settings}\n}}\nvirtual_server 192.0.2.1 {port} {{\n{block}\n}}\n"


def file(*parts):
    return compile_text(text_of(*parts), "file").configuration


@pytest.fixture(autouse=True)
def host(monkeypatch):
    """A host with a recent kernel, all data planes and no rules."""
    host = SimpleNamespace(unavailable={}, no_netfilter="", has_rules=False, conflicts=[], survey=HostNetworkSurvey())
    host.source_nat = ""

    def source_nat(*_):
        return host.source_nat

    monkeypatch.setattr(registry, "unavailable_reason", lambda name: host.unavailable.get(name, ""))
    monkeypatch.setattr("relevo.host.running_kernel.netfilter_unavailable_reason", lambda: host.no_netfilter)
    monkeypatch.setattr(unenforced_protection, "Ruleset", lambda: SimpleNamespace(has_input_rules=lambda **_: host.has_rules))
    monkeypatch.setattr(selection, "survey_host_network", lambda: host.survey)
    monkeypatch.setattr(selection, "find_conflicts", lambda _, plane: Search(host.conflicts if plane == "ipvs" else []))
    monkeypatch.setattr(
        side_effects, "ServiceConnections", lambda *_: SimpleNamespace(source_nat=source_nat, source_nat_for_ipvs=source_nat)
    )
    return host


@pytest.mark.parametrize(
    ("parts", "name", "instead_of"),
    [
        ((), "ipvs", ""),
        (("", "lb_kind FULLNAT"), "ebpf", ""),
        (("", "lb_kind FULLNAT\nlb_algo lblc"), "ipvs", "ebpf"),
        (("", "protocol UDP\nops"), "ipvs", ""),
        (("nftables_ipvs\nnftables_ipvs_priority 100",), "ipvs", ""),
        ((DENY,), "ebpf", "ipvs"),
        ((DENY, "protocol UDP\nops"), "ebpf", "ipvs"),
        ((DENY, "lb_kind DR", 21), "ebpf", "ipvs"),
        (("", "src_conn_cur 5"), "ebpf", "ipvs"),
        (("connection_log /var/log/connections",), "ebpf", "ipvs"),
        (("lvs_sync_daemon lo peer 192.0.2.2",), "ebpf", "ipvs"),
        ((DENY, "protocol SCTP"), "ipvs", ""),
        ((DENY, "lb_algo lblc"), "ipvs", ""),
        ((DENY, "", 21), "ipvs", ""),
        ((DENY + "\nlvs_sysctls {\nsecure_tcp 1\n}",), "ipvs", ""),
        ((DENY, "proxy_protocol v2"), "proxy", ""),
        ((DENY + "\ndata_plane ipvs",), "ipvs", ""),
    ],
)
def test_default_is_replaced_only_by_a_data_plane_that_supports_everything(parts, name, instead_of):
    choice = selection.choose(file(*parts))
    assert (choice.name, choice.instead_of) == (name, instead_of)


@pytest.mark.parametrize(
    ("facts", "service", "loss"),
    [
        ({"no_netfilter": "old"}, "", ""),
        ({"has_rules": True}, "", ""),
        ({"no_netfilter": "old", "has_rules": True}, "", "it would bypass the host's firewall: old"),
        ({"unavailable": {"ebpf": "no libbpf"}}, "", "no libbpf"),
        ({"survey": HostNetworkSurvey(translates_sources=True)}, "", "MASQUERADE"),
        ({"survey": HostNetworkSurvey(filters_forwarded=True)}, "", "forward hook"),
        ({"survey": HostNetworkSurvey(filters_forwarded=True, routes_by_mark=True, vrfs=("red",))}, "lb_kind DR", ""),
    ],
)
def test_default_stays_if_the_host_would_lose_a_feature(host, facts, service, loss):
    vars(host).update(facts)
    choice = selection.choose(file(DENY, service))
    assert choice.name == ("ipvs" if loss else "ebpf")
    assert loss in choice.reason


FULLNAT, PROXIED = "lb_kind FULLNAT", "proxy_protocol v2"
FIREWALL = {"no_netfilter": "old", "has_rules": True}
NO_IPVS = {"unavailable": {"ipvs": "no IPVS"}}
NO_EBPF = {"unavailable": {"ebpf": "no libbpf"}}
UNPRIVILEGED = {"unavailable": {"ipvs": "no IPVS", "ebpf": "no libbpf"}}
NO_FORWARDING = {"survey": HostNetworkSurvey(forwards=False)}
ACCEPT_PROXY = "set lb_kind FULLNAT in that service, or data_plane proxy"


def with_services(services, settings=""):
    texts = (text_of("", service, port) for port, service in enumerate(services, 80))
    group = "local_address_group own {\n10.0.0.9\n}\n"
    return compile_text(f"{group}{''.join(texts)}global_defs {{\n{settings}\n}}\n", "file").configuration


@pytest.mark.parametrize(
    ("facts", "settings", "services", "outcome"),
    [
        ({"no_netfilter": "old"}, "", [FULLNAT], "ebpf"),
        ({"has_rules": True}, "", [FULLNAT], "ebpf"),
        (FIREWALL, "", [FULLNAT, "", "lb_kind DR"], "ipvs"),
        (FIREWALL, "data_plane ebpf", [FULLNAT], "ebpf"),
        (FIREWALL | NO_IPVS, "", [FULLNAT], "proxy"),
        (FIREWALL | NO_FORWARDING, "", [FULLNAT], "proxy"),
        (FIREWALL | NO_FORWARDING, "", [FULLNAT, ""], "set data_plane ebpf"),
        (FIREWALL | NO_IPVS, "", [""], "set data_plane ebpf"),
        (FIREWALL | NO_IPVS, "", [f"{FULLNAT}\nladdr_group_name own"], "set data_plane ebpf"),
        (FIREWALL, DENY, [FULLNAT], "set data_plane ebpf"),
        (FIREWALL | {"source_nat": "a rule"}, "", [FULLNAT, ""], "set data_plane ebpf"),
        (FIREWALL | {"source_nat": "a rule"}, "", [FULLNAT], "ipvs"),
        (NO_IPVS | {"source_nat": "a rule"}, "lvs_sysctls {\nconntrack 1\n}", [""], "set data_plane ebpf"),
        ({"source_nat": "a rule"}, "", [f"{FULLNAT}\nlb_algo lblc", ""], "ebpf"),
        (NO_EBPF, "", [FULLNAT, ""], "ipvs"),
        (UNPRIVILEGED, "", [FULLNAT], "proxy"),
        (UNPRIVILEGED, "data_plane proxy", [""], "proxy"),
        *((UNPRIVILEGED, "", [f"lb_kind {method}"], ACCEPT_PROXY) for method in ("NAT", "DR", "TUN")),
        ({}, "", [PROXIED, FULLNAT], "proxy"),
        ({}, "", [PROXIED, ""], ACCEPT_PROXY),
        ({}, "", [f"{PROXIED}\nsorry_server 10.0.0.2 80"], ACCEPT_PROXY),
        ({}, "", [f"{PROXIED}\nreal_server 10.0.0.2 80 {{\nproxy_protocol off\n}}"], ACCEPT_PROXY),
    ],
)
def test_auto_neither_bypasses_the_firewall_nor_changes_a_source_address(host, facts, settings, services, outcome):
    vars(host).update(facts)
    try:
        result = selection.choose(with_services(services, settings)).name
    except PlaneError as error:
        result = str(error).rpartition("with that difference, ")[2]
    assert result == outcome


def test_reload_stays_on_a_bypassed_firewall_but_adds_no_service_that_the_proxy_would_change(host):
    vars(host).update(FIREWALL)
    current, new = with_services([FULLNAT]), with_services([FULLNAT, ""])
    assert selection.can_reload("ebpf", current, new, {})
    assert selection.can_reload("proxy", current, current, {})
    assert not selection.can_reload("proxy", current, new, {})


async def test_reload_refuses_what_a_start_would_refuse_except_for_a_rollback(host, tmp_path):
    vars(host).update(FIREWALL | NO_IPVS)
    (path := tmp_path / "file").write_text(text_of())
    running = Options(str(path), tmp_path, tmp_path), file("data_plane ebpf"), "ebpf", {}
    candidate = await read_candidate(str(path), *running, check_host=False)
    assert "set data_plane ebpf" in candidate.error
    assert not (await read_candidate(candidate.texts, *running, check_host=False)).error


@pytest.mark.parametrize(("effect", "name"), [(Effect.DROPPED, "ebpf"), (Effect.REDIRECTED, "ipvs")])
def test_ipvs_is_not_selected_if_the_firewall_would_drop_its_replies(host, effect, name):
    host.conflicts.append(SimpleNamespace(effect=effect, message="a rule"))
    assert selection.choose(file("", "lb_kind FULLNAT\nlb_algo lblc")).name == name


@pytest.mark.parametrize(("effect", "name"), [(Effect.IGNORED, "ipvs"), (Effect.REDIRECTED, "ebpf")])
def test_ebpf_is_not_selected_if_it_would_ignore_a_dnat_rule(monkeypatch, effect, name):
    conflicts = {"ebpf": [SimpleNamespace(effect=effect, message="a rule")]}
    monkeypatch.setattr(selection, "find_conflicts", lambda _, plane: Search(conflicts[plane]))
    assert selection.choose(file(DENY)).name == name


def test_default_is_used_if_the_kernel_rejects_the_programs():
    reason = "auto: the kernel supports IPVS; ebpf supports the configured deny_file, but it was rejected"
    assert selection.choose(file(DENY), {"ebpf": "it was rejected"}) == registry.Choice("ipvs", reason)


@pytest.mark.parametrize(
    ("running", "current", "new", "is_accepted"),
    [
        ("ipvs", (), (DENY,), True),
        ("ipvs", ("data_plane ipvs",), (DENY,), True),
        ("ebpf", (DENY,), (), True),
        ("ebpf", (DENY,), ("data_plane ipvs",), False),
        ("ebpf", ("", "lb_kind FULLNAT"), (), False),
        ("ipvs", (), ("", "proxy_protocol v2"), False),
    ],
)
def test_reload_is_accepted_while_the_default_is_unchanged(running, current, new, is_accepted):
    assert selection.can_reload(running, file(*current), file(*new), {}) == is_accepted


@pytest.mark.parametrize(("settings", "is_noted"), [(DENY, True), (DENY + "\ndata_plane ebpf", False)])
def test_check_notes_that_the_default_is_replaced(tmp_path, settings, is_noted):
    (tmp_path / "file").write_text(text_of(settings))
    result = relevo("check", tmp_path / "file")
    assert ("selects the data plane ebpf instead of ipvs" in result.out + result.err) == is_noted


@pytest.mark.parametrize(
    ("services", "is_privileged", "as_keepalived", "is_fatal"),
    [([""], True, False, True), ([""], False, False, False), ([""], True, True, False), ([PROXIED, ""], False, False, True)],
)
def test_check_fails_only_if_the_daemon_certainly_refuses(host, monkeypatch, services, is_privileged, as_keepalived, is_fatal):
    vars(host).update(UNPRIVILEGED)
    monkeypatch.setattr(privileges, "can_configure_network", lambda: is_privileged)
    checks = HostChecks(with_services(services), (), as_keepalived=as_keepalived)
    checks.run()
    (finding,) = (each for each in (*checks.diagnostics, *checks.notices) if ACCEPT_PROXY in each.message)
    assert finding.severity is (Severity.FATAL if is_fatal else Severity.NOTE)


def problems_of(daemon):
    return {problem.subject: str(problem.reason) for problem in daemon.problems.active()}


def test_unenforced_keywords_are_problems_until_they_are_removed(tmp_path):
    daemon = FakeDaemon(tmp_path)
    daemon.plane = registry.Choice("ipvs", "")
    component = ProtectionProblems(daemon)
    component.configure(file(DENY + "\nconnection_log /var/log/connections", "syn_challenge\nsrc_conn_cur 5"))
    assert problems_of(daemon).keys() == {"deny_file", "syn_challenge", "src_conn_cur"}
    assert "set data_plane ebpf" in problems_of(daemon)["deny_file"]
    component.configure(file())
    assert problems_of(daemon) == {}


@pytest.mark.parametrize(("settings", "remedy"), [("", "restart to select another"), ("data_plane ebpf", "set data_plane ipvs")])
async def test_bypassed_firewall_is_a_problem_while_it_has_rules(tmp_path, host, settings, remedy):
    daemon = FakeDaemon(tmp_path)
    daemon.plane, daemon.configuration, host.no_netfilter = registry.Choice("ebpf", ""), file(settings), "old"
    component = ProtectionProblems(daemon)
    for host.has_rules in (False, True, False):
        await component.snapshot()
        assert (remedy in problems_of(daemon).get("host firewall", "")) == host.has_rules


@pytest.mark.usefixtures("lone_host")
def test_only_filter_rules_of_other_programs_are_a_firewall():
    for table, chain, hook, counts in (
        ("own", "a", "filter hook input", False),
        ("relevo_x", "a", "filter hook input", False),
        ("relevo_x", "b", "nat hook postrouting", False),
        ("host", "relevo_groups", "filter hook prerouting", False),
        ("host", "a", "nat hook prerouting", False),
        ("host", "b", "filter hook forward", False),
        ("host", "c", "filter hook input", True),
    ):
        rules = f"table ip {table} {{ chain {chain} {{ type {hook} priority 0; tcp dport 9 drop; }}; }}"
        subprocess.run([program("nft"), rules], check=True)
        assert Ruleset().has_input_rules("own") == counts, rules
    assert not survey_host_network().translates_sources


@pytest.mark.usefixtures("lone_host")
@pytest.mark.parametrize("command", ["-P INPUT DROP", "-t raw -A PREROUTING -s 192.0.2.66 -j DROP"])
def test_rule_or_drop_policy_of_legacy_iptables_is_a_firewall(command):
    iptables = program("iptables-legacy")
    if subprocess.run([iptables, "-A", "FORWARD", "-j", "DROP"], check=False).returncode:
        pytest.skip("legacy iptables is unavailable")
    assert not Ruleset().has_input_rules("own")
    subprocess.run([iptables, *command.split()], check=True)
    assert Ruleset().has_input_rules("own")


@pytest.mark.usefixtures("lone_host")
@pytest.mark.parametrize(("code", "counts"), [(errno.EPERM, True), (errno.ENOBUFS, True), (errno.EPROTONOSUPPORT, False)])
def test_unreadable_firewall_counts_as_having_rules(monkeypatch, code, counts):
    monkeypatch.setattr(NetlinkSocket, "request", Mock(side_effect=OSError(code, "cause")))
    assert Ruleset().has_input_rules("own") == counts
    with contextlib.closing(InboundFilters()) as filters:
        assert filters._nftables_may_drop() == counts


def test_extensions_off_does_not_replace_a_missing_ipvs(host):
    host.unavailable["ipvs"] = "no IPVS"
    assert selection.choose(file()).name == "ebpf"
    with pytest.raises(PlaneError, match="no IPVS, and extensions off prevents"):
        selection.choose(file("extensions off"))
    assert selection.choose(compile_text("global_defs {\nextensions off\n}\n", "file").configuration)


@pytest.mark.parametrize(("settings", "service"), [(DENY, ""), ("", "lb_kind FULLNAT"), ("data_plane ebpf", "")])
def test_relevo_keyword_selects_another_data_plane_despite_extensions_off(host, settings, service):
    host.unavailable["ipvs"] = "no IPVS"
    assert selection.choose(file(f"extensions off\n{settings}", service)).name == "ebpf"
