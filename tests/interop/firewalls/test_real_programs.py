"""The reader with the rules of the real programs. ``tests/uml/test_firewalls.py`` sends connections through them."""

from __future__ import annotations

import contextlib
import itertools

import pytest

from relevo.cli.setup import check_firewall, command
from relevo.cli.setup.parameters import Parameters
from relevo.config import compile_text
from relevo.daemon.host_checks.check_host import HostChecks
from relevo.errors import HostError
from relevo.firewall.conflicts import Effect, find_conflicts
from relevo.firewall.review import review_services
from relevo.model.subnet_interface import HostAddress
from relevo.wire.firewall.evaluate import Outcome
from tests.interop.firewalls import programs
from tests.interop.firewalls.kubernetes_api import NODE_PORT
from tests.support.network import Network

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("namespaces")]

ADDRESSES = {4: ("10.1.0.", "10.2.0.", 24), 6: ("2001:db8:1::", "2001:db8:2::", 64)}
TRACKING = "global_defs {\nlvs_sysctls {\nconntrack 1\n}\n}\n"


@pytest.fixture
def host():
    with Network() as network:
        host = network.add_host("node")
        for side, interface in enumerate(("eth0", "eth1")):
            network.connect(host, f"lan{side}", *(f"{each[side]}1/{each[2]}" for each in ADDRESSES.values()), interface=interface)
        yield host


@pytest.fixture(params=["firewalld", "ufw"])
def firewall(request):
    return request.param


def load_rules(host, firewall, *more_commands):
    getattr(programs, firewall)(*programs.node_commands(firewall), *more_commands).load(host)


@pytest.fixture
def node(host, firewall):
    """Enter a host that has the guide's rules for all nodes."""
    load_rules(host, firewall)
    with host.inside():
        yield


def configured(method, version=4, port=80, head="", is_local=False, protocol="TCP"):
    outside, inside, _ = ADDRESSES[version]
    server = f"{inside}1" if is_local else f"{inside if 'NAT' in method else outside}11"
    instance = f"vrrp_instance V {{\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {{\n{outside}9\n}}\n}}\n"
    settings = f"protocol {protocol}\nlb_kind {method}\n"
    service = f"virtual_server {outside}9 {port} {{\n{settings}real_server {server} {port} {{\n}}\n}}\n"
    return compile_text(head + instance + service, "file").configuration


def outcomes(host, head=""):
    """Return the outcomes other than ``PASSES``, by data plane and forwarding method."""
    sites = [("ipvs", method) for method in ("NAT", "DR", "TUN", "FULLNAT")] + [("ebpf", "NAT"), ("proxy", "NAT")]
    with host.inside():
        reviews = {f"{plane} {method}": review_services(configured(method, head=head), plane)[0] for plane, method in sites}
    return {site: review.outcome for site, review in reviews.items() if review.outcome is not Outcome.PASSES}


def conflicts(host, method, port=80):
    with host.inside():
        return [f"{each.message}: {each.hint}" for each in find_conflicts(configured(method, port=port), "ipvs").conflicts]


def assert_passes(configuration, plane="ipvs"):
    (review,) = review_services(configuration, plane)
    assert review.outcome is Outcome.PASSES, (plane, configuration.virtual_servers[0].forwarding, review)


def test_translating_services_that_are_set_up_as_in_the_guide_pass(node):
    for version in ADDRESSES:
        assert_passes(configured("FULLNAT", version))
        assert_passes(configured("NAT", version, head=TRACKING))
        assert_passes(configured("NAT", version, head=TRACKING, is_local=True))
        assert_passes(configured("NAT", version), "ebpf")
        assert_passes(configured("NAT", version), "proxy")


def site(version, port=80):
    net, _, length = ADDRESSES[version]
    return Parameters(f"{net}9", length, 9, (f"{net}1", f"{net}2"), None, (f"{net}11",), port)


def dropped_fins(version):
    return check_firewall.Firewall(site(version), site(version).nodes[0], "eth0").dropped_fins()


def test_direct_routing_passes_with_the_exemption_that_init_and_the_guide_name(host, firewall, monkeypatch):
    monkeypatch.setattr(check_firewall, "_is_firewalld_active", lambda: firewall == "firewalld")
    monkeypatch.setattr(check_firewall, "_is_ufw_enabled", lambda: firewall == "ufw")
    load_rules(host, firewall)
    with host.inside():
        dropped = [dropped_fins(version) for version in ADDRESSES]
    advice = [line.replace("sudo ", "") for each in dropped for line in check_firewall.commands_to_allow(each)]
    assert [line.replace("| tee -a ", ">>") for line in advice] == [
        line for version in ADDRESSES for line in programs.exemption_commands(firewall, site(version).vip)
    ]
    host.run("nft", "flush", "ruleset")
    load_rules(host, firewall, *advice)
    with host.inside():
        assert not any(map(dropped_fins, ADDRESSES))
        for version, method, head in itertools.product(ADDRESSES, ("DR", "TUN"), ("", TRACKING)):
            assert_passes(configured(method, version, head=head))


