"""The supervisor's messages to the BGP worker."""

import asyncio

import pytest

from relevo.daemon.bgp import component as module
from relevo.daemon.bgp.component import BgpPart
from relevo.daemon.bgp.messages import AnnounceRoutes, Cleared, ExpectRoutes, SpeakerReport
from relevo.daemon.worker_component import GivenUp
from relevo.errors import HostError
from relevo.model import Configuration
from relevo.model.bgp import Announcement, Bgp, BgpRoute, RoutingDaemon
from relevo.node.balancer.bgp import RouteChanged
from tests.unit.daemon.fake_daemon import House, Told

ONE, OTHER = BgpRoute("192.0.2.1/32"), BgpRoute("192.0.2.2/32")


class Alerts:
    """A fake alerts component."""

    def __init__(self):
        self.dispatcher = self
        self.told = []

    def route(self, prefix, reason, *, announced):
        self.told.append((prefix, reason, announced))


def declared(*routes):
    announcements = tuple(Announcement(route, ("a service",)) for route in routes)
    return Configuration(bgp=Bgp(daemon=RoutingDaemon.EXABGP, announcements=announcements))


def announcing(folder):
    alerts, worker = Alerts(), Told()
    part = BgpPart(House(folder, alerts))
    part.process = worker
    part.match(declared(ONE, OTHER))
    for route in (ONE, OTHER):
        part.hear(RouteChanged(route.prefix, route))
    assert worker.sent[-1] == AnnounceRoutes((ONE, OTHER))
    return part, worker, alerts


def test_route_removed_by_a_reload_is_withdrawn(tmp_path):
    part, worker, alerts = announcing(tmp_path)
    part.match(declared(ONE))
    assert worker.sent[-1] == AnnounceRoutes((ONE,))
    assert alerts.told[-1] == (OTHER.prefix, "the route was removed from the configuration", False)


def test_routes_are_withdrawn_without_a_balancer(tmp_path):
    part, worker, alerts = announcing(tmp_path)
    part.hear(GivenUp("director"))
    assert worker.sent[-1] == AnnounceRoutes((ONE, OTHER))
    part.hear(GivenUp("balancer"))
    assert worker.sent[-1] == AnnounceRoutes(())
    assert [each[0] for each in alerts.told[-2:]] == [ONE.prefix, OTHER.prefix]


class Line:
    """A fake next-hop interface."""

    present = 0

    def __init__(self, purpose):
        Line.present += 1
        self.name = "relevo-1"
        self.is_up = False

    def raise_up(self):
        self.is_up = True

    def close(self):
        Line.present -= 1


@pytest.mark.parametrize(("daemon", "interface"), [("bird", "relevo-1"), ("frr", "relevo-1"), ("exabgp", "")])
def test_next_hop_interface_is_used_where_supported_and_recreated(tmp_path, monkeypatch, daemon, interface):
    monkeypatch.setattr(module, "Lifeline", Line)
    part = BgpPart(House(tmp_path))
    for _ in range(2):
        part.match(Configuration(bgp=Bgp(daemon=RoutingDaemon(daemon))))
        assert Line.present == bool(interface)
        part.given_up()
        assert Line.present == 0
        assert part.body().args[0].interface == interface
    part.match(Configuration())
    assert Line.present == 0


def test_no_route_is_announced_until_stale_routes_are_cleared(tmp_path, monkeypatch):
    """They would return with the interface, which has the same name."""
    monkeypatch.setattr(module, "Lifeline", Line)
    part = BgpPart(House(tmp_path, Alerts()))
    configuration = Configuration(bgp=Bgp(announcements=(Announcement(ONE, ("a service",)),)))
    part.match(configuration)
    part.process = worker = Told()
    part.match(configuration)
    assert worker.sent == [ExpectRoutes((ONE,))]
    part.hear(RouteChanged(ONE.prefix, ONE))
    assert worker.sent[-1] == AnnounceRoutes(())
    part.take(Cleared())
    assert part._lifeline.is_up
    assert worker.sent[-1] == AnnounceRoutes((ONE,))
    part.match(Configuration())


def test_only_configured_routes_are_announced(tmp_path):
    """The balancer's message may be from a previous configuration, or the balancer may be compromised."""
    part, worker, alerts = announcing(tmp_path)
    told, sent = len(alerts.told), len(worker.sent)
    for strange in (BgpRoute(ONE.prefix, med=666), BgpRoute("198.51.100.0/24")):
        part.hear(RouteChanged(strange.prefix, strange))
    assert len(worker.sent) == sent
    assert len(alerts.told) == told


def test_speaker_error_is_cleared_when_the_bgp_block_is_removed(tmp_path):
    house = House(tmp_path, Alerts())
    part = BgpPart(house)
    house.configuration = declared(ONE)
    part.match(house.configuration)
    part.take(SpeakerReport("refused"))
    assert asyncio.run(part.snapshot())["bgp"].error == "refused"
    house.configuration = Configuration()
    part.match(house.configuration)
    assert house.news == [SpeakerReport("refused"), SpeakerReport()]
    part.take(SpeakerReport("refused again"))  # sent by the worker as it exits
    assert asyncio.run(part.snapshot())["bgp"].error == ""
    assert house.news[-1] == SpeakerReport()


def test_worker_without_an_interface_keeps_its_routes_across_a_reload(tmp_path, monkeypatch):
    def refuse(_purpose):
        raise HostError("no /dev/net/tun")

    monkeypatch.setattr(module, "Lifeline", refuse)
    configuration = Configuration(bgp=Bgp(announcements=(Announcement(ONE, ("a service",)),)))
    part = BgpPart(House(tmp_path, Alerts()))
    part.match(configuration)
    part.process = worker = Told()
    part.take(Cleared())
    monkeypatch.setattr(module, "Lifeline", Line)
    part.match(configuration)
    part.hear(RouteChanged(ONE.prefix, ONE))
    assert worker.sent[-1] == AnnounceRoutes((ONE,))
    assert part.body().args[0].interface == "relevo-1", "the next worker has one"
    part.match(Configuration())
