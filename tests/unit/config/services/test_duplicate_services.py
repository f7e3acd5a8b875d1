"""Tests for when ``virtual_server`` blocks are merged, kept separate or ignored."""

import pytest

from relevo.model import Endpoint, Forwarding, Protocol, VirtualServer
from tests.unit.config.compile_shortcuts import compiled, messages

GROUP = "virtual_server_group DNS {\n192.0.2.1 53\n192.0.2.2 53\n}\n"


def block(head: str, settings: str, *servers: str) -> str:
    return f"virtual_server {head} {{\n{settings}\n" + "".join(f"real_server {server} 53 {{\n}}\n" for server in servers) + "}\n"


def services(*blocks: str) -> tuple[VirtualServer, ...]:
    return compiled("".join(blocks)).configuration.virtual_servers


TCP, UDP = (block("group DNS", f"protocol {protocol}", "10.0.0.1") for protocol in ("TCP", "UDP"))


def test_group_has_one_service_per_protocol_with_keepalived_names() -> None:
    assert messages(compiled(GROUP + TCP + UDP)) == []
    assert [(service.name, service.protocol) for service in services(GROUP, TCP, UDP)] == [("[DNS]:0", "TCP"), ("[DNS]:1", "UDP")]


def test_service_identity_does_not_depend_on_earlier_services() -> None:
    (tcp, udp), (alone,) = services(GROUP, TCP, UDP), services(GROUP, UDP)
    assert tcp.identity != udp.identity == alone.identity


def test_fwmark_has_one_service_per_ip_version_and_first_has_plain_name() -> None:
    ipv4, ipv6 = block("fwmark 5", "", "10.0.0.1"), block("fwmark 5", "", "2001:db8::1")
    assert [service.name for service in services(ipv4, ipv6)] == ["FWM 5", "FWM 5 IPv6"]
    assert [service.name for service in services(ipv6, ipv4)] == ["FWM 5", "FWM 5 IPv4"]


def test_group_loses_only_conflicting_members() -> None:
    text = GROUP + block("192.0.2.1 53", "protocol TCP", "10.0.0.9") + TCP
    assert [str(key) for key in services(text)[1].keys] == ["TCP 192.0.2.2:53"]
    assert messages(compiled(text))[0].endswith("[DNS]:0 serves 1 of its 2 members")


@pytest.mark.parametrize("head", ["192.0.2.1 53", "group DNS"])
@pytest.mark.parametrize(("settings", "severity"), [("weight 7", "note"), ("weight 7\nlb_algo sh", "warning")])
def test_duplicate_service_merges_servers_and_keeps_first_settings(head: str, settings: str, severity: str) -> None:
    text = GROUP + block(head, "protocol TCP", "10.0.0.1") + block(head, f"protocol TCP\n{settings}", "10.0.0.1", "10.0.0.2")
    (service,) = services(text)
    assert [(server.endpoint.address, server.weight) for server in service.real_servers] == [("10.0.0.1", 1), ("10.0.0.2", 7)]
    assert service.scheduler == "wlc"
    assert [message.partition(":")[0] for message in messages(compiled(text))] == [severity]


def test_duplicate_service_has_the_first_sorry_server_of_any_block() -> None:
    settings = ("", "lb_kind DR\nsorry_server 10.0.0.8 53", "sorry_server 10.0.0.9 53")
    (service,) = services(*(block("192.0.2.1 53", f"protocol TCP\n{lines}", "10.0.0.1") for lines in settings))
    assert (service.sorry_server, service.sorry_forwarding) == (Endpoint("10.0.0.8", 53), Forwarding.DR)


@pytest.mark.parametrize(
    ("line", "is_refused"), [("", False), ("real_server 10.0.0.300 53 {\n}", True), ("real_sever 10.0.0.1 53 {\n}", True)]
)
def test_empty_only_pool_is_accepted_unless_its_servers_are_invalid(line: str, is_refused: bool) -> None:
    result = compiled(block("192.0.2.1 53", f"protocol UDP\n{line}"))
    assert result.configuration.virtual_servers == ()
    assert any(message.startswith("fatal") for message in messages(result)) is is_refused


def test_sctp_protocol_is_accepted() -> None:
    (service,) = services(block("192.0.2.1 53", "protocol SCTP", "10.0.0.1"))
    assert service.keys[0].protocol is Protocol.SCTP


@pytest.mark.parametrize(("weight", "notes"), [(1, 1), (100, 0)])
def test_agent_check_with_weight_1_gets_note(weight: int, notes: int) -> None:
    server = f"protocol TCP\nreal_server 10.0.0.1 53 {{\nweight {weight}\nAGENT_CHECK {{\nconnect_port 9\n}}\n}}"
    assert (
        sum(
            "AGENT_CHECK percentages require a weight" in message for message in messages(compiled(block("192.0.2.1 53", server)))
        )
        == notes
    )


def test_group_accepts_slash_20_with_two_ports() -> None:
    (service,) = services("virtual_server_group DNS {\n10.1.0.0/20 80\n10.1.0.0/20 443\n}\n", TCP)
    assert len(service.keys) == 8192


def merged(first: str, second: str) -> VirtualServer:
    (service,) = services(
        block("192.0.2.1 53", f"protocol TCP\n{first}", "10.0.0.1"),
        block("192.0.2.1 53", f"protocol TCP\n{second}", "10.0.0.2", "10.0.0.3", "10.0.0.4"),
    )
    return service


def test_each_block_keeps_its_quorum_and_scripts() -> None:
    first, second = merged("", "quorum 2\nhysteresis 1\nquorum_up /up\nquorum_down /down").blocks
    assert [(len(each.servers), each.quorum, each.hysteresis) for each in (first, second)] == [(1, 1, 0), (3, 2, 1)]
    assert (first.quorum_up, second.quorum_up.argv, second.quorum_down.argv) == (None, ("/up",), ("/down",))


@pytest.mark.parametrize("second", ["", "lb_kind DR", "quorum 2\nbackup_real_server 10.0.0.9 53 {\n}"])
def test_blocks_share_one_quorum_if_it_is_equal_or_one_has_backup_servers(second: str) -> None:
    assert merged("", second).blocks == ()


@pytest.mark.parametrize("keyword", ["lvs_method", "sorry_server_lvs_method"])
def test_sorry_server_keeps_the_forwarding_method_of_its_block(keyword: str) -> None:
    service = merged("", f"sorry_server 10.0.0.9 53\n{keyword} TUN type gue port 6080\nsorry_server_inhibit")
    for owner in (service, service.blocks[1]):
        assert (owner.sorry_server, owner.sorry_server_inhibit) == (Endpoint("10.0.0.9", 53), True)
        assert (owner.sorry_forwarding, owner.sorry_tunnel.port) == (Forwarding.TUN, 6080)
