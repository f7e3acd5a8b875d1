"""BGP routes: when they are announced, when and why they are withheld, and how a node drains."""

import msgspec
import pytest

from relevo.fsm.events import Log
from relevo.fsm.reporting import ProblemLog
from relevo.model import Endpoint, Protocol, ServiceKey, VirtualAddress, VrrpInstance
from relevo.model.bgp import GRACEFUL_SHUTDOWN, Announcement, Bgp, BgpRoute
from relevo.model.discovery import Discovery
from relevo.model.plane_state import Traffic
from relevo.model.problem_kinds import Kind
from relevo.model.service_table import ServerEntry, ServerState, ServiceEntry, ServiceState
from relevo.node.balancer.inputs import DrainRoutes, PlaneFailed, RoutesInstalled, TableReconciled
from relevo.node.balancer.select_bgp_routes import Drained, RouteChanged, WithholdReason
from relevo.node.vrrp.effects import LocalAddresses
from tests.unit.node.balancer.scenario import NAME, Scenario, at, server, service

PREFIX = "192.0.2.1/32"
ROUTE = BgpRoute(PREFIX, ((64500, 80),))
BGP = Bgp(drain_time_s=3.0, announcements=(Announcement(ROUTE, (NAME,)),))


def announce(balancer, observed, now):
    """Return the effects of reading the data plane's table; ``None`` means that the data plane does not respond."""
    return balancer.receive(PlaneFailed("no answer") if observed is None else TableReconciled(tuple(observed)), now)


def routes(scenario):
    """The route changes since the last call, each as a route or as the reason for withholding it."""
    found = [each for each in scenario.effects if isinstance(each, RouteChanged | Drained)]
    scenario.effects.clear()
    return [each if isinstance(each, Drained) else each.route or each.reason for each in found]


def announced(*servers, dead=(), bgp=BGP, **changes):
    return Scenario(service(*(servers or (server(1),)), wait_for_checks=True, **changes), dead=dead, bgp=bgp)


def test_route_is_announced_after_the_first_checks():
    scenario = announced()
    assert routes(scenario) == []
    assert routes(scenario.wait(2.0)) == [ROUTE]


def test_a_service_without_servers_has_no_route_from_the_start():
    scenario = announced(dead=[at(1)])
    assert routes(scenario.wait(3.0)) == [WithholdReason.QUORUM]


def test_lost_quorum_withdraws_the_route_and_logs_the_reason():
    scenario = announced().wait(2.0)
    scenario.effects.clear()
    scenario.dead = {at(1)}
    scenario.wait(8.0)
    assert f"Withdrawing {PREFIX}: {NAME} has no quorum" in scenario.texts()
    assert routes(scenario) == [WithholdReason.QUORUM]
    scenario.dead = set()
    assert routes(scenario.wait(6.0)) == [ROUTE]


def test_route_is_marked_while_only_the_sorry_server_is_available():
    scenario = announced(dead=[at(1)], sorry_server=at(9))
    assert routes(scenario.wait(3.0)) == [ROUTE.with_graceful_shutdown()]
    assert GRACEFUL_SHUTDOWN in ROUTE.with_graceful_shutdown().communities


def test_any_service_needs_only_one_service_up():
    other = service(server(2), endpoint=Endpoint("192.0.2.1", 443))
    both = Announcement(ROUTE, (NAME, other.name))
    for any_service, expected in ((False, [WithholdReason.QUORUM]), (True, [ROUTE])):
        bgp = Bgp(announcements=(msgspec.structs.replace(both, any_service=any_service),))
        scenario = Scenario(service(server(1)), other, dead=[at(2)], bgp=bgp)
        assert routes(scenario.wait(3.0))[-1:] == expected


def test_flapping_route_is_suppressed_for_increasing_times():
    scenario = announced().wait(2.0)
    waits = []
    for _ in range(7):
        scenario.dead = {at(1)}
        scenario.wait(8.0)
        routes(scenario)
        scenario.dead = set()
        scenario.wait(5.0)
        started_at = scenario.host.now
        while ROUTE not in routes(scenario):
            scenario.wait(1.0)
            assert scenario.host.now < started_at + 70
        waits.append(scenario.host.now - started_at)
    assert waits[:3] == [0, 0, 0], "the servers were down for longer than the suppression time"
    assert 0 < waits[-2] < waits[-1] <= 60


def test_flapping_is_reported_as_the_reason():
    scenario = announced().wait(2.0)
    for _ in range(8):
        scenario.dead = {at(1)}
        scenario.wait(8.0)
        scenario.dead = set()
        scenario.wait(6.0)
    assert WithholdReason.FLAPPING in routes(scenario)


