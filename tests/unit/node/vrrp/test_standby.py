"""An instance in maintenance, or before its first health checks, leaves the VIP to a working master."""

import pytest

from relevo.node.vrrp.inputs import Standby
from tests.sim.clusters import plain_vrrp

NAMES = frozenset(["VI_1"])
HELD = [
    (Standby(in_maintenance=NAMES), "handed_over"),
    (Standby(awaiting_checks=NAMES), "checks"),
    (Standby(outdated=NAMES), "outdated_configuration"),
    (Standby(obstructed=NAMES), "cannot_forward"),
]


def restarted(standby):
    cluster = plain_vrrp().run_until(10.0)
    cluster.run_until(11.0).crash("a")
    cluster.run_until(15.0).boot("a")
    cluster.run_until(15.5).hosts["a"].observe_source(standby)
    return cluster.run_until(25.0), cluster.machine("a")


@pytest.mark.parametrize(("standby", "waiting"), HELD)
def test_node_takes_over_only_when_the_master_is_gone(standby, waiting):
    cluster, machine = restarted(standby)
    assert machine.waiting == waiting
    cluster.run_until(26.0).crash("b")
    cluster.run_until(31.0)
    assert machine.has_addresses


@pytest.mark.parametrize(("host", "change"), [("a", Standby()), ("b", Standby(in_maintenance=NAMES))])
@pytest.mark.parametrize("standby", [Standby(awaiting_checks=NAMES), Standby(obstructed=NAMES)])
def test_wait_ends_with_its_cause_or_when_the_master_lowers_its_priority(standby, host, change):
    cluster, machine = restarted(standby)
    cluster.hosts[host].observe_source(change)
    cluster.run_until(26.1 if standby.awaiting_checks else 30.0)
    assert machine.has_addresses