@pytest.mark.parametrize("version", ADDRESSES)
def test_dropped_fin_is_named_only_on_request_and_its_hint_corrects_it(host, node, version):
    """Such a service serves its clients, so the daemon must not raise a problem, or refuse a failover."""
    configuration = configured("DR", version)
    assert dropped_fins(version)
    assert not find_conflicts(configuration, "ipvs", with_closed=True).conflicts
    assert not find_conflicts(configuration, "ebpf", with_fin=True).conflicts
    (conflict,) = find_conflicts(configuration, "ipvs", with_fin=True).conflicts
    assert "drops the FIN and RST segments" in conflict.message
    assert review_services(configuration, "ipvs")[0].outcome is Outcome.DROPPED
    host.shell(conflict.hint.partition("with the rule ")[2])
    assert_passes(configuration)


@pytest.mark.parametrize(("plane", "count"), [("ipvs", 1), ("ebpf", 0)])
def test_check_and_init_report_a_dropped_fin_only_on_ipvs(node, monkeypatch, capsys, plane, count):
    checks = HostChecks(configured("DR"), ())
    checks.plane = plane
    checks._check_firewall()
    assert ["FIN and RST" in each.message for each in checks.mistakes] == [True] * count
    monkeypatch.setattr(command, "unavailable_reason", lambda name: "" if name == plane else "absent")
    monkeypatch.setattr(check_firewall, "_is_firewalld_active", lambda: False)
    with pytest.raises(HostError) if count else contextlib.nullcontext():
        assert command._check_firewall(site(4), HostAddress("eth0", "10.1.0.1", 24)) == []
    assert capsys.readouterr().out.count("FIN and RST") == count


def test_init_finds_only_a_port_that_the_guide_has_not_opened(node):
    """ufw drops a packet whose destination is neither local nor multicast."""
    for version, port in itertools.product(ADDRESSES, (80, 81)):
        firewall = check_firewall.Firewall(site(version, port), site(version).nodes[0], "eth0")
        dropped, is_closed = firewall.dropped_from_clients()
        assert (firewall.dropped_from_peers(), bool(dropped), is_closed) == ([], port == 81, port == 81)


@pytest.mark.parametrize("version", ADDRESSES)
@pytest.mark.parametrize("protocol", ["TCP", "UDP"])
def test_closed_port_is_found(node, version, protocol):
    """ufw has rules for DHCP that test both ports."""
    (conflict,) = find_conflicts(configured("DR", version, port=81, protocol=protocol), "ipvs", with_closed=True).conflicts
    assert conflict.effect is Effect.CLOSED


@pytest.mark.parametrize("version", ADDRESSES)
def test_sysctl_is_named_where_it_decides(node, version):
    (conflict,) = find_conflicts(configured("NAT", version), "ipvs", with_fin=True).conflicts
    assert "drops the replies of" in conflict.message
    assert "lvs_sysctls { conntrack 1 }" in conflict.hint
    (conflict,) = find_conflicts(configured("NAT", version, is_local=True), "ipvs", with_fin=True).conflicts
    assert conflict.effect is Effect.FIN_DROPPED
    assert "lvs_sysctls { conntrack 1 }" in conflict.hint
    (conflict,) = find_conflicts(configured("DR", version, head=TRACKING), "ipvs").conflicts
    assert "after their SYN" in conflict.message
    assert "with net.ipv4.vs.conntrack" in conflict.hint


@pytest.mark.parametrize("variant", ["nft", "legacy"])
def test_docker_takes_its_published_port_and_drops_replies_until_the_guide_is_followed(host, variant):
    publish, accept_replies = programs.docker_guide_commands()
    programs.docker(publish, variant=variant).load(host)
    assert outcomes(host) == {"ipvs NAT": Outcome.DROPPED, "ipvs FULLNAT": Outcome.DROPPED}
    assert "DOCKER-USER -s 10.2.0.11" in conflicts(host, "NAT")[0]
    assert "redirects its clients to 172.17.0.2:80" in conflicts(host, "FULLNAT", port=8080)[0]
    host.shell(accept_replies.replace("iptables", f"iptables-{variant}").replace("192.0.2.0", "10.2.0.0").replace("8080", "80"))
    assert outcomes(host) == {}


@pytest.mark.full
def test_kube_proxy_with_iptables_drops_untracked_replies_and_takes_its_node_port(host):
    programs.kube_proxy("iptables").load(host)
    assert outcomes(host) == {"ipvs NAT": Outcome.DROPPED}
    assert "lvs_sysctls { conntrack 1 }" in conflicts(host, "NAT")[0]
    assert outcomes(host, TRACKING) == {}
    assert "redirects its clients to 10.244.0.5:80" in conflicts(host, "FULLNAT", port=NODE_PORT)[0]


@pytest.mark.full
def test_kube_proxy_with_nftables_passes_all_services(host):
    programs.kube_proxy("nftables").load(host)
    assert outcomes(host) == outcomes(host, TRACKING) == {}
