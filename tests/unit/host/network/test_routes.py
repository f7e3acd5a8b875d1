"""Routes and rules in the kernel: each is listed as it was requested, so that reconciliation finds no difference."""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator
from contextlib import closing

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
from tests.conftest import shell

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
    fd01::/64 from fd08::/64 via fd09::2
    10.11.0.0/16 encap ip id 5 dst 192.0.2.9 ttl 9 dev eth0
    10.12.0.0/16 dev eth0 congctl lock reno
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
def table(lone_host: None) -> Iterator[RouteTable]:
    """The routes of a new namespace with an interface that has addresses."""
    with closing(AddressTable()) as addresses, closing(RouteTable()) as routes:
        for address, length in (("10.9.0.1", 24), ("fd09::1", 64)):
            addresses.add(InterfaceAddress(socket.if_nametoindex("eth0"), address, length))
        yield routes


def compiled(routes: str = "", rules: str = "", expected: str = "nothing to run") -> Configuration:
    text = f"static_routes {{{routes}}}\nstatic_rules {{{rules}}}\n"
    result = compile_text(text, "test.conf")
    messages = {each.message for each in result.diagnostics.in_order() if "Relevo monitors it" not in each.message}
    assert all("nothing to run" in message or expected in message for message in messages), "every line is understood"
    return result.configuration


def test_routes_are_listed_as_requested_and_removed_individually(table: RouteTable) -> None:
    wanted = compiled(ROUTES).static.routes
    assert len(wanted) == len(ROUTES.split("\n")) - 2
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


def test_rules_are_listed_as_requested(table: RouteTable) -> None:
    wanted = compiled(rules=RULES, expected="more than one action").static.rules  # about priority 1012
    assert len(wanted) == len(RULES.split("\n")) - 2
    for rule in wanted:
        table.execute(AddRoute(rule))
        table.execute(AddRoute(rule))
    assert set(table.listed()[1]) == set(wanted)
    for rule in wanted:
        table.execute(RemoveRoute(rule))
    assert table.listed() == ((), ())


def reconcile(table: RouteTable, reconciler: RouteReconciler, routes: str, *, is_master: bool) -> int:
    """Reconcile the routes of one instance as after a start or reload, and return the number of operations."""
    configuration = compiled(routes)
    instance = static_network(configuration)
    link = Link("eth0", socket.if_nametoindex("eth0"), up=True)
    network = NetworkState({"eth0": link}, (), *table.listed(configuration.static.routes))
    operations = reconciler.operations(network, [instance] if is_master else [], [instance], removes_leftovers=True)
    for operation in operations:
        table.execute(operation)
    return len(operations)


def kernel_routes() -> str:
    return re.sub(r"expires \d+sec", "", shell("ip -6 route show fd01::/64"))


SHARED_ROUTES = {  # the host's route, Relevo's route, and a text that the kernel then shows
    "other gateway": ("via fd09::2 mtu 1400", "via fd09::3 dev eth0", "nexthop via fd09::3"),
    "identical": ("via fd09::2", "via fd09::2", "via fd09::2 dev eth0 metric"),
    "identical without gateway": ("dev eth0", "dev eth0", "dev eth0 metric"),
    "routing daemon": ("via fd09::2 proto bird", "via fd09::3", "nexthop via fd09::3"),
    "expiring": ("via fd09::2 proto ra expires 900", "via fd09::3", "via fd09::3"),
    "host without gateway": ("dev eth0", "via fd09::3", "via fd09::3 dev eth0 proto"),
    "Relevo without gateway": ("via fd09::2", "dev eth0", "/64 dev eth0 proto"),
    "several hops": ("via fd09::2", "nexthop via fd09::3 nexthop via fd09::4 weight 5", "fd09::4 dev eth0 weight 5"),
    "one common hop": ("via fd09::2", "nexthop via fd09::2 nexthop via fd09::4", "nexthop via fd09::4"),
}


@pytest.mark.parametrize("is_killed", [False, True], ids=["same process", "next process"])
@pytest.mark.parametrize("case", SHARED_ROUTES)
def test_ipv6_route_is_added_beside_the_hosts_route_and_removed_alone(table: RouteTable, case: str, is_killed: bool) -> None:
    of_host, options, expected = SHARED_ROUTES[case]
    shell(f"ip -6 route add fd01::/64 {of_host}")
    before, routes, reconciler = kernel_routes(), f"fd01::/64 {options}", RouteReconciler()
    reconcile(table, reconciler, routes, is_master=True)
    assert expected in kernel_routes()
    assert reconcile(table, reconciler, routes, is_master=True) == 0
    with closing(RouteTable()) as next_table:
        if is_killed:
            table, reconciler = next_table, RouteReconciler()
        reconcile(table, reconciler, routes, is_master=False)
        assert kernel_routes() == before
        assert reconcile(table, reconciler, routes, is_master=False) == 0


