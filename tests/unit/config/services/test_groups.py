"""Tests for virtual server groups, firewall marks and local address groups."""

from __future__ import annotations

import pytest

from relevo.config.services.groups import MAX_MEMBERS
from relevo.fsm.pool import PoolMachine
from relevo.model import Endpoint, Forwarding, Protocol, RealServer, ServiceKey, VirtualServer
from tests.unit.config.compile_shortcuts import Like, compiled, messages

SERVER = "real_server 10.0.0.1 {\n}\n"
MIXED = "192.0.2.1 80\n2001:db8::1 80"


def group(lines: str, settings: str = "", servers: str = SERVER) -> str:
    service = f"virtual_server group G {{\nprotocol TCP\npersistence_timeout 5\n{settings}\n{servers}}}\n"
    return f"virtual_server_group G {{\n{lines}\n}}\n{service}"


def only(text: str) -> VirtualServer:
    (service,) = compiled(text).configuration.virtual_servers
    return service


def tcp(address: str, port: int = 80) -> ServiceKey:
    return ServiceKey(Protocol.TCP, Endpoint(address, port))


@pytest.mark.parametrize(
    ("line", "keys"),
    [
        ("192.0.2.1 80", [tcp("192.0.2.1")]),
        ("192.0.2.1", [tcp("192.0.2.1", 0)]),
        ("192.0.2.1 65535-65535", [tcp("192.0.2.1", 65535)]),
        ("192.0.2.1-2 80-81", [tcp(f"192.0.2.{last}").with_ports(80, 81) for last in (1, 2)]),
        ("192.0.2.1 1-65535", [tcp("192.0.2.1").with_ports(1, 65535)]),
        ("192.0.2.254-255 80", [tcp("192.0.2.254"), tcp("192.0.2.255")]),
        ("192.0.2.255-192.0.3.0 80", [tcp("192.0.2.255"), tcp("192.0.3.0")]),
        ("192.0.2.9-9 80", [tcp("192.0.2.9")]),
        ("192.0.2.8/31 80", [tcp("192.0.2.8"), tcp("192.0.2.9")]),
        ("2001:db8::fffe-ffff 80", [tcp("2001:db8::fffe"), tcp("2001:db8::ffff")]),
        ("2001:db8::1-2001:db8::2 80", [tcp("2001:db8::1"), tcp("2001:db8::2")]),
        ("2001:db8::/127 80", [tcp("2001:db8::"), tcp("2001:db8::1")]),
        ("fwmark 4", [ServiceKey.of_mark(4)]),
        ("fwmark 4294967295 inet6", [ServiceKey.of_mark(0xFFFFFFFF, ipv6=True)]),
        ("fwmark 4 inet", [ServiceKey.of_mark(4)]),
    ],
)
def test_group_line_expands_to_service_keys(line: str, keys: list[ServiceKey]) -> None:
    text = group(line)
    assert list(only(text.replace("10.0.0.1", "fd00::1") if ":" in str(keys[0].endpoint.address) else text).keys) == keys


@pytest.mark.parametrize(
    ("line", "reported"),
    [
        ("host 80", "error: 'host' is not an IP address"),
        ("192.0.2.1 http", "error: 'http' is not a port number"),
        ("192.0.2.1 81-80", "error: invalid port range 81-80"),
        ("192.0.2.1 0-80", "error: invalid port range 0-80"),
        ("192.0.2.1 80-65536", "error: invalid port range 80-65536"),
        ("192.0.2.9-3 80", "error: invalid range 192.0.2.9-3: the end is below the start"),
        ("192.0.2.9-256 80", "error: '256' is not the end of a range"),
        ("192.0.2.9-2001:db8::1 80", "error: 192.0.2.9 and 2001:db8::1 have different IP versions"),
        ("192.0.2.9- 80", "error: '' is not the end of a range"),
        ("10.0.0.0/8 80", f"error: 10.0.0.0/8 contains 16777216 addresses: the maximum is {MAX_MEMBERS}"),
        ("10.0.0.0-10.255.255.255 80", "error: 10.0.0.0-10.255.255.255 contains 16777216 …"),
        ("10.0.0.0/33 80", "error: invalid network '10.0.0.0/33'"),
        ("fwmark", "missing: 'virtual_server_group' needs a firewall mark"),
        ("fwmark 0", "error: 0 is out of range"),
        ("fwmark 1 ipx", "error: 'ipx' is not an IP version"),
    ],
)
def test_invalid_group_line_is_reported_and_other_lines_apply(line: str, reported: str) -> None:
    result = compiled(group(f"192.0.2.77 80\n{line}"))
    assert messages(result) == [Like(reported)]
    assert result.configuration.virtual_servers[0].keys == (tcp("192.0.2.77"),)


