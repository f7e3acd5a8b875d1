"""The routers that offer their VIPs after a failure of the data plane, and the times of the offers."""

from types import SimpleNamespace

import pytest

from relevo.fsm.reporting import ProblemLog
from relevo.fsm.vrrp.states_and_inputs import OfferTakeover
from relevo.model.extensions import Extension
from relevo.model.problem_kinds import Kind
from relevo.node.vrrp.inputs import PlaneFailing
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.takeover_offers import TakeoverOffers
from tests.unit.node.vrrp.simulated_host import instance


def with_group(**second):
    """Return the logic and the machines for a sync group of A and B, and a separate instance C."""
    instances = (instance("A"), instance("B", **second), instance("C"))
    routers = {each.name: Router(each, grouped=each.name != "C", utc=lambda: 0.0) for each in instances}
    groups = SimpleNamespace(members_with={"A": "AB", "B": "AB", "C": "C"}.get)
    inputs = SimpleNamespace(groups=groups, feed=lambda router, offer, _: [(router.instance.name, offer)])
    context = SimpleNamespace(routers=routers, extensions={Extension.PLANE_FAILOVER})
    return TakeoverOffers(context, inputs, PlaneFailing()), [each.machine for each in routers.values()]


def test_sync_group_repeats_its_offer_with_the_longest_wait_until_the_plane_recovers():
    failover, (_, slowest, _) = with_group(version=3, advert_interval_s=9.0)
    text = "The data plane has failed: leaving the VIPs to any peer that can forward"
    logged = failover.receive(PlaneFailing(frozenset("A"), has_failed=True), 10.0)
    assert logged == [ProblemLog(f"({name}) {text}", kind=Kind.PLANE_FAILED) for name in "AB"]
    assert failover.configure(10.0) == []
    offers = [(name, OfferTakeover(slowest.failover_wait_s())) for name in "AB"]
    assert [failover.expire(now) for now in (10.0, 14.9, 15.0)] == [offers, [], offers]
    failover.receive(PlaneFailing(), 16.0)
    assert (failover.deadline(), failover.expire(20.0)) == (None, [])


@pytest.mark.parametrize(("priority", "has_failed", "is_failing"), [(100, False, True), (255, True, False)])
def test_no_offer_is_made_during_the_repair_or_with_an_address_owner(priority, has_failed, is_failing):
    failover, machines = with_group(priority=priority)
    assert (failover.receive(PlaneFailing(frozenset("A"), has_failed), 10.0), failover.deadline()) == ([], None)
    assert [machine.preemption.plane_failing for machine in machines] == [is_failing, is_failing, False]
