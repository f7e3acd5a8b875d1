"""``nftables_ipvs``: the groups that share their persistence, their marks, and the ports of their servers."""

from __future__ import annotations

import pytest

from relevo.config import Compiled
from relevo.model.services import MarkChain
from relevo.planes import registry
from relevo.planes.unsupported_features import unsupported_features
from tests.unit.config.compile_shortcuts import compiled, messages

PERSISTENT = "protocol TCP\npersistence_timeout 60"


def service(name: str, settings: str = PERSISTENT, server: str = "10.0.0.1") -> str:
    return f"virtual_server group {name} {{\n{settings}\nreal_server {server} {{\n}}\n}}\n"


def configuration(*services: str, global_defs: str = "nftables_ipvs") -> Compiled:
    groups = {"web": "192.0.2.1 80\n192.0.2.1 443", "mail": "192.0.2.2-3 25", "marked": "192.0.2.4 80\nfwmark 1001"}
    declared = "".join(f"virtual_server_group {name} {{\n{lines}\n}}\n" for name, lines in groups.items())
    return compiled(f"global_defs {{\n{global_defs}\n}}\n{declared}{''.join(services)}")


def marks(result: Compiled) -> list[int | None]:
    return [each.persistence_group and each.persistence_group.mark for each in result.configuration.virtual_servers]


def test_each_group_and_protocol_gets_a_mark_in_the_order_of_the_file() -> None:
    services = (service("mail", "protocol TCP"), service("web"), service("web", "protocol UDP\npersistence_timeout 60"))
    assert marks(configuration(*services)) == [None, 1001, 1002]
    assert marks(configuration(*services, global_defs="nftables_ipvs\nnftables_ipvs_start_fwmark 7")) == [None, 8, 9]
    assert marks(configuration(*services, global_defs="nftables_ipvs_start_fwmark 7")) == [None, None, None]
    assert messages(configuration(*services)) == []


def test_group_with_a_mark_of_its_own_is_excluded_and_that_mark_is_skipped() -> None:
    result = configuration(service("marked"), service("web"), service("mail"))
    assert marks(result) == [None, 1000, 1002]
    assert messages(result) == [
        "note: group 'marked' lists a firewall mark: each member has its own persistence, as in keepalived"
    ]


@pytest.mark.parametrize(("arguments", "table"), [("marks extra", "marks"), ('"two words"', "keepalived_ipvs")])
def test_invalid_table_name_is_a_warning(arguments: str, table: str) -> None:
    result = configuration(service("web"), global_defs=f"nftables_ipvs {arguments}")
    assert (marks(result), result.configuration.global_defs.mark_chain) == ([1000], MarkChain(table))
    assert len(messages(result)) == 1


def test_number_of_a_group_does_not_depend_on_other_groups() -> None:
    (alone,) = configuration(service("web")).configuration.virtual_servers
    mail, web = configuration(service("mail"), service("web")).configuration.virtual_servers
    assert alone.persistence_group.number == web.persistence_group.number != mail.persistence_group.number


@pytest.mark.parametrize(
    ("settings", "declared", "port"),
    [(PERSISTENT, 80, 0), (PERSISTENT, 8080, 8080), (f"{PERSISTENT}\nlb_kind FULLNAT", 80, 80), ("protocol TCP", 80, 80)],
)
def test_nat_server_on_a_port_of_the_group_keeps_the_port_of_each_connection(settings: str, declared: int, port: int) -> None:
    result = configuration(service("web", settings, f"10.0.0.1 {declared} {{\nTCP_CHECK {{\n}}\n}}\nreal_server 10.0.0.2"))
    server, _ = result.configuration.virtual_servers[0].real_servers
    assert (server.endpoint.port, server.checks[0].connect.port) == (port, declared)
    assert any("keeps its destination port" in message for message in messages(result)) == (port == 0)


def test_ipvs_gets_the_chain_and_reports_what_it_cannot_share() -> None:
    settings = "nftables_ipvs marks\nnftables_ipvs_priority 99"
    declared = configuration(service("web", server="10.0.0.1 8080"), service("mail", server="10.0.0.1 25"), global_defs=settings)
    web, mail = registry.adapt("ipvs", declared.configuration).virtual_servers
    assert (web.persistence_group, mail.persistence_group.chain) == (None, MarkChain("marks", 99))
    reported = {
        plane: [feature.keyword for feature in unsupported_features(declared.configuration, registry.capabilities(plane))]
        for plane in ("ipvs", "ebpf")
    }
    assert reported == {"ipvs": ["nftables_ipvs", "nftables_ipvs_priority"], "ebpf": []}


def test_group_with_uthreshold_gets_a_mark_without_persistence() -> None:
    assert marks(configuration(service("web", "protocol TCP\nreal_server 10.0.0.2 {\nuthreshold 5\n}"))) == [1000]


@pytest.mark.parametrize(("written", "used"), [(80, 0), (8080, 8080)])
def test_quorum_of_a_second_block_refers_to_the_changed_ports(written: int, used: int) -> None:
    second = service("web", f"{PERSISTENT}\nsorry_server 10.0.0.9 {written}", f"10.0.0.2 {written}")
    (merged,) = configuration(service("web"), second).configuration.virtual_servers
    block = merged.blocks[1]
    assert block.servers == (merged.real_servers[1].endpoint,)
    assert [each.port for each in (*block.servers, block.sorry_server, merged.sorry_server)] == [used] * 3


@pytest.mark.parametrize(
    ("plane", "group", "settings", "count"),
    [
        ("ebpf", "web", "nftables_ipvs", 1),
        ("ebpf", "web", "", 0),
        ("ebpf", "range", "nftables_ipvs", 0),
        ("ipvs", "web", "nftables_ipvs", 0),
    ],
)
def test_uthreshold_is_reported_only_if_the_members_cannot_share_it(plane: str, group: str, settings: str, count: int) -> None:
    limited = service(group, "protocol TCP\nreal_server 10.0.0.2 8080 {\nuthreshold 5\n}")
    declared = configuration("virtual_server_group range {\n192.0.2.9 80-89\n}\n", limited, global_defs=settings).configuration
    assert [feature.keyword for feature in unsupported_features(declared, registry.capabilities(plane))] == [
        "nftables_ipvs"
    ] * count