@pytest.mark.parametrize(
    ("line", "reported", "keys"),
    [
        (
            "192.0.2.9/31 80",
            "warning: '192.0.2.9/31' is treated as the network 192.0.2.8/31; keepalived ignores the line",
            (tcp("192.0.2.8"), tcp("192.0.2.9")),
        ),
        (
            "192.0.2.9-9 80",
            "warning: the range '192.0.2.9-9' contains a single address; keepalived ignores the line",
            (tcp("192.0.2.9"),),
        ),
    ],
)
def test_line_ignored_by_keepalived_is_used_with_warning(line, reported, keys) -> None:
    result = compiled(group(line))
    assert messages(result) == [reported]
    assert result.configuration.virtual_servers[0].keys == keys


def test_oversized_group_is_ignored() -> None:
    result = compiled(group("10.0.0.0/18 80\n10.1.0.0 80"))
    assert sorted(messages(result)) == [
        "error: group 'G' has 16385 members: the maximum is 16384",
        Like("error: virtual_server_group 'G' does not exist …"),
        "fatal: nothing to run: every vrrp_instance and virtual_server is ignored",
    ]


def test_mixed_group_uses_ip_version_of_first_member() -> None:
    result = compiled(group(MIXED))
    assert messages(result) == ["error: group 'G' mixes IP versions: only IPv4, the version of its first member, is used"]
    assert result.configuration.virtual_servers[0].keys == (tcp("192.0.2.1"),)


def test_group_service_has_keepalived_name_and_first_endpoint() -> None:
    service = only(group("192.0.2.1 80\n192.0.2.2 80"))
    assert (service.name, service.group, service.endpoint) == ("[G]:0", "G", Endpoint("192.0.2.1", 80))


def test_group_server_has_no_port_unless_configured() -> None:
    text = group("192.0.2.1 80", servers=SERVER + "real_server 10.0.0.2 8080 {\nTCP_CHECK {\n}\n}\n")
    servers = only(text).real_servers
    assert servers[0] == RealServer(endpoint=Endpoint("10.0.0.1"))
    assert servers[1].endpoint == Endpoint("10.0.0.2", 8080)
    assert servers[1].checks[0].connect == Endpoint("10.0.0.2", 8080)


def test_check_of_group_server_uses_first_member_port() -> None:
    text = group("192.0.2.1 81\n192.0.2.1 82", servers="real_server 10.0.0.2 {\nTCP_CHECK {\n}\n}\n")
    assert only(text).real_servers[0].checks[0].connect == Endpoint("10.0.0.2", 81)


def test_an_address_belongs_to_one_virtual_server() -> None:
    result = compiled(group("192.0.2.1-3 80") + f"virtual_server 192.0.2.3 80 {{\nprotocol TCP\n{SERVER}}}\n")
    assert messages(result) == ["error: TCP 192.0.2.3:80 already belongs to virtual server [G]:0: [192.0.2.3]:tcp:80 is ignored"]
    assert len(result.configuration.virtual_servers) == 1


# -- firewall marks ----------------------------------------------------------------------------------------------------


def test_fwmark_service_has_keepalived_name() -> None:
    service = only(f"virtual_server fwmark 9 {{\n{SERVER}}}\n")
    assert service.name == "FWM 9"
    assert service.keys == (ServiceKey.of_mark(9),)
    assert not service.persistence_timeout_s


@pytest.mark.parametrize(
    ("family", "server", "ipv6"),
    [
        ("", "10.0.0.1", False),
        ("", "fd00::1", True),
        ("ip_family inet6\nlb_kind TUN", "10.0.0.1", True),
        ("ip_family inet", "10.0.0.1", False),
    ],
)
def test_fwmark_ip_version_comes_from_ip_family_or_servers(family: str, server: str, ipv6: bool) -> None:
    service = only(f"virtual_server fwmark 9 {{\n{family}\nreal_server {server} {{\n}}\n}}\n")
    assert service.keys == (ServiceKey.of_mark(9, ipv6=ipv6),)


def test_fwmark_service_ignores_protocol() -> None:
    result = compiled(f"virtual_server fwmark 9 {{\nprotocol UDP\nops\n{SERVER}}}\n")
    assert messages(result) == ["warning: a firewall-mark service matches every protocol: 'protocol' is ignored"]
    assert result.configuration.virtual_servers[0].one_packet


@pytest.mark.parametrize("head", ["fwmark 9 {", "192.0.2.1 0 {\nprotocol TCP\npersistence_timeout 9"])
def test_check_without_any_port_is_reported(head: str) -> None:
    result = compiled(f"virtual_server {head}\nreal_server 10.0.0.1 {{\nTCP_CHECK {{\n}}\n}}\n}}\n")
    assert messages(result) == ["warning: TCP_CHECK has no port to connect to: it can never pass"]


@pytest.mark.parametrize(("first", "second", "both"), [("1", "2", True), ("1", "1", False)])
def test_duplicate_fwmark_yields_one_service(first: str, second: str, both: bool) -> None:
    text = f"virtual_server fwmark {first} {{\n{SERVER}}}\nvirtual_server fwmark {second} {{\n{SERVER}}}\n"
    assert len(compiled(text).configuration.virtual_servers) == 1 + both


