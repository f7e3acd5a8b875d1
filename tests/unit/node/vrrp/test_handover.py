"""The scripts, FIFO lines, events and emails of a stop or a planned failover: the VRRP engine connected to the dispatcher."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from relevo.alerts.dispatch import Dispatcher
from relevo.model import Configuration, SyncGroup, VirtualAddress
from relevo.node.vrrp.engine import VrrpEngine, assume_success
from relevo.node.vrrp.inputs import Configure, FailoverRequested, PacketReceived, StopRequested
from relevo.node.vrrp.resume_state import ResumeState
from relevo.wire import vrrp as wire
from tests.unit.alerts.dispatch_harness import FakeFifos, FakeNotifier, FakeOutbox, scripts
from tests.unit.node.vrrp.simulated_host import PEER, instance, make_host

V = instance("V", version=3, smtp_alert=True, notify=scripts("v"))
W = instance("W", version=3, virtual_router_id=52, addresses=(VirtualAddress(address="10.0.0.8", prefix_length=24),))
SINGLE = Configuration(vrrp_instances=(V,))
GROUPED = Configuration(vrrp_instances=(V, W), sync_groups=(SyncGroup(name="G", members=("V", "W"), notify=scripts("g")),))


class Master:
    """A node that is master of all its instances. The lists hold what has happened since then."""

    def __init__(self, configuration):
        self.outbox, self.notifier, self.fifos, self.events = FakeOutbox(), FakeNotifier(), FakeFifos(), []
        self.dispatcher = Dispatcher(self.outbox, self.notifier, self.fifos, lambda *event: self.events.append(event[1:3]))
        self.dispatcher.configure(configuration)
        host = make_host()
        host.start(configuration)
        self.network = host.engine.network
        self.restart_worker(configuration)
        for recorded in (self.outbox.sent, self.notifier.ran, self.fifos.lines, self.events):
            recorded.clear()

    def restart_worker(self, configuration):
        self.now = 0.0
        self.engine = VrrpEngine(configuration, self.network, ResumeState(masters=frozenset(("V", "W"))))
        self._dispatch(self.engine.start(self.now))

    def _dispatch(self, effects):
        for effect in assume_success(self.engine, effects, self.now):
            self.dispatcher.receive(effect)

    def receive(self, observed):
        self._dispatch(self.engine.receive(observed, self.now))

    def wait(self, seconds):
        end = self.now + seconds
        while (due := self.engine.deadline()) is not None and due <= end:
            self.now = max(self.now, due)
            self._dispatch(self.engine.expire(self.now))
        self.now = end

    def peer_takes_over(self):
        self.wait(0.6)
        for name, router in self.engine.routers.items():
            advert = wire.Advert(3, router.instance.virtual_router_id, 50, 1.0, (router.instance.addresses[0].address,))
            envelope = wire.Envelope(PEER, "224.0.0.18", 255)
            self.receive(PacketReceived(frozenset((name,)), wire.encode(advert, PEER, "224.0.0.18"), envelope))

    @property
    def has_vip(self):
        return any(observed.set.address == "10.0.0.9" for observed in self.engine.network.addresses)


@pytest.mark.parametrize(("request_", "state"), [(StopRequested(), "STOP"), (FailoverRequested("V"), "BACKUP")])
def test_scripts_start_with_priority_0_and_alerts_follow_when_the_vips_are_released(request_, state):
    node = Master(GROUPED)
    node.receive(request_)
    ran = [f"v-{state.lower()}", f"v-any INSTANCE V {state} 100", f"g-{state.lower()}", f"g-any GROUP G {state} 0"]
    lines = [f"INSTANCE V {state} 100", f"INSTANCE W {state} 100", f"GROUP G {state} 0"]
    assert (node.notifier.ran, node.fifos.lines) == (ran, lines)
    assert (node.has_vip, node.events, node.outbox.sent) == (True, [], [])
    node.peer_takes_over()
    assert (node.notifier.ran, node.fifos.lines) == (ran, lines)
    assert (node.has_vip, sorted(node.events), len(node.outbox.sent)) == (False, [("G", state), ("V", state), ("W", state)], 1)


@pytest.mark.parametrize("reload", [False, True])
def test_aborted_failover_runs_notify_master_again_without_an_event_or_email(reload):
    node = Master(GROUPED)
    node.receive(FailoverRequested("W"))
    if reload:
        node.receive(Configure(GROUPED, node.engine.network))
    node.wait(5.0)
    assert node.notifier.ran[4:] == ["v-master", "v-any INSTANCE V MASTER 100", "g-master", "g-any GROUP G MASTER 0"]
    assert (node.has_vip, node.events, node.outbox.sent) == (True, [], [])


def test_worker_that_crashes_during_a_failover_runs_notify_master_again():
    node = Master(SINGLE)
    node.receive(FailoverRequested("V"))
    node.restart_worker(SINGLE)
    assert (node.fifos.lines, node.events) == (["INSTANCE V BACKUP 100", "INSTANCE V MASTER 100"], [])


def test_stop_during_a_failover_keeps_the_vip_until_the_new_master_advertises():
    node = Master(GROUPED)
    node.receive(FailoverRequested("V"))
    node.receive(StopRequested())
    assert node.fifos.lines[3:] == ["INSTANCE V STOP 100", "INSTANCE W STOP 100", "GROUP G STOP 0"]
    assert (node.has_vip, node.engine.routers["V"].machine.counters.priority_zero_sent) == (True, 1)
    node.peer_takes_over()
    assert (node.has_vip, node.engine.finished, len(node.fifos.lines)) == (False, True, 6)


def test_group_failover_waits_for_the_skew_time_of_its_slowest_member():
    node = Master(replace(GROUPED, vrrp_instances=(replace(V, advert_interval_s=0.1), W)))
    node.receive(FailoverRequested("V"))
    node.peer_takes_over()
    assert node.fifos.lines == ["INSTANCE V BACKUP 100", "INSTANCE W BACKUP 100", "GROUP G BACKUP 0"]


def test_every_member_of_a_group_follows_the_new_master_after_a_failover():
    node = Master(GROUPED)
    node.receive(FailoverRequested("V"))
    node.peer_takes_over()
    machines = [router.machine for router in node.engine.routers.values()]
    assert [(machine.master_address, machine.waiting) for machine in machines] == [(PEER, "handed_over")] * 2


def test_deleted_master_does_not_run_notify_stop():
    node = Master(SINGLE)
    node.receive(Configure(Configuration(), node.engine.network))
    assert node.fifos.lines == ["INSTANCE V FAULT 100"]
