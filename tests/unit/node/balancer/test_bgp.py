"""BGP routes: when they are announced, when and why they are withheld, and how a node drains."""

import msgspec
import pytest

from relevo.fsm.events import Log
from relevo.fsm.reporting import Symptom
from relevo.model import Endpoint, Protocol, ServiceKey, VirtualAddress, VrrpInstance
from relevo.model.bgp import GRACEFUL_SHUTDOWN, Announcement, Bgp, BgpRoute
from relevo.model.discovery import Discovery
from relevo.model.problems import Kind
from relevo.model.service_table import ServerEntry, ServerState, ServiceEntry, ServiceState, Traffic
from relevo.node.balancer.bgp import Drained, RouteChanged, Withheld
from relevo.node.balancer.inputs import Leave, PlaneFailed, RoutesPresent, TableMatched
from relevo.node.vrrp.effects import LocalAddresses
from tests.unit.node.balancer.test_balancer import NAME, Story, at, server, service

PREFIX = "192.0.2.1/32"
ROUTE = BgpRoute(PREFIX, ((64500, 80),))
BGP = Bgp(drain_time_s=3.0, announcements=(Announcement(ROUTE, (NAME,)),))


def announce(balancer, observed, now):
    """Return the effects of reading the data plane's table; ``None`` means that the data plane does not respond."""
    return balancer.receive(PlaneFailed("no answer") if observed is None else TableMatched(tuple(observed)), now)


def routes(story):
    """The route changes since the last call, each as a route or as the reason for withholding it."""
    found = [each for each in story.effects if isinstance(each, RouteChanged | Drained)]
    story.effects.clear()
    return [each if isinstance(each, Drained) else each.route or each.why for each in found]


def announced(*servers, dead=(), bgp=BGP, **changes):
    return Story(service(*(servers or (server(1),)), wait_for_checks=True, **changes), dead=dead, bgp=bgp)


def test_route_is_announced_after_the_first_checks():
    story = announced()
    assert routes(story) == []
    assert routes(story.wait(2.0)) == [ROUTE]


def test_a_service_without_servers_has_no_route_from_the_start():
    story = announced(dead=[at(1)])
    assert routes(story.wait(3.0)) == [Withheld.QUORUM]


def test_lost_quorum_withdraws_the_route_and_logs_the_reason():
    story = announced().wait(2.0)
    story.effects.clear()
    story.dead = {at(1)}
    story.wait(8.0)
    assert f"Withdrawing {PREFIX}: {NAME} has no quorum" in story.texts()
    assert routes(story) == [Withheld.QUORUM]
    story.dead = set()
    assert routes(story.wait(6.0)) == [ROUTE]


def test_route_is_marked_while_only_the_sorry_server_is_available():
    story = announced(dead=[at(1)], sorry_server=at(9))
    assert routes(story.wait(3.0)) == [ROUTE.marked()]
    assert GRACEFUL_SHUTDOWN in ROUTE.marked().communities


def test_any_service_needs_only_one_service_up():
    other = service(server(2), endpoint=Endpoint("192.0.2.1", 443))
    both = Announcement(ROUTE, (NAME, other.name))
    for any_service, expected in ((False, [Withheld.QUORUM]), (True, [ROUTE])):
        bgp = Bgp(announcements=(msgspec.structs.replace(both, any_service=any_service),))
        story = Story(service(server(1)), other, dead=[at(2)], bgp=bgp)
        assert routes(story.wait(3.0))[-1:] == expected


def test_flapping_route_is_suppressed_for_increasing_times():
    story = announced().wait(2.0)
    waits = []
    for _ in range(7):
        story.dead = {at(1)}
        story.wait(8.0)
        routes(story)
        story.dead = set()
        story.wait(5.0)
        begun = story.host.now
        while ROUTE not in routes(story):
            story.wait(1.0)
            assert story.host.now < begun + 70
        waits.append(story.host.now - begun)
    assert waits[:3] == [0, 0, 0], "the servers were down for longer than the suppression time"
    assert 0 < waits[-2] < waits[-1] <= 60


def test_flapping_is_reported_as_the_reason():
    story = announced().wait(2.0)
    for _ in range(8):
        story.dead = {at(1)}
        story.wait(8.0)
        story.dead = set()
        story.wait(6.0)
    assert Withheld.FLAPPING in routes(story)


