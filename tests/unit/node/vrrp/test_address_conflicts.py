"""Split brain is reported for as long as it lasts, and a takeover is not reported as split brain."""

import pytest

from relevo.model import VirtualAddress
from relevo.model.problem_kinds import Kind
from relevo.node.vrrp.inputs import InterfaceAddress
from relevo.sim.host import Host
from tests.sim.vrrp_cluster import VIP, pair


def kinds(cluster):
    return [[problem.kind for problem in host.active_problems()] for host in cluster.hosts[:2]]


def foreign_host(cluster, address):
    """Return a host that does not run Relevo, has this address, and announces it once."""
    host = Host("printer", cluster.simulation)
    host.kernel.add(InterfaceAddress(host.kernel.add_link("eth0").index, address, 24))
    host.attach("eth0", "lan")
    cluster.simulation.announce(host, "lan", address)
    return host


@pytest.mark.parametrize(
    "changes", [{}, {"version": 3, "addresses": (VirtualAddress(address="2001:db8::99", prefix_length=64),)}]
)
def test_split_brain_without_adverts_is_reported_by_both_nodes_until_it_ends(changes):
    cluster = pair(**changes)
    cluster.lan.vrrp_blocked.add("n1")
    for time in (18.0, 700.0, 1300.0):  # by then one announces once in ten minutes, and the other never
        assert kinds(cluster.run(time)) == [[Kind.TWO_MASTERS]] * 2
    assert [len([line for line in host.log if "may have two masters" in line.text]) for host in cluster.hosts] == [1, 1]
    cluster.lan.vrrp_blocked.clear()
    assert kinds(cluster.run(1308.0)) == [[], []]


@pytest.mark.parametrize("end", ["stop", "crash"])
def test_takeover_is_not_reported_as_split_brain(end):
    cluster = pair()
    cluster.at(11.0, 0, end)
    cluster.at(20.0, 0, "start")
    cluster.run(40.0)
    assert [line.text for host in cluster.hosts for line in host.log if "two masters" in line.text] == []


def test_host_using_the_vip_is_reported_while_it_has_it():
    cluster = pair()
    printer = foreign_host(cluster, VIP.address)
    (problem,) = cluster.run(100.0).hosts[0].active_problems()
    assert str(problem) == f"VI_1 may have two masters (split brain): 70:72:69:6e:74:65 is also using {VIP.address}"
    printer.kernel.addresses.clear()
    assert kinds(cluster.run(106.0)) == [[], []]


def test_clone_with_the_node_address_is_reported():
    cluster = pair()
    foreign_host(cluster, "10.0.0.2")
    assert kinds(cluster.run(60.0)) == [[], [Kind.ADDRESS_CONFLICT]]


def test_single_use_of_the_vip_is_not_a_conflict():
    cluster = pair()
    foreign_host(cluster, VIP.address).kernel.addresses.clear()
    assert kinds(cluster.run(13.0)) == [[], []]