def test_vip_failovers_do_not_count_as_flapping():
    instance = VrrpInstance(name="VI", interface="eth0", virtual_router_id=5, addresses=(VirtualAddress(address="192.0.2.1"),))
    scenario = announced(bgp=BGP).wait(2.0)
    scenario.reload(service(server(1), wait_for_checks=True), bgp=BGP, vrrp_instances=(instance,))
    balancer = scenario.host.balancer
    for _ in range(5):
        balancer.receive(LocalAddresses(frozenset(), frozenset()), scenario.host.now)
        announce(balancer, table(1), scenario.host.now)
        balancer.receive(LocalAddresses(frozenset({"192.0.2.1"}), frozenset()), scenario.host.now)
        assert RouteChanged(PREFIX, ROUTE) in announce(balancer, table(1), scenario.host.now)


def test_new_service_awaiting_discovery_withdraws_no_route():
    found = Discovery(sources=())
    other = service(endpoint=Endpoint("192.0.2.1", 443), discovery=found)
    scenario = announced().wait(2.0)
    assert routes(scenario) == [ROUTE]
    both = Bgp(drain_time_s=3.0, announcements=(Announcement(ROUTE, (NAME, other.name)),))
    scenario.reload(service(server(1), wait_for_checks=True), other, bgp=both)
    assert routes(scenario.wait(5.0)) == []


def test_service_awaiting_discovery_leaves_the_decision_to_other_services():
    other = service(endpoint=Endpoint("192.0.2.1", 443), discovery=Discovery(sources=()))
    for any_service, at_first in ((False, []), (True, [ROUTE])):
        bgp = Bgp(announcements=(Announcement(ROUTE, (other.name, NAME), any_service=any_service),))
        scenario = Scenario(service(server(1), wait_for_checks=True), other, bgp=bgp)
        assert routes(scenario.wait(3.0)) == at_first
        scenario.dead = {at(1)}
        assert scenario.wait(8.0).texts()[-1].endswith(f"{PREFIX}: {NAME} has no quorum")
        assert routes(scenario) == [WithholdReason.QUORUM]


def test_vip_on_another_node_is_not_announced():
    instance = VrrpInstance(name="VI", interface="eth0", virtual_router_id=5, addresses=(VirtualAddress(address="192.0.2.1"),))
    scenario = announced(bgp=BGP).wait(2.0)
    assert routes(scenario) == [ROUTE]
    scenario.reload(service(server(1), wait_for_checks=True), bgp=BGP, vrrp_instances=(instance,))
    balancer = scenario.host.balancer
    balancer.receive(LocalAddresses(frozenset(), frozenset()), scenario.host.now)
    assert RouteChanged(PREFIX, None, WithholdReason.ELSEWHERE, "192.0.2.1 is on another node") in announce(
        balancer, table(1), scenario.host.now
    )
    balancer.receive(LocalAddresses(frozenset({"192.0.2.1"}), frozenset()), scenario.host.now)
    assert RouteChanged(PREFIX, ROUTE) in announce(balancer, table(1), scenario.host.now)


def test_unresponsive_data_plane_withdraws_routes_after_a_timeout():
    scenario = announced().wait(2.0)
    balancer, now = scenario.host.balancer, scenario.host.now
    assert announce(balancer, None, now) == [ProblemLog("no answer", kind=Kind.PLANE_FAILED)]
    changes = announce(balancer, None, now + 1.0)
    assert RouteChanged(PREFIX, None, WithholdReason.DATA_PLANE, "no answer") in changes


def test_unresponsive_data_plane_withdraws_routes_after_a_balancer_restart():
    scenario = announced()
    balancer, now = scenario.host.balancer, scenario.host.now
    balancer.table.ready = False
    announce(balancer, None, now)
    assert RouteChanged(PREFIX, None, WithholdReason.DATA_PLANE, "no answer") in announce(balancer, None, now + 1.0)


def test_service_rejected_by_the_data_plane_is_not_announced():
    scenario = announced().wait(2.0)
    balancer, now = scenario.host.balancer, scenario.host.now
    missing = f"{NAME}: the service is missing from the data plane"
    assert RouteChanged(PREFIX, None, WithholdReason.DATA_PLANE, missing) in announce(balancer, [], now)
    assert RouteChanged(PREFIX, ROUTE) in announce(balancer, table(1), now)
    servers = (ServerState(server=ServerEntry(endpoint=at(1))),)
    busy = [msgspec.structs.replace(table(1)[0], listen_error="cannot listen on 192.0.2.1:80: Address in use", servers=servers)]
    assert [each.reason for each in announce(balancer, busy, now) if isinstance(each, RouteChanged)] == [
        WithholdReason.DATA_PLANE
    ]