def test_vip_failovers_do_not_count_as_flapping():
    instance = VrrpInstance(name="VI", interface="eth0", virtual_router_id=5, addresses=(VirtualAddress(address="192.0.2.1"),))
    story = announced(bgp=BGP).wait(2.0)
    story.reload(service(server(1), wait_for_checks=True), bgp=BGP, vrrp_instances=(instance,))
    balancer = story.host.balancer
    for _ in range(5):
        balancer.receive(LocalAddresses(frozenset(), frozenset()), story.host.now)
        announce(balancer, table(1), story.host.now)
        balancer.receive(LocalAddresses(frozenset({"192.0.2.1"}), frozenset()), story.host.now)
        assert RouteChanged(PREFIX, ROUTE) in announce(balancer, table(1), story.host.now)


def test_new_service_awaiting_discovery_withdraws_no_route():
    found = Discovery(sources=())
    other = service(endpoint=Endpoint("192.0.2.1", 443), discovery=found)
    story = announced().wait(2.0)
    assert routes(story) == [ROUTE]
    both = Bgp(drain_time_s=3.0, announcements=(Announcement(ROUTE, (NAME, other.name)),))
    story.reload(service(server(1), wait_for_checks=True), other, bgp=both)
    assert routes(story.wait(5.0)) == []


def test_service_awaiting_discovery_leaves_the_decision_to_other_services():
    other = service(endpoint=Endpoint("192.0.2.1", 443), discovery=Discovery(sources=()))
    for any_service, at_first in ((False, []), (True, [ROUTE])):
        bgp = Bgp(announcements=(Announcement(ROUTE, (other.name, NAME), any_service=any_service),))
        story = Story(service(server(1), wait_for_checks=True), other, bgp=bgp)
        assert routes(story.wait(3.0)) == at_first
        story.dead = {at(1)}
        assert story.wait(8.0).texts()[-1].endswith(f"{PREFIX}: {NAME} has no quorum")
        assert routes(story) == [Withheld.QUORUM]


def test_vip_on_another_node_is_not_announced():
    instance = VrrpInstance(name="VI", interface="eth0", virtual_router_id=5, addresses=(VirtualAddress(address="192.0.2.1"),))
    story = announced(bgp=BGP).wait(2.0)
    assert routes(story) == [ROUTE]
    story.reload(service(server(1), wait_for_checks=True), bgp=BGP, vrrp_instances=(instance,))
    balancer = story.host.balancer
    balancer.receive(LocalAddresses(frozenset(), frozenset()), story.host.now)
    assert RouteChanged(PREFIX, None, Withheld.ELSEWHERE, "192.0.2.1 is on another node") in announce(
        balancer, table(1), story.host.now
    )
    balancer.receive(LocalAddresses(frozenset({"192.0.2.1"}), frozenset()), story.host.now)
    assert RouteChanged(PREFIX, ROUTE) in announce(balancer, table(1), story.host.now)


def test_unresponsive_data_plane_withdraws_routes_after_a_timeout():
    story = announced().wait(2.0)
    balancer, now = story.host.balancer, story.host.now
    assert announce(balancer, None, now) == [Symptom("no answer", kind=Kind.PLANE_FAILED)]
    changes = announce(balancer, None, now + 1.0)
    assert RouteChanged(PREFIX, None, Withheld.DATA_PLANE, "no answer") in changes


def test_unresponsive_data_plane_withdraws_routes_after_a_balancer_restart():
    story = announced()
    balancer, now = story.host.balancer, story.host.now
    balancer.table.ready = False
    announce(balancer, None, now)
    assert RouteChanged(PREFIX, None, Withheld.DATA_PLANE, "no answer") in announce(balancer, None, now + 1.0)


def test_service_rejected_by_the_data_plane_is_not_announced():
    story = announced().wait(2.0)
    balancer, now = story.host.balancer, story.host.now
    missing = f"{NAME}: the service is missing from the data plane"
    assert RouteChanged(PREFIX, None, Withheld.DATA_PLANE, missing) in announce(balancer, [], now)
    assert RouteChanged(PREFIX, ROUTE) in announce(balancer, table(1), now)
    servers = (ServerState(server=ServerEntry(endpoint=at(1))),)
    busy = [msgspec.structs.replace(table(1)[0], listening="cannot listen on 192.0.2.1:80: Address in use", servers=servers)]
    assert [each.why for each in announce(balancer, busy, now) if isinstance(each, RouteChanged)] == [Withheld.DATA_PLANE]


