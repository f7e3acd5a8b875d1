"""Routes and rules in the kernel: each is listed as it was requested, so that reconciliation finds no difference."""

from __future__ import annotations

import socket
import subprocess

import pytest

from relevo.config import compile_text
from relevo.errors import HostError
from relevo.host.network.addresses import AddressTable
from relevo.host.network.routes import RouteTable
from relevo.model import Configuration
from relevo.model.configuration import StaticNetwork
from relevo.model.link import Link
from relevo.node.vrrp.effects import AddRoute, RemoveRoute
from relevo.node.vrrp.inputs import InterfaceAddress, NetworkState
from relevo.node.vrrp.reconcile_addresses import static_network
from relevo.node.vrrp.reconcile_routes import RouteReconciler, is_same

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

ROUTES = """
    10.1.0.0/16 via 10.9.0.2
    default via 10.9.0.2 dev eth0 table 100 metric 5
    10.2.0.0/16 dev eth0 src 10.9.0.1 mtu 1400 advmss 1360
    src 10.9.0.1 to 10.3.0.0/16 via 10.9.0.2 initcwnd 20 rtt 30ms quickack 1
    10.4.0.0/16 nexthop via 10.9.0.2 weight 2 nexthop via 10.9.0.3 weight 1
    10.5.0.0/16 via 10.77.0.1 dev eth0 onlink
    blackhole 10.6.0.0/16
    unreachable 10.7.0.0/16 metric 9
    10.8.0.0/16 via 10.9.0.2 tos 16
    10.10.0.0/16 dev eth0 scope link
    fd01::/64 via fd09::2
    fd02::/64 dev eth0 metric 77 mtu 1280 pref high
    prohibit fd03::/64
    default via fd09::2 table 1000
"""
RULES = """
    from 10.1.0.0/16 lookup 100 priority 1000
    not from 10.1.0.0/16 to 10.2.0.0/16 iif eth0 table 1000 priority 1001
    fwmark 0x10/0xff lookup 100 priority 1002
    from all ipproto tcp dport 80-443 sport 1024 lookup 100 priority 1003
    inet6 from all oif eth0 blackhole priority 1004
    to fd01::/64 uidrange 0-0 lookup 100 priority 1005
    from all lookup main suppress_prefixlength 0 priority 1006
    from all goto 2000 priority 1007
    from 10.0.0.9 prohibit priority 1008
    tos 16 lookup 100 priority 1009
    from ::/0 to fd01::/64 lookup 100 priority 1010
    from 0.0.0.0/0 fwmark 0/1 lookup 100 priority 1011
    from 10.0.0.9 blackhole table 100 priority 1012
    from 10.0.0.9 fwmark 0/0 lookup 100 priority 1013
"""


@pytest.fixture
def inside(lone_host: None) -> None:
    """This process is in a namespace with an interface that has addresses."""
    table = AddressTable()
    for address, length in (("10.9.0.1", 24), ("fd09::1", 64)):
        table.add(InterfaceAddress(socket.if_nametoindex("eth0"), address, length))
    table.close()


def compiled(routes: str = "", rules: str = "", warnings: tuple[str, ...] = ()) -> Configuration:
    text = f"static_routes {{{routes}}}\nstatic_rules {{{rules}}}\n"
    result = compile_text(text, "test.conf")
    messages = {each.message for each in result.diagnostics.in_order() if "Relevo monitors it" not in each.message}
    assert messages == {"nothing to run yet: no vrrp_instance and no virtual_server", *warnings}, "every line is understood"
    return result.configuration


@pytest.mark.usefixtures("inside")
def test_routes_are_listed_as_requested_and_removed_individually() -> None:
    wanted = compiled(ROUTES).static.routes
    assert len(wanted) == len(ROUTES.split("\n")) - 2
    table = RouteTable()
    for route in wanted:
        table.execute(AddRoute(route))
        table.execute(AddRoute(route))  # already exists: no error
    routes, _ = table.listed()
    assert [sum(is_same(route, each) for each in routes) for route in wanted] == [1] * len(wanted)
    assert len(routes) == len(wanted)
    for number, route in enumerate(wanted, 1):
        table.execute(RemoveRoute(route))
        table.execute(RemoveRoute(route))
        assert len(table.listed()[0]) == len(wanted) - number
    table.close()


@pytest.mark.usefixtures("inside")
def test_rules_are_listed_as_requested() -> None:
    warning = "the rule has more than one action or table; keepalived ignores such a rule"  # about priority 1012
    wanted = compiled(rules=RULES, warnings=(warning,)).static.rules
    assert len(wanted) == len(RULES.split("\n")) - 2
    table = RouteTable()
    for rule in wanted:
        table.execute(AddRoute(rule))
        table.execute(AddRoute(rule))
    assert set(table.listed()[1]) == set(wanted)
    for rule in wanted:
        table.execute(RemoveRoute(rule))
    assert table.listed() == ((), ())
    table.close()


@pytest.mark.usefixtures("inside")
def test_ipv6_route_with_same_metric_is_rejected_not_merged() -> None:
    subprocess.run(["ip", "-6", "route", "add", "fd01::/64", "via", "fd09::2"], check=True)
    (route,) = compiled("fd01::/64 via fd09::3").static.routes
    table = RouteTable()
    with pytest.raises(HostError, match="the same metric: use a different metric"):
        table.execute(AddRoute(route))
    shown = subprocess.run(["ip", "-6", "route", "show", "fd01::/64"], capture_output=True, text=True, check=True).stdout
    assert "fd09::3" not in shown
    table.close()


@pytest.mark.usefixtures("inside")
def test_ipv6_route_that_lost_its_source_address_is_replaced() -> None:
    own = InterfaceAddress(socket.if_nametoindex("eth0"), "fd09::9", 64)
    (route,) = compiled("fd01::/64 via fd09::2 src fd09::9").static.routes
    addresses, table = AddressTable(), RouteTable()
    addresses.add(own)
    table.execute(AddRoute(route))
    addresses.remove(own)
    (orphan,) = table.listed()[0]
    addresses.add(own)
    assert orphan.source == "", "the kernel keeps the route without its source"
    link = Link("eth0", own.index, up=True)
    network = NetworkState({"eth0": link}, addresses.addresses({own.index: "eth0"}), *table.listed())
    holder = static_network(Configuration(static=StaticNetwork(routes=(route,))))
    for operation in RouteReconciler().operations(network, [holder], [holder]):
        table.execute(operation)
    assert [each.source for each in table.listed()[0]] == ["fd09::9"]
    addresses.close()
    table.close()


@pytest.mark.usefixtures("inside")
def test_foreign_routes_are_not_listed() -> None:
    for command in (
        "route add 10.1.0.0/16 via 10.9.0.2",
        "-6 route add fd01::/64 via fd09::2",
        "rule add from 10.1.0.0/16 lookup 7",
    ):
        subprocess.run(["ip", *command.split()], check=True)
    table = RouteTable()
    assert table.listed() == ((), ())
    table.close()
