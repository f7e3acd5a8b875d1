"""The reader's answers about whole connections agree with real IPVS, and the selected data plane applies the firewall."""

from __future__ import annotations

import itertools
import json
import re
import shlex
import sys
from pathlib import Path

import pytest

from tests.conftest import program
from tests.interop.firewalls import programs
from tests.interop.firewalls.ipvs_site import VIPS
from tests.support.kernel import PYTEST, SOURCE_NAT_MODULES, debian_13_kernel, emulated_kernel, installed_kernel, run_with_ipvs

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("modprobe", "namespaces")]

AS_IN_THE_GUIDE = {
    "node, conntrack 0": dict.fromkeys(("NAT TCP", "NAT UDP", "DR TCP", "TUN TCP", "local TCP"), "DROPPED"),
    "node, conntrack 1": dict.fromkeys(("DR TCP", "TUN TCP"), "DROPPED"),
    "exempt, conntrack 0": dict.fromkeys(("NAT TCP", "NAT UDP", "local TCP"), "DROPPED"),
    "exempt, conntrack 1": {},
}
"""The services that lose packets on a node with open ports, without and with the guide's exemption for DR and TUN."""


def exemptions(name: str) -> list[str]:
    return [command for vip in VIPS[1:3] for command in programs.exemption_commands(name, vip)]


def compare(rulesets, kernel, directory: Path) -> dict[str, dict[str, str]]:
    file = directory / "rulesets.json"
    file.write_text(json.dumps(rulesets))
    ran = run_with_ipvs([sys.executable, "-m", "tests.interop.firewalls.ipvs_site", str(file)], kernel)
    assert ran.status == 0, ran.output[-6000:]
    results = json.loads(re.search("RESULTS (.*)", ran.output)[1])
    wrong = [f"{name}: {service}: {text}" for name in results for service, text in results[name].items() if " but " in text]
    assert not wrong, "\n".join(wrong)
    return results


def not_passing(results: dict[str, dict[str, str]]) -> dict[str, dict[str, str]]:
    return {name: {service: text for service, text in results[name].items() if text != "PASSES"} for name in results}


@pytest.mark.full
def test_each_packet_has_the_expected_state_at_each_hook(tmp_path):
    program("linux.uml")
    hooks, states = ("PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"), ("NEW", "ESTABLISHED", "INVALID", "UNTRACKED")
    rulesets = {
        f"{hook} {state}": {"iptables-legacy-restore": f"*mangle\n-A {hook} -m conntrack --ctstate {state} -j DROP\nCOMMIT\n"}
        for hook, state in itertools.product(hooks, states)
    }
    results = compare(rulesets, installed_kernel, tmp_path)
    remote = [text for each in results.values() for service, text in each.items() if service.startswith(("NAT", "DR"))]
    assert set(remote) == {"PASSES", "DROPPED"}


@pytest.mark.full
def test_ufw_behaves_as_the_guide_says(tmp_path):
    program("linux.uml")
    node = [*programs.node_commands("ufw"), "ufw allow 80/udp"]
    rulesets = {
        "node": programs.ufw(*node, variant="legacy"),
        "exempt": programs.ufw(*node, *exemptions("ufw"), variant="legacy"),
    }
    failing = not_passing(compare({name: rules.by_loader for name, rules in rulesets.items()}, installed_kernel, tmp_path))
    assert failing == AS_IN_THE_GUIDE


@pytest.mark.full
def test_firewalld_behaves_as_the_guide_says(tmp_path):
    program("qemu-system-x86_64")
    node = ["firewall-cmd --permanent --add-port=80/udp", *programs.node_commands("firewalld")]
    rulesets = {"node": programs.firewalld(*node), "exempt": programs.firewalld(*node, *exemptions("firewalld"))}
    failing = not_passing(compare({name: rules.by_loader for name, rules in rulesets.items()}, emulated_kernel, tmp_path))
    assert failing == AS_IN_THE_GUIDE


@pytest.mark.full
def test_docker_drops_only_the_replies_of_nat_servers(tmp_path):
    program("linux.uml")
    rules = programs.docker(programs.docker_guide_commands()[0], variant="legacy")
    failing = not_passing(compare({"node": rules.by_loader}, installed_kernel, tmp_path))
    assert list(failing.values()) == [{"NAT TCP": "DROPPED", "NAT UDP": "DROPPED"}] * 2


@pytest.mark.parametrize(("mode", "untracked"), [("iptables", {"NAT TCP": "DROPPED"}), ("nftables", {})])
@pytest.mark.full
def test_kube_proxy_drops_at_most_the_untracked_replies_of_nat_servers(mode, untracked, tmp_path):
    program("qemu-system-x86_64")
    failing = not_passing(compare({"node": programs.kube_proxy(mode).by_loader}, emulated_kernel, tmp_path))
    assert failing == {"node, conntrack 0": untracked, "node, conntrack 1": {}}


@pytest.mark.full
def test_source_nat_with_the_match_ipvs_is_reported_for_its_service_until_it_applies(tmp_path):
    """The reader cannot know whether the server needs the rule, so the outcome is unknown."""
    program("linux.uml")
    rules = {
        "own": f"--vaddr {VIPS[0]}/32 --vproto tcp --vport 80 --vdir ORIGINAL --vmethod MASQ",
        "address": f"! --vaddr {VIPS[0]}/32",
        "port": "--vport 81",
        "replies": "--vdir REPLY",
    }
    rulesets = {
        name: {"iptables-legacy-restore": f"*nat\n-A POSTROUTING -o eth1 -m ipvs {match} -j MASQUERADE\nCOMMIT\n"}
        for name, match in rules.items()
    }
    failing = not_passing(compare(rulesets, installed_kernel, tmp_path))
    assert {name: services for name, services in failing.items() if services} == {"own, conntrack 0": {"NAT TCP": "UNKNOWN"}}


def blocked_clients(kernel):
    modules = " ".join(("ipv6", "ip_vs", "ipip", "iptable_filter", *SOURCE_NAT_MODULES))
    command = shlex.join([*PYTEST, "tests/netns/test_blocked_clients.py"])
    return pytest.mark.uml("sh", "-c", f"modprobe -qa {modules}; {command}", kernel=kernel)


@pytest.mark.parametrize(
    "version",
    [
        pytest.param("6.1", marks=blocked_clients(installed_kernel)),
        pytest.param("6.12", marks=[blocked_clients(debian_13_kernel), pytest.mark.full]),  # later ones have no firewall
    ],
)
def test_blocked_client_is_never_served_without_data_plane(version, ran):
    assert ran.status == 0, ran.output[-6000:]
    assert "skipped" not in ran.output, ran.output[-6000:]
