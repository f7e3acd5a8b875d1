"""The networks that the lab derives from configuration files, and the addresses of its hosts on them."""

from __future__ import annotations

import pytest

from relevo.config import compile_text
from relevo.errors import LabError
from relevo.lab.topology import Topology, plan_topology, prepare_packet_forwarding


def instance(interface: str, addresses: str, lines: str = "", name: str = "V") -> str:
    head = f"vrrp_instance {name} {{\ninterface {interface}\nvirtual_router_id {ord(name)}\n"
    return f"{head}{lines}\nvirtual_ipaddress {{\n{addresses}\n}}\n}}\n"


def service(server: str, kind: str = "NAT", virtual: str = "192.0.2.80") -> str:
    return f"virtual_server {virtual} 80 {{\nprotocol TCP\nlb_kind {kind}\nreal_server {server} 80 {{ }}\n}}\n"


def planned(*texts: str) -> Topology:
    prepare_packet_forwarding(topology := plan_topology([("", compile_text(text, "").configuration) for text in texts]))
    return topology


def links(topology: Topology) -> list[str]:
    """Return the interfaces and addresses of each director, and then of the client."""
    return [", ".join(" ".join(link) for link in host.links) for host in (*topology.directors, topology.client)]


OUTSIDE = instance("eth0", "192.0.2.80/24")


@pytest.mark.parametrize(
    "instances",
    [
        OUTSIDE + instance("eth1", "10.0.0.1/24", name="W"),
        instance("eth1", "10.0.0.1", name="W") + OUTSIDE,
        instance("eth0", "192.0.2.80/24\n10.0.0.1/24 dev eth1"),
    ],
    ids=["two instances", "server network first", "dev"],
)
def test_nat_servers_use_the_gateway_vip_and_are_separate_from_the_client(instances: str) -> None:
    topology = planned(*[instances + service("10.0.0.11")] * 2)
    assert links(topology) == ["eth0 192.0.2.251, eth1 10.0.0.251", "eth0 192.0.2.250, eth1 10.0.0.250", "eth0 192.0.2.249"]
    assert (topology.servers[0].return_gateway, topology.networks_without_gateway()) == ("10.0.0.1", [])


def test_server_network_without_a_gateway_vip_is_reported() -> None:
    assert list(map(str, planned(*[OUTSIDE + service("10.0.0.11")] * 2).networks_without_gateway())) == ["10.0.0.0/24"]


@pytest.mark.parametrize(
    ("outside", "inside", "networks"),
    [
        ("192.168.1.80/24", "192.168.2.1/24", ["192.168.1.0/24", "192.168.2.0/24"]),
        ("10.0.0.80/25", "10.0.0.129/25", ["10.0.0.0/25", "10.0.0.128/25"]),
        ("192.0.2.80", "10.1.0.1/16", ["192.0.2.0/24", "10.1.0.0/16"]),
    ],
)
def test_networks_of_two_interfaces_do_not_overlap(outside: str, inside: str, networks: list[str]) -> None:
    topology = planned(instance("eth0", outside) + instance("eth1", inside, name="W"))
    assert list(map(str, topology.networks)) == networks


@pytest.mark.parametrize(
    ("lines", "first", "second"),
    [
        ("directors 192.0.3.1 192.0.3.2", "eth1 192.0.3.1", "eth1 192.0.3.2"),
        ("directors 172.16.0.1 172.16.0.2\nlvs_sync_daemon sync0 V", "sync0 172.16.0.1", "sync0 172.16.0.2"),
        ("lvs_sync_daemon sync0 V", "sync0 198.18.0.251", "sync0 198.18.0.250"),
    ],
)
def test_heartbeats_and_sync_get_a_dedicated_network(lines: str, first: str, second: str) -> None:
    topology = planned(*[f"global_defs {{\n{lines}\n}}\n{OUTSIDE}"] * 2)
    assert links(topology) == [f"eth0 192.0.2.251, {first}", f"eth0 192.0.2.250, {second}", "eth0 192.0.2.249"]


def test_director_gets_the_address_that_its_peer_lists_and_its_own_interface_name() -> None:
    first = instance("eth0", "192.0.2.80", "unicast_peer { 192.0.2.2 }")
    second = instance("ens3", "192.0.2.80", "unicast_peer { 192.0.2.1 }")
    assert links(planned(first, second))[:2] == ["eth0 192.0.2.1", "ens3 192.0.2.2"]


def test_client_is_on_the_network_of_dr_servers() -> None:
    assert links(planned(OUTSIDE + service("10.0.0.11", "DR")))[-1] == "eth0 192.0.2.250, eth1 10.0.0.250"


def test_director_without_vrrp_has_the_service_address_and_is_the_gateway() -> None:
    topology = planned(service("10.0.0.11"))
    assert (topology.directors[0].preset_addresses, topology.servers[0].return_gateway) == (["192.0.2.80"], "10.0.0.251")


def test_addresses_that_leave_no_room_for_the_hosts_are_rejected() -> None:
    with pytest.raises(LabError, match=r"10\.0\.0\.2/32 has too few free addresses"):
        planned(instance("eth0", "10.0.0.2") + instance("eth1", "10.0.0.3", name="W"))