# -- source addresses --------------------------------------------------------------------------------------------------


def test_laddr_group_name_selects_source_addresses() -> None:
    text = (
        "local_address_group L {\n192.0.2.7-8 eth0\n192.0.2.7\n}\n"
        f"virtual_server 192.0.2.1 80 {{\nprotocol TCP\nlb_kind FULLNAT\nladdr_group_name L\n{SERVER}}}\n"
    )
    result = compiled(text)
    assert messages(result) == [
        "warning: interface 'eth0' is ignored: the address is used on whichever interface has it",
        "warning: duplicate member 192.0.2.7:0: ignored",
    ]
    (service,) = result.configuration.virtual_servers
    assert service.local_addresses == ("192.0.2.7", "192.0.2.8")
    assert service.real_servers[0].forwarding is Forwarding.FULLNAT


def test_the_first_of_two_groups_with_one_name_is_used() -> None:
    result = compiled("virtual_server_group G {\n192.0.2.9 80\n}\n" + group("192.0.2.1 80"))
    assert messages(result) == ["error: duplicate virtual_server_group 'G': ignored"]
    assert result.configuration.virtual_servers[0].keys == (tcp("192.0.2.9"),)


def test_empty_group_does_not_hide_a_later_group_with_its_name() -> None:
    result = compiled("virtual_server_group G {\n}\n" + group("192.0.2.1 80"))
    assert messages(result) == ["warning: group 'G' is empty"]
    assert result.configuration.virtual_servers[0].keys == (tcp("192.0.2.1"),)


@pytest.mark.parametrize("method", ["lb_kind TUN", "lvs_method TUN type ipip"])
def test_mixed_group_is_kept_if_all_servers_use_tunnels(method: str) -> None:
    service = only(group(MIXED, method))
    assert service.keys == (tcp("192.0.2.1"), tcp("2001:db8::1"))
    lengths = [desired.service.persistence_granularity for desired in PoolMachine(service, 0.0).desired()]
    assert lengths == [32, 128]


@pytest.mark.parametrize(
    ("kind", "more", "servers", "is_kept"),
    [
        ("TUN", "", SERVER, True),
        ("TUN", "", "real_server 192.0.2.8 80 {\nlvs_method NAT\n}\n" + SERVER, False),
        ("TUN", "sorry_server_lvs_method NAT", SERVER, False),
        ("DR", "sorry_server_lvs_method TUN", "real_server 10.0.0.1 80 {\nlvs_method TUN\n}\n", True),
    ],
)
def test_mixed_group_needs_a_tunnel_to_every_real_and_sorry_server(kind: str, more: str, servers: str, is_kept: bool) -> None:
    text = group(MIXED, f"lb_kind {kind}\nsorry_server 192.0.2.9 80\n{more}", servers)
    assert len(only(text).keys) == 1 + is_kept
    assert any("mixes IP versions" in message for message in messages(compiled(text))) is not is_kept


@pytest.mark.parametrize("kind", ["DR", "TUN"])
def test_dr_and_tun_servers_of_group_keep_client_port(kind: str) -> None:
    servers = "".join(f"real_server 10.0.0.{number} 80 {{\n}}\n" for number in (1, 2, 3))
    text = group("192.0.2.1 80", f"lb_kind {kind}", servers)
    assert [server.endpoint for server in only(text).real_servers] == [Endpoint(f"10.0.0.{number}", 0) for number in (1, 2, 3)]


@pytest.mark.parametrize(
    ("plane", "kind", "mixes"), [("auto", "FULLNAT", True), ("proxy", "NAT", True), ("auto", "NAT", False), ("auto", "DR", False)]
)
@pytest.mark.parametrize("lines", ["2001:db8::1 80", MIXED])
def test_ipv6_to_ipv4_requires_fullnat_or_proxy_data_plane(plane: str, kind: str, mixes: bool, lines: str) -> None:
    text = f"global_defs {{\ndata_plane {plane}\n}}\n" + group(lines, f"lb_kind {kind}")
    assert only(text).translates_versions is mixes
    assert any("IP versions" in message for message in messages(compiled(text))) is not mixes


def test_port_range_is_one_entry_whose_server_keeps_the_clients_port() -> None:
    (entry,) = PoolMachine(only(group("192.0.2.1 8000-8002")), 0.0).desired()
    assert (str(entry.service.key), entry.servers[0].endpoint.port) == ("TCP 192.0.2.1:8000-8002", 0)


def test_port_range_outside_group_gets_note() -> None:
    result = compiled(f"virtual_server 192.0.2.1 80-90 {{\nprotocol TCP\n{SERVER}}}\n")
    assert "note: a port range requires a virtual_server_group" in messages(result)


def test_a_second_port_on_a_line_is_reported() -> None:
    assert messages(compiled(group("192.0.2.1 80 443"))) == ["warning: '443' and the rest of the line are ignored"]
