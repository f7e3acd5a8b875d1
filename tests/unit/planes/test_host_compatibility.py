"""Host-specific limitations of the data planes, as shown by check, doctor, status and the log."""

import pytest
from scripts.host_features import FEATURES, Way

from relevo.host.network.host_network_survey import PacketRules
from relevo.model import Configuration, Endpoint, Forwarding, Protocol, RealServer, VirtualServer
from relevo.planes.ebpf.local_ports import choose
from relevo.planes.host_compatibility import lacking


def served_by(forwarding, address="10.0.0.1"):
    server = RealServer(endpoint=Endpoint(address, 80), forwarding=forwarding)
    service = VirtualServer(endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP, real_servers=(server,))
    return Configuration(virtual_servers=(service,))


@pytest.mark.parametrize(
    ("plane", "rules", "words"),
    [
        ("ipvs", PacketRules(forwards=False), ["ip_forward"]),
        ("ipvs", PacketRules(encrypts=True), ["IPsec"]),
        ("ipvs", PacketRules(filters_forwarded=True, routes_by_mark=True), []),
        ("ebpf", PacketRules(filters_forwarded=True, routes_by_mark=True), ["forward hook", "fwmark"]),
        ("ebpf", PacketRules(forwards=False, encrypts=True), []),
        ("ebpf", PacketRules(translates_sources=True, queues=True, encrypts_by_mark=True), ["MASQUERADE", "NFQUEUE", "VTI"]),
        ("ebpf", PacketRules(filters_forwarded=True, encrypts=True), ["input interface lo", "forward hook"]),
        ("ebpf", PacketRules(cloned_at=frozenset({"10.0.0.1"})), ["packet socket"]),
        ("ebpf", PacketRules(polices_at=("eth0",)), ["ingress filters on eth0"]),
        ("proxy", PacketRules(routes_by_mark=True), ["terminates", "fwmark"]),
        ("ipvs", PacketRules(vrfs=("red",)), ["VRF red"]),
        ("ebpf", PacketRules(vrfs=("red",)), ["VRF red"]),
        ("proxy", PacketRules(vrfs=("red",)), ["VRF red", "terminates"]),
    ],
)
def test_limitations_depend_on_the_hosts_rules(plane, rules, words):
    said = list(lacking(plane, rules))
    assert len(said) == len(words)
    assert all(word in text for word, text in zip(words, said, strict=True))


@pytest.mark.parametrize(
    ("address", "setting"), [("10.0.0.1", "net.ipv4.ip_forward"), ("fd00::1", "net.ipv6.conf.all.forwarding")]
)
def test_only_nat_servers_need_forwarding_for_their_ip_version(address, setting):
    rules = PacketRules(forwards=False, forwards_ipv6=False)
    assert list(lacking("ipvs", rules, served_by(Forwarding.DR, address))) == []
    (said,) = lacking("ipvs", rules, served_by(Forwarding.NAT, address))
    assert said.startswith(setting)


@pytest.mark.parametrize(("field", "word"), [("alone_at", "SO_REUSEPORT"), ("cloned_at", "packet socket")])
def test_local_server_with_unassignable_socket_is_reported(field, word):
    assert list(lacking("ebpf", PacketRules(**{field: frozenset({"10.0.0.2"})}), served_by(Forwarding.NAT))) == []
    rules = PacketRules(**{field: frozenset({"10.0.0.1"})})
    (said,) = lacking("ebpf", rules, served_by(Forwarding.NAT))
    assert "10.0.0.1" in said
    assert word in said
    assert list(lacking("ebpf", rules, served_by(Forwarding.DR))) == []


def test_kernel_without_netfilter_hook_is_reported():
    (said,) = lacking("ebpf", PacketRules(), problem="Linux 6.4 has it")
    assert "firewall does not apply" in said
    assert said.endswith("Linux 6.4 has it")


def test_feature_table_has_unique_keys_and_covers_every_support_level():
    keys = [feature.key for feature in FEATURES]
    assert len(keys) == len(set(keys)) >= 45
    assert {feature.ebpf for feature in FEATURES} == set(Way)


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
    found = choose(low, high)
    assert (len(found), list(found[:1])) == (len(expected), list(expected[:1]))
