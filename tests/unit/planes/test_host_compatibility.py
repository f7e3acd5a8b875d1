"""Host-specific limitations of the data planes, as shown by check, doctor, status and the log."""

import pytest
from scripts.host_features import FEATURES, Support

from relevo.firewall.inspect_firewall_and_routing import HostNetworkSurvey
from relevo.model import Configuration, Endpoint, Forwarding, Protocol, RealServer, VirtualServer
from relevo.planes.ebpf.fullnat_sources import choose_ports
from relevo.planes.host_compatibility import host_limitations


def served_by(forwarding, address="10.0.0.1"):
    server = RealServer(endpoint=Endpoint(address, 80), forwarding=forwarding)
    service = VirtualServer(endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP, real_servers=(server,))
    return Configuration(virtual_servers=(service,))


@pytest.mark.parametrize(
    ("plane", "rules", "words"),
    [
        ("ipvs", HostNetworkSurvey(forwards=False), ["ip_forward"]),
        ("ipvs", HostNetworkSurvey(encrypts=True), ["IPsec"]),
        ("ipvs", HostNetworkSurvey(filters_forwarded=True, routes_by_mark=True), []),
        ("ebpf", HostNetworkSurvey(filters_forwarded=True, routes_by_mark=True), ["forward hook", "fwmark"]),
        ("ebpf", HostNetworkSurvey(forwards=False, encrypts=True), []),
        (
            "ebpf",
            HostNetworkSurvey(translates_sources=True, uses_nfqueue=True, encrypts_by_mark=True),
            ["MASQUERADE", "NFQUEUE", "VTI"],
        ),
        ("ebpf", HostNetworkSurvey(filters_forwarded=True, encrypts=True), ["input interface lo", "forward hook"]),
        ("ebpf", HostNetworkSurvey(per_flow_rules=(7, 9), hashes_ports=True), ["(priority 7, 9)", "multipath"]),
        ("ipvs", HostNetworkSurvey(per_flow_rules=(7, 9), hashes_ports=True), []),
        ("ebpf", HostNetworkSurvey(tc_filter_interfaces=("eth0",)), ["ingress filters on eth0"]),
        ("proxy", HostNetworkSurvey(routes_by_mark=True), ["terminates", "fwmark"]),
        ("ipvs", HostNetworkSurvey(vrfs=("red",)), ["VRF red"]),
        ("ebpf", HostNetworkSurvey(vrfs=("red",)), ["VRF red"]),
        ("proxy", HostNetworkSurvey(vrfs=("red",)), ["VRF red", "terminates"]),
    ],
)
def test_limitations_depend_on_the_hosts_rules(plane, rules, words):
    reported = list(host_limitations(plane, rules))
    assert len(reported) == len(words)
    assert all(word in text for word, text in zip(words, reported, strict=True))


@pytest.mark.parametrize(
    ("address", "setting"), [("10.0.0.1", "net.ipv4.ip_forward"), ("fd00::1", "net.ipv6.conf.all.forwarding")]
)
def test_only_nat_servers_need_forwarding_for_their_ip_version(address, setting):
    rules = HostNetworkSurvey(forwards=False, forwards_ipv6=False)
    assert list(host_limitations("ipvs", rules, served_by(Forwarding.DR, address))) == []
    (reported,) = host_limitations("ipvs", rules, served_by(Forwarding.NAT, address))
    assert reported.startswith(setting)


def test_kernel_without_netfilter_hook_is_reported():
    (reported,) = host_limitations("ebpf", HostNetworkSurvey(), problem="Linux 6.4 has it")
    assert "firewall does not apply" in reported
    assert reported.endswith("Linux 6.4 has it")


def test_feature_table_has_unique_keys_and_covers_every_support_level():
    keys = [feature.key for feature in FEATURES]
    assert len(keys) == len(set(keys)) >= 45
    assert {feature.ebpf for feature in FEATURES} == set(Support)


@pytest.mark.parametrize(
    ("low", "high", "expected"),
    [
        (32_768, 60_999, range(1024, 32_768)),
        (1024, 20_000, range(20_001, 65_536)),
        (1024, 65_535, range(0)),
        (40_000, 41_000, range(1024, 40_000)),
    ],
)
def test_snat_port_range_avoids_the_ephemeral_range(low, high, expected):
    found = choose_ports(range(low, high + 1))
    assert (len(found), list(found[:1])) == (len(expected), list(expected[:1]))


def test_ipvs_reports_a_nat_server_on_loopback():
    rules, direct = HostNetworkSurvey(), served_by(Forwarding.DR, "127.0.0.1")
    assert list(host_limitations("ipvs", rules, direct)) == []
    (reported,) = host_limitations("ipvs", rules, served_by(Forwarding.FULLNAT, "127.0.0.1"))
    assert "no remote client to 127.0.0.1" in reported