def test_merged_ipv6_route_is_restored_and_replaced_by_a_reload(table: RouteTable) -> None:
    shell("ip -6 route add fd01::/64 via fd09::2")
    reconciler = RouteReconciler()
    reconcile(table, reconciler, "fd01::/64 via fd09::3 dev eth0", is_master=True)
    shell("ip -6 route delete fd01::/64 via fd09::3")
    reconcile(table, reconciler, "fd01::/64 via fd09::3 dev eth0", is_master=True)
    assert re.findall(r"via (\S+)", kernel_routes()) == ["fd09::2", "fd09::3"]
    reconcile(table, reconciler, "fd01::/64 via fd09::4 dev eth0", is_master=True)
    assert re.findall(r"via (\S+)", kernel_routes()) == ["fd09::2", "fd09::4"]


def test_next_hop_that_the_host_appends_later_stays(table: RouteTable) -> None:
    routes, reconciler = "fd01::/64 via fd09::3 dev eth0", RouteReconciler()
    reconcile(table, reconciler, routes, is_master=True)
    shell("ip -6 route append fd01::/64 via fd09::2")
    assert reconcile(table, reconciler, routes, is_master=True) == 0
    reconcile(table, reconciler, routes, is_master=False)
    assert re.findall(r"via (\S+)", kernel_routes()) == ["fd09::2"]


@pytest.mark.parametrize("removed", ["fd01::/64 dev eth0", "blackhole fd01::/64", "fd01::/64 via fd09::2"])
def test_removal_of_an_absent_ipv6_route_keeps_the_hosts_next_hop(table: RouteTable, removed: str) -> None:
    """``relevo stop`` removes every configured route, whether or not it is installed."""
    shell("ip -6 route add fd01::/64 via fd09::2")
    table.execute(AddRoute(compiled("fd01::/64 via fd09::3").static.routes[0]))
    table.execute(RemoveRoute(compiled(removed).static.routes[0]))
    assert "via fd09::2" in kernel_routes()


@pytest.mark.parametrize(
    ("of_host", "routes", "reason"),
    [
        ("fd01::/64 via fd09::2", "fd01::/64 nexthop via fd09::3 nexthop via fd77::1", "No route to host"),
        ("unreachable fd01::/64", "blackhole fd01::/64", "a route of another type has the same destination and metric"),
    ],
)
def test_rejected_ipv6_route_leaves_the_hosts_route_unchanged(table: RouteTable, of_host: str, routes: str, reason: str) -> None:
    shell(f"ip -6 route add {of_host}")
    before = kernel_routes()
    with pytest.raises(HostError, match=reason):
        table.execute(AddRoute(compiled(routes).static.routes[0]))
    assert kernel_routes() == before


def test_ipv6_route_that_lost_its_source_address_is_replaced(table: RouteTable) -> None:
    own = InterfaceAddress(socket.if_nametoindex("eth0"), "fd09::9", 64)
    (route,) = compiled("fd01::/64 via fd09::2 src fd09::9").static.routes
    addresses = AddressTable()
    addresses.add(own)
    table.execute(AddRoute(route))
    addresses.remove(own)
    (orphan,) = table.listed()[0]
    addresses.add(own)
    assert orphan.source == "", "the kernel keeps the route without its source"
    link = Link("eth0", own.index, up=True)
    network = NetworkState({"eth0": link}, addresses.addresses({own.index: "eth0"}), *table.listed())
    holder = static_network(Configuration(static=StaticNetwork(routes=(route,))))
    for operation in RouteReconciler().operations(network, [holder], [holder], removes_leftovers=True):
        table.execute(operation)
    assert [each.source for each in table.listed()[0]] == ["fd09::9"]
    addresses.close()


def test_foreign_routes_are_not_listed(table: RouteTable) -> None:
    shell("ip route add 10.1.0.0/16 via 10.9.0.2")
    shell("ip -6 route add fd01::/64 via fd09::2")
    shell("ip rule add from 10.1.0.0/16 lookup 7")
    assert table.listed() == ((), ())