@pytest.mark.parametrize(("dead", "changes"), [([], []), ([at(1)], [Withheld.QUORUM])])
def test_any_service_treats_a_rejected_service_as_down(dead, changes):
    other = service(server(2), endpoint=Endpoint("192.0.2.1", 443))
    announcement = Announcement(ROUTE, (NAME, other.name), any_service=True)
    story = Story(service(server(1)), other, dead=dead, bgp=Bgp(announcements=(announcement,))).wait(8.0)
    found = announce(story.host.balancer, table(1), story.host.now)
    assert [each.why for each in found if isinstance(each, RouteChanged)] == changes


def test_drained_state_survives_a_balancer_restart():
    story = announced()
    story.host.balancer.receive(Leave(gone=True), story.host.now)
    assert set(routes(story.wait(4.0))) == {Withheld.DRAINED, Drained()}
    story.host.balancer.receive(Leave(back=True), story.host.now)
    assert RouteChanged(PREFIX, ROUTE) in announce(story.host.balancer, table(1), story.host.now)


def test_restarted_balancer_withdraws_nothing_before_the_first_checks():
    story = announced()
    assert routes(story.wait(0.5)) == []


def test_route_removed_by_a_reload_is_withdrawn_without_a_reason():
    story = announced().wait(2.0)
    routes(story)
    story.reload(service(server(1), wait_for_checks=True))
    assert routes(story) == [""]


# -- draining ---------------------------------------------------------------------------------------------------------


def table(packets):
    key = ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", 80))
    return [ServiceState(service=ServiceEntry(key=key), traffic=Traffic(packets_in=packets))]


class Leaving:
    """A draining node with one route. ``look`` advances the clock by 0.25 s and delivers the total packet count."""

    def __init__(self):
        self.story = announced().wait(2.0)
        self.balancer, self.now = self.story.host.balancer, self.story.host.now
        self.balancer.receive(Leave(), self.now)
        self.speaks = True

    def look(self, packets):
        self.now += 0.25
        effects = announce(self.balancer, table(packets), self.now)
        for each in effects if self.speaks else ():
            if isinstance(each, RouteChanged):
                self.balancer.receive(RoutesPresent(frozenset([each.route] if each.route else [])), self.now)
        return [each if isinstance(each, Drained) else each.route or each.why for each in effects if not isinstance(each, Log)]


def test_drain_marks_then_withdraws_routes_as_traffic_stops():
    node = Leaving()
    assert node.look(10) == [ROUTE.marked()]
    assert [node.look(packets) for packets in (20, 30, 30, 30, 30)] == [[]] * 5
    assert node.look(30) == [Withheld.DRAINED]
    assert [node.look(30) for _ in range(3)] == [[]] * 3
    assert node.look(30) == [Drained()]
    assert Drained() in node.balancer.receive(Leave(), node.now), "a repeated request is answered immediately"


def test_quiet_time_starts_when_the_marked_routes_are_installed():
    node = Leaving()
    node.speaks = False
    assert node.look(10) == [ROUTE.marked()]
    assert [node.look(10) for _ in range(5)] == [[]] * 5
    node.balancer.receive(RoutesPresent(frozenset([ROUTE.marked()])), node.now)
    assert [node.look(10) for _ in range(4)] == [[], [], [], [Withheld.DRAINED]]


def test_continuous_traffic_gets_the_drain_time_twice():
    node = Leaving()
    begun = node.now
    said = {each: node.now - begun for packets in range(40) for each in node.look(packets)}
    assert list(said) == [ROUTE.marked(), Withheld.DRAINED, Drained()]
    assert said[Withheld.DRAINED] == pytest.approx(3.0, abs=0.3)
    assert said[Drained()] == pytest.approx(6.0, abs=0.6)


def test_drain_can_be_cancelled():
    node = Leaving()
    node.look(1)
    node.balancer.receive(Leave(back=True), node.now)
    assert node.look(2) == [ROUTE]


def test_node_without_routes_drains_immediately():
    story = Story(service(server(1))).wait(2.0)
    assert Drained() in story.host.balancer.receive(Leave(), story.host.now)


def test_old_withdrawals_do_not_count_as_flapping():
    story = announced().wait(2.0)
    for now in (10.0, 1000.0, 1010.0):
        announce(story.host.balancer, None, now)
        announce(story.host.balancer, None, now + 1.0)
        effects = announce(story.host.balancer, [ServiceState(service=ServiceEntry(key=service().keys[0]))], now + 2.0)
    (change,) = (effect for effect in effects if isinstance(effect, RouteChanged))
    assert change.text == "flap damping after 2 recent withdrawals, 1 s left"
