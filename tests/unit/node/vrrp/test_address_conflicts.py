"""Split brain is reported for as long as it lasts, and a takeover is not reported as split brain."""

import pytest

from relevo.model import VirtualAddress
from relevo.model.problem_kinds import Kind
from tests.sim.clusters import plain_vrrp
from tests.sim.rig import VIP


def kinds(cluster):
    return [[problem.kind for problem in host.active_problems()] for host in cluster.hosts.values()]


def foreign_host(cluster, address):
    """Return a host that does not run Relevo, has this address, and announces it once."""
    host = cluster.add_host("printer", address)
    cluster.simulation.announce(host, "lan", address)
    return host


@pytest.mark.parametrize(
    "changes", [{}, {"version": 3, "addresses": (VirtualAddress(address="2001:db8::99", prefix_length=64),)}]
)
def test_split_brain_without_adverts_is_reported_by_both_nodes_until_it_ends(changes):
    cluster = plain_vrrp(**changes).run_until(10.0)
    cluster.lan.vrrp_blocked.add("b")
    for time in (18.0, 700.0, 1300.0):  # by then one announces once in ten minutes, and the other never
        assert kinds(cluster.run_until(time)) == [[Kind.TWO_MASTERS]] * 2
    assert [len([line for line in host.log if "may have two masters" in line.text]) for host in cluster.hosts.values()] == [1, 1]
    cluster.lan.vrrp_blocked.clear()
    assert kinds(cluster.run_until(1308.0)) == [[], []]


@pytest.mark.parametrize("end", ["stop", "crash"])
def test_takeover_is_not_reported_as_split_brain(end):
    cluster = plain_vrrp().run_until(11.0)
    if end == "stop":
        cluster.hosts["a"].stop()
    else:
        cluster.crash("a")
    cluster.run_until(20.0).boot("a")
    cluster.run_until(40.0)
    assert [line.text for host in cluster.hosts.values() for line in host.log if "two masters" in line.text] == []


def test_host_using_the_vip_is_reported_while_it_has_it():
    cluster = plain_vrrp().run_until(10.0)
    printer = foreign_host(cluster, VIP)
    (problem,) = cluster.run_until(100.0).hosts["a"].active_problems()
    assert str(problem) == f"VI_1 may have two masters (split brain): 70:72:69:6e:74:65 is also using {VIP}"
    printer.kernel.addresses.clear()
    assert kinds(cluster.run_until(106.0)) == [[], []]


def test_clone_with_the_node_address_is_reported():
    cluster = plain_vrrp().run_until(10.0)
    foreign_host(cluster, "10.0.0.2")
    assert kinds(cluster.run_until(60.0)) == [[], [Kind.ADDRESS_CONFLICT]]


def test_single_use_of_the_vip_is_not_a_conflict():
    cluster = plain_vrrp().run_until(10.0)
    foreign_host(cluster, VIP).kernel.addresses.clear()
    assert kinds(cluster.run_until(13.0)) == [[], []]
