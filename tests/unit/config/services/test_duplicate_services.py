"""Which blocks are one service, which are two, and which are none."""

import pytest

from relevo.model import Protocol, VirtualServer
from tests.unit.config.compile_shortcuts import compiled, messages

GROUP = "virtual_server_group DNS {\n192.0.2.1 53\n192.0.2.2 53\n}\n"


def block(head: str, settings: str, *servers: str) -> str:
    return f"virtual_server {head} {{\n{settings}\n" + "".join(f"real_server {server} 53 {{\n}}\n" for server in servers) + "}\n"


def services(*blocks: str) -> tuple[VirtualServer, ...]:
    return compiled("".join(blocks)).configuration.virtual_servers


TCP, UDP = (block("group DNS", f"protocol {protocol}", "10.0.0.1") for protocol in ("TCP", "UDP"))


def test_a_group_has_a_service_for_each_protocol_and_keepalived_s_names_for_them() -> None:
    assert messages(compiled(GROUP + TCP + UDP)) == []
    assert [(service.name, service.protocol) for service in services(GROUP, TCP, UDP)] == [("[DNS]:0", "TCP"), ("[DNS]:1", "UDP")]


def test_an_identity_does_not_depend_on_the_services_above() -> None:
    (tcp, udp), (alone,) = services(GROUP, TCP, UDP), services(GROUP, UDP)
    assert tcp.identity != udp.identity == alone.identity


def test_a_mark_has_a_service_for_each_ip_version_and_the_first_has_the_plain_name() -> None:
    ipv4, ipv6 = block("fwmark 5", "", "10.0.0.1"), block("fwmark 5", "", "2001:db8::1")
    assert [service.name for service in services(ipv4, ipv6)] == ["FWM 5", "FWM 5 IPv6"]
    assert [service.name for service in services(ipv6, ipv4)] == ["FWM 5", "FWM 5 IPv4"]


def test_a_group_loses_only_the_members_that_another_service_has() -> None:
    text = GROUP + block("192.0.2.1 53", "protocol TCP", "10.0.0.9") + TCP
    assert [str(key) for key in services(text)[1].keys] == ["TCP 192.0.2.2:53"]
    assert messages(compiled(text))[0].endswith("[DNS]:0 serves 1 of its 2 members")


@pytest.mark.parametrize("head", ["192.0.2.1 53", "group DNS"])
@pytest.mark.parametrize(("settings", "severity"), [("weight 7", "note"), ("weight 7\nlb_algo sh", "warning")])
def test_a_service_declared_twice_has_the_servers_of_both_and_the_settings_of_the_first(
    head: str, settings: str, severity: str
) -> None:
    text = GROUP + block(head, "protocol TCP", "10.0.0.1") + block(head, f"protocol TCP\n{settings}", "10.0.0.1", "10.0.0.2")
    (service,) = services(text)
    assert [(server.endpoint.address, server.weight) for server in service.real_servers] == [("10.0.0.1", 1), ("10.0.0.2", 7)]
    assert service.scheduler == "wlc"
    assert [message.partition(":")[0] for message in messages(compiled(text))] == [severity]


@pytest.mark.parametrize(
    ("line", "is_refused"), [("", False), ("real_server 10.0.0.300 53 {\n}", True), ("real_sever 10.0.0.1 53 {\n}", True)]
)
def test_a_file_whose_only_pool_is_empty_is_used_unless_its_servers_are_miswritten(line: str, is_refused: bool) -> None:
    result = compiled(block("192.0.2.1 53", f"protocol UDP\n{line}"))
    assert result.configuration.virtual_servers == ()
    assert any(message.startswith("fatal") for message in messages(result)) is is_refused


def test_sctp_is_a_protocol() -> None:
    (service,) = services(block("192.0.2.1 53", "protocol SCTP", "10.0.0.1"))
    assert service.keys[0].protocol is Protocol.SCTP


@pytest.mark.parametrize(("weight", "notes"), [(1, 1), (100, 0)])
def test_an_agent_of_a_server_of_weight_1_gets_a_note(weight: int, notes: int) -> None:
    server = f"protocol TCP\nreal_server 10.0.0.1 53 {{\nweight {weight}\nAGENT_CHECK {{\nconnect_port 9\n}}\n}}"
    assert sum("agent need a weight" in message for message in messages(compiled(block("192.0.2.1 53", server)))) == notes


def test_a_group_may_have_a_network_of_20_bits_with_two_ports() -> None:
    (service,) = services("virtual_server_group DNS {\n10.1.0.0/20 80\n10.1.0.0/20 443\n}\n", TCP)
    assert len(service.keys) == 8192