@pytest.mark.parametrize(("dead", "changes"), [([], []), ([at(1)], [WithholdReason.QUORUM])])
def test_any_service_treats_a_rejected_service_as_down(dead, changes):
    other = service(server(2), endpoint=Endpoint("192.0.2.1", 443))
    announcement = Announcement(ROUTE, (NAME, other.name), any_service=True)
    scenario = Scenario(service(server(1)), other, dead=dead, bgp=Bgp(announcements=(announcement,))).wait(8.0)
    found = announce(scenario.host.balancer, table(1), scenario.host.now)
    assert [each.reason for each in found if isinstance(each, RouteChanged)] == changes


def test_drained_state_survives_a_balancer_restart():
    scenario = announced()
    scenario.host.balancer.receive(DrainRoutes(gone=True), scenario.host.now)
    assert set(routes(scenario.wait(4.0))) == {WithholdReason.DRAINED, Drained()}
    scenario.host.balancer.receive(DrainRoutes(back=True), scenario.host.now)
    assert RouteChanged(PREFIX, ROUTE) in announce(scenario.host.balancer, table(1), scenario.host.now)


def test_restarted_balancer_withdraws_nothing_before_the_first_checks():
    scenario = announced()
    assert routes(scenario.wait(0.5)) == []


def test_route_removed_by_a_reload_is_withdrawn_without_a_reason():
    scenario = announced().wait(2.0)
    routes(scenario)
    scenario.reload(service(server(1), wait_for_checks=True))
    assert routes(scenario) == [""]


# -- draining ---------------------------------------------------------------------------------------------------------


def table(packets):
    key = ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", 80))
    return [ServiceState(service=ServiceEntry(key=key), traffic=Traffic(packets_in=packets))]


class DrainingNode:
    """A draining node with one route. ``poll`` advances the clock by 0.25 s and delivers the total packet count."""

    def __init__(self):
        self.scenario = announced().wait(2.0)
        self.balancer, self.now = self.scenario.host.balancer, self.scenario.host.now
        self.balancer.receive(DrainRoutes(), self.now)
        self.speaker_works = True

    def poll(self, packets):
        self.now += 0.25
        effects = announce(self.balancer, table(packets), self.now)
        for each in effects if self.speaker_works else ():
            if isinstance(each, RouteChanged):
                self.balancer.receive(RoutesInstalled(frozenset([each.route] if each.route else [])), self.now)
        return [each if isinstance(each, Drained) else each.route or each.reason for each in effects if not isinstance(each, Log)]


def test_drain_marks_then_withdraws_routes_as_traffic_stops():
    node = DrainingNode()
    assert node.poll(10) == [ROUTE.with_graceful_shutdown()]
    assert [node.poll(packets) for packets in (20, 30, 30, 30, 30)] == [[]] * 5
    assert node.poll(30) == [WithholdReason.DRAINED]
    assert [node.poll(30) for _ in range(3)] == [[]] * 3
    assert node.poll(30) == [Drained()]
    assert Drained() in node.balancer.receive(DrainRoutes(), node.now), "a repeated request is answered immediately"


def test_quiet_time_starts_when_the_marked_routes_are_installed():
    node = DrainingNode()
    node.speaker_works = False
    assert node.poll(10) == [ROUTE.with_graceful_shutdown()]
    assert [node.poll(10) for _ in range(5)] == [[]] * 5
    node.balancer.receive(RoutesInstalled(frozenset([ROUTE.with_graceful_shutdown()])), node.now)
    assert [node.poll(10) for _ in range(4)] == [[], [], [], [WithholdReason.DRAINED]]


def test_continuous_traffic_gets_the_drain_time_twice():
    node = DrainingNode()
    started_at = node.now
    elapsed = {each: node.now - started_at for packets in range(40) for each in node.poll(packets)}
    assert list(elapsed) == [ROUTE.with_graceful_shutdown(), WithholdReason.DRAINED, Drained()]
    assert elapsed[WithholdReason.DRAINED] == pytest.approx(3.0, abs=0.3)
    assert elapsed[Drained()] == pytest.approx(6.0, abs=0.6)


def test_drain_can_be_cancelled():
    node = DrainingNode()
    node.poll(1)
    node.balancer.receive(DrainRoutes(back=True), node.now)
    assert node.poll(2) == [ROUTE]


def test_node_without_routes_drains_immediately():
    scenario = Scenario(service(server(1))).wait(2.0)
    assert Drained() in scenario.host.balancer.receive(DrainRoutes(), scenario.host.now)


def test_old_withdrawals_do_not_count_as_flapping():
    scenario = announced().wait(2.0)
    for now in (10.0, 1000.0, 1010.0):
        announce(scenario.host.balancer, None, now)
        announce(scenario.host.balancer, None, now + 1.0)
        effects = announce(scenario.host.balancer, [ServiceState(service=ServiceEntry(key=service().keys[0]))], now + 2.0)
    (change,) = (effect for effect in effects if isinstance(effect, RouteChanged))
    assert change.text == "flap damping after 2 recent withdrawals, 1 s left"
