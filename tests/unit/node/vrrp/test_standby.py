"""An instance in maintenance, or before its first health checks, leaves the VIP to a working master."""

import pytest

from relevo.node.vrrp.inputs import Standby
from tests.sim.vrrp_cluster import pair

NAMES = frozenset(["VI_1"])
HELD = [
    (Standby(in_maintenance=NAMES), "handed_over"),
    (Standby(awaiting_checks=NAMES), "checks"),
    (Standby(outdated=NAMES), "outdated_configuration"),
    (Standby(obstructed=NAMES), "cannot_forward"),
]


def restarted(standby):
    cluster = pair()
    cluster.at(11.0, 0, "crash")
    cluster.at(15.0, 0, "start")
    cluster.run(15.5).hosts[0].observe_source(standby)
    return cluster.run(25.0), cluster.hosts[0].engine.routers["VI_1"].machine


@pytest.mark.parametrize(("standby", "waiting"), HELD)
def test_node_takes_over_only_when_the_master_is_gone(standby, waiting):
    cluster, machine = restarted(standby)
    assert machine.waiting == waiting
    cluster.at(26.0, 1, "crash")
    cluster.run(31.0)
    assert machine.has_addresses


@pytest.mark.parametrize(("host", "change"), [(0, Standby()), (1, Standby(in_maintenance=NAMES))])
@pytest.mark.parametrize("standby", [Standby(awaiting_checks=NAMES), Standby(obstructed=NAMES)])
def test_wait_ends_with_its_cause_or_when_the_master_lowers_its_priority(standby, host, change):
    cluster, machine = restarted(standby)
    cluster.hosts[host].observe_source(change)
    cluster.run(26.1 if standby.awaiting_checks else 30.0)
    assert machine.has_addresses
