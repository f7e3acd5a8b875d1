"""The supervisor's messages to the BGP worker."""

import asyncio
from unittest.mock import Mock

import pytest

from relevo.daemon.bgp import component as module
from relevo.daemon.bgp.component import BgpComponent
from relevo.daemon.bgp.ipc_messages import AnnounceRoutes, ExpectRoutes, SpeakerReport, StaleRoutesCleared
from relevo.daemon.worker_component import WorkerGivenUp
from relevo.errors import HostError
from relevo.model import Configuration
from relevo.model.bgp import Announcement, Bgp, BgpRoute, RoutingDaemon
from relevo.node.balancer.select_bgp_routes import RouteChanged
from tests.unit.daemon.fake_daemon import FakeDaemon, FakeProcess

ONE, OTHER = BgpRoute("192.0.2.1/32"), BgpRoute("192.0.2.2/32")


class FakeAlerts:
    """A fake alerts component."""

    def __init__(self):
        self.dispatcher = self
        self.sent_alerts = []

    def route_changed(self, prefix, reason, *, announced):
        self.sent_alerts.append((prefix, reason, announced))


def declared(*routes):
    announcements = tuple(Announcement(route, ("a service",)) for route in routes)
    return Configuration(bgp=Bgp(daemon=RoutingDaemon.EXABGP, announcements=announcements))


def announcing(directory):
    alerts, worker = FakeAlerts(), FakeProcess()
    component = BgpComponent(FakeDaemon(directory, alerts))
    component.process = worker
    component.configure(declared(ONE, OTHER))
    for route in (ONE, OTHER):
        component.receive(RouteChanged(route.prefix, route))
    assert worker.sent[-1] == AnnounceRoutes((ONE, OTHER))
    return component, worker, alerts


def test_route_removed_by_a_reload_is_withdrawn(tmp_path):
    component, worker, alerts = announcing(tmp_path)
    component.configure(declared(ONE))
    assert worker.sent[-1] == AnnounceRoutes((ONE,))
    assert alerts.sent_alerts[-1] == (OTHER.prefix, "the route was removed from the configuration", False)


def test_routes_are_withdrawn_without_a_balancer(tmp_path):
    component, worker, alerts = announcing(tmp_path)
    component.receive(WorkerGivenUp("vrrp"))
    assert worker.sent[-1] == AnnounceRoutes((ONE, OTHER))
    component.receive(WorkerGivenUp("balancer"))
    assert worker.sent[-1] == AnnounceRoutes(())
    assert [each[0] for each in alerts.sent_alerts[-2:]] == [ONE.prefix, OTHER.prefix]


class FakeInterface:
    """A fake next-hop interface."""

    present = 0

    def __init__(self, purpose):
        FakeInterface.present += 1
        self.name = "relevo-1"
        self.is_up = False

    def bring_up(self):
        self.is_up = True

    def close(self):
        FakeInterface.present -= 1


@pytest.mark.parametrize(("daemon", "interface"), [("bird", "relevo-1"), ("frr", "relevo-1"), ("exabgp", "")])
def test_next_hop_interface_is_used_where_supported_and_recreated(tmp_path, monkeypatch, daemon, interface):
    monkeypatch.setattr(module, "NextHopInterface", FakeInterface)
    component = BgpComponent(FakeDaemon(tmp_path))
    for _ in range(2):
        component.configure(Configuration(bgp=Bgp(daemon=RoutingDaemon(daemon))))
        assert FakeInterface.present == bool(interface)
        component.on_give_up()
        assert FakeInterface.present == 0
        assert component.entry_point().args[0].interface == interface
    component.configure(Configuration())
    assert FakeInterface.present == 0


def test_no_route_is_announced_until_stale_routes_are_cleared(tmp_path, monkeypatch):
    """They would return with the interface, which has the same name."""
    monkeypatch.setattr(module, "NextHopInterface", FakeInterface)
    component = BgpComponent(FakeDaemon(tmp_path, FakeAlerts()))
    configuration = Configuration(bgp=Bgp(announcements=(Announcement(ONE, ("a service",)),)))
    component.configure(configuration)
    component.process = worker = FakeProcess()
    component.configure(configuration)
    assert worker.sent == [ExpectRoutes((ONE,))]
    component.receive(RouteChanged(ONE.prefix, ONE))
    assert worker.sent[-1] == AnnounceRoutes(())
    component.handle_message(StaleRoutesCleared())
    assert component._next_hop.is_up
    assert worker.sent[-1] == AnnounceRoutes((ONE,))
    component.configure(Configuration())


def test_only_configured_routes_are_announced(tmp_path):
    """The balancer's message may be from a previous configuration, or the balancer may be compromised."""
    component, worker, alerts = announcing(tmp_path)
    sent_alerts, sent = len(alerts.sent_alerts), len(worker.sent)
    for unknown in (BgpRoute(ONE.prefix, med=666), BgpRoute("198.51.100.0/24")):
        component.receive(RouteChanged(unknown.prefix, unknown))
    assert len(worker.sent) == sent
    assert len(alerts.sent_alerts) == sent_alerts


def test_speaker_error_is_cleared_when_the_bgp_block_is_removed(tmp_path):
    fake_daemon = FakeDaemon(tmp_path, FakeAlerts())
    component = BgpComponent(fake_daemon)
    fake_daemon.configuration = declared(ONE)
    component.configure(fake_daemon.configuration)
    component.handle_message(SpeakerReport("refused"))
    assert asyncio.run(component.snapshot())["bgp"].error == "refused"
    fake_daemon.configuration = Configuration()
    component.configure(fake_daemon.configuration)
    assert fake_daemon.news == [SpeakerReport("refused"), SpeakerReport()]
    component.handle_message(SpeakerReport("refused again"))  # sent by the worker as it exits
    assert asyncio.run(component.snapshot())["bgp"].error == ""
    assert fake_daemon.news[-1] == SpeakerReport()


def test_worker_without_an_interface_keeps_its_routes_across_a_reload(tmp_path, monkeypatch):

    monkeypatch.setattr(module, "NextHopInterface", Mock(side_effect=HostError("no /dev/net/tun")))
    configuration = Configuration(bgp=Bgp(announcements=(Announcement(ONE, ("a service",)),)))
    component = BgpComponent(FakeDaemon(tmp_path, FakeAlerts()))
    component.configure(configuration)
    component.process = worker = FakeProcess()
    component.handle_message(StaleRoutesCleared())
    monkeypatch.setattr(module, "NextHopInterface", FakeInterface)
    component.configure(configuration)
    component.receive(RouteChanged(ONE.prefix, ONE))
    assert worker.sent[-1] == AnnounceRoutes((ONE,))
    assert component.entry_point().args[0].interface == "relevo-1", "the next worker has one"
    component.configure(Configuration())
