"""The hosts that the lab derives from configuration files, and how the backends create them."""

from __future__ import annotations

import socket
from contextlib import closing
from pathlib import Path

import pytest

from relevo.config import compile_text
from relevo.daemon.config.compile_file import compile_file
from relevo.errors import LabError
from relevo.lab import cluster
from relevo.lab.backends import LoopbackBackend, NamespaceBackend
from relevo.lab.topology import Topology, plan_topology, prepare_packet_forwarding
from relevo.planes import registry
from tests.conftest import shell
from tests.forked import in_child
from tests.unit.lab.configurations import EXAMPLES, model


def example(name: str) -> Topology:
    return plan_topology(
        [(str(file), compile_file(str(file)).configuration) for file in sorted((EXAMPLES / name).glob("*.conf"))]
    )


def small() -> Topology:
    """One director, with a server behind NAT, one with direct routing, and a sorry server."""
    text = """
        vrrp_instance V {
            interface lan0
            virtual_router_id 1
            virtual_ipaddress {
                10.6.0.100
            }
        }
        virtual_server 10.6.0.100 80 {
            protocol TCP
            lb_kind NAT
            sorry_server 10.6.0.2 80
            real_server 10.6.0.4 25 {
            }
            real_server 10.6.1.4 80 {
                lvs_method DR
            }
        }
    """
    return plan_topology([("file", compile_text(text, "file", lambda *_: []).configuration)])


def test_servers_are_set_up_for_their_forwarding_method() -> None:
    prepare_packet_forwarding(topology := small())
    assert str(topology.lan) == "10.6.0.0/23"
    assert [(host.name, host.address, host.return_gateway, host.vips) for host in topology.hosts()] == [
        ("director-1", "10.6.1.251", "", []),
        ("mail-4", "10.6.0.4", "10.6.0.100", []),
        ("web-4", "10.6.1.4", "", ["10.6.0.100"]),
        ("sorry-2", "10.6.0.2", "10.6.0.100", []),
        ("client", "10.6.1.250", "", []),
    ]


def test_loopback_hosts_keep_last_octet_if_free() -> None:
    topology = LoopbackBackend("").build(small())
    assert [(host.address, host.services[0].port) for host in topology.servers] == [
        ("127.0.6.4", 8025),
        ("127.0.6.1", 8080),
        ("127.0.6.2", 8080),
    ]
    with pytest.raises(LabError, match="namespaces"):
        LoopbackBackend("").build(example("bgp-ecmp"))


@pytest.mark.e2e
def test_bgp_cluster_has_router_and_valid_bird_configurations(tmp_path: Path) -> None:
    topology = example("bgp-ecmp")
    assert topology.router is not None and topology.announced()
    assert [director.address for director in topology.directors] == list(topology.model.directors.addresses)
    director, routes = topology.directors[1], tmp_path / "routes/relevo.conf"
    of_router, of_director = cluster.router_bird_config(topology), cluster.director_bird_config(topology, director, routes)
    assert f"local {topology.router.address} as 64501; neighbor {director.address} as 64500;" in of_router
    assert f"local {director.address} as 64500; neighbor {topology.router.address} as 64501;" in of_director
    for text in (of_router, of_director):  # before the daemon has written its routes
        (tmp_path / "bird.conf").write_text(text)
        shell(f"bird -p -c {tmp_path}/bird.conf")


@pytest.mark.namespaces
@pytest.mark.usefixtures("namespaces")
def test_namespace_hosts_share_lan_until_link_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    def look() -> None:
        with closing(NamespaceBackend()) as backend:
            topology = backend.build(small())
            director, nat, direct = topology.hosts()[:3]
            with backend.inside(nat):
                assert "via 10.6.0.100" in shell(f"ip route get {backend.client_address(0)}")
            with backend.inside(direct):
                assert "10.6.0.100/32" in shell("ip addr show lo")
                assert shell("sysctl -n net.ipv4.conf.all.arp_ignore") == "1\n"
                server = socket.create_server((direct.address, 80))
            with server, backend.inside(topology.client):
                socket.create_connection((direct.address, 80), 5, (backend.client_address(300), 0)).close()
            with backend.inside(director):
                shell("ip addr add 10.6.0.100/32 dev lan0")
            backend.set_link(director, connected=False)
            backend.drop_virtual_addresses(director)
            with backend.inside(director):
                shown = shell("ip addr show lan0")
                assert (director.address in shown, "10.6.0.100" in shown, "LOWER_UP" in shown) == (True, False, False)
                assert shell("sysctl -n net.ipv4.ip_forward") == "1\n"

    monkeypatch.setattr("relevo.planes.selection.choose", lambda *_: registry.Choice("ebpf", "one that forwards packets"))
    in_child(look)  # the backend permanently unshares the mount namespace


def planned(lines: str) -> Topology:
    return plan_topology([("file", model(f"virtual_server 10.6.0.100 80 {{\nprotocol TCP\n{lines}\n}}\n"))])


@pytest.mark.parametrize("lines", ["lb_kind DR", "lb_kind NAT\nsorry_server_lvs_method DR"])
def test_dr_sorry_server_has_vip(lines: str) -> None:
    prepare_packet_forwarding(topology := planned(f"sorry_server 10.6.0.2 80\n{lines}"))
    assert [(host.return_gateway, host.vips) for host in topology.servers] == [("", ["10.6.0.100"])]


def test_host_names_are_unique() -> None:
    topology = planned("real_server 10.6.0.4 80 { }\nreal_server 10.6.1.4 80 { }")
    assert [host.name for host in topology.servers] == ["web-4", "web-1.4"]


def test_web_server_also_listens_on_check_ports_that_no_other_service_uses() -> None:
    service = "virtual_server 10.6.0.9 %d {\nprotocol TCP\nreal_server 10.6.0.4 %d {\nTCP_CHECK { connect_port %d }\n}\n}\n"
    text = "".join(service % (port, port, checked) for port, checked in ((5432, 8008), (5433, 8008), (443, 80), (80, 80)))
    (host,) = plan_topology([("", compile_text(text, "").configuration)]).servers
    assert {each.port: each.check_ports for each in host.services} == {5432: (8008,), 5433: (), 443: (), 80: ()}
