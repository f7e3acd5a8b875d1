"""Values that the model derives from several of its fields."""

import pytest

from relevo.model.plane_state import Traffic
from relevo.model.routes import NextHop, Route
from tests.unit.config.compile_shortcuts import BODY, INSTANCE, compiled

SECOND = "vrrp_instance W {\ninterface eth0\nvirtual_router_id 2\nvirtual_ipaddress {\n192.0.2.2\n192.0.2.3\n}\n}\n"


@pytest.mark.parametrize(
    ("services", "names"),
    [
        (["192.0.2.9 80"], []),
        (["192.0.2.3 80"], ["W"]),
        (["192.0.2.3 80", "fwmark 7"], ["W"]),
        (["192.0.2.9 80", "fwmark 7"], ["VI", "W"]),
    ],
)
def test_firewall_mark_belongs_to_all_instances_unless_one_has_a_service(services, names):
    configuration = compiled(INSTANCE + SECOND + "".join(f"virtual_server {head} {BODY}" for head in services)).configuration
    assert [each.name for each in configuration.instances_with_services()] == names


def test_route_is_formatted_like_ip_route():
    route = Route(destination="fd01::/64", source_prefix="fd02::/64", next_hops=(NextHop(device="eth0", encapsulation="mpls 7"),))
    assert str(route) == "fd01::/64 from fd02::/64 encap mpls 7 dev eth0"


@pytest.mark.parametrize(
    ("forwarding", "bytes_out", "included"), [("NAT", 0, True), ("DR", 0, False), ("TUN", 0, False), ("DR", 1, True)]
)
def test_replies_of_dr_and_tun_servers_count_only_if_one_was_seen(forwarding, bytes_out, included):
    assert Traffic(bytes_in=9, bytes_out=bytes_out).includes_replies(forwarding) is included


@pytest.mark.parametrize(
    ("address", "method", "names"),
    [
        ("10.1.0.254/16", "NAT", ["W", "G"]),
        ("10.1.1.254", "NAT", ["W", "G"]),
        ("169.254.0.1", "NAT", ["W", "G"]),
        ("fe80::1/64", "NAT", ["W"]),
        ("10.1.0.254", "NAT", ["W"]),
        ("10.1.1.254/25", "NAT", ["W"]),
        ("10.1.1.254/24", "DR", ["W"]),
    ],
)
def test_gateway_of_nat_servers_moves_with_their_service(address, method, names):
    gateway = f"vrrp_instance G {{\ninterface eth1\nvirtual_router_id 3\nvirtual_ipaddress {{\n{address}\n}}\n}}\n"
    service = f"virtual_server 192.0.2.3 80 {{\nlb_kind {method}\nreal_server 10.1.1.1 80 {{\n}}\n}}\n"
    assert [each.name for each in compiled(SECOND + gateway + service).configuration.instances_that_forward()] == names
    assert compiled(gateway + service).configuration.instances_that_forward() == ()
