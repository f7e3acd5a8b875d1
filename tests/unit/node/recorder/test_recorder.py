"""The recorder in exceptional situations: floods, crashes, dry runs and very large nodes."""

from __future__ import annotations

import random
from itertools import count
from pathlib import Path

import pytest
from msgspec.structs import replace

from relevo.config import compile_text
from relevo.fsm.events import ServerChanged
from relevo.model import Configuration, GlobalDefs, TrackerKind, VirtualAddress, VrrpInstance
from relevo.model.bfd import BfdSession
from relevo.model.bgp import Announcement, Bgp, BgpRoute
from relevo.model.configuration import Directors
from relevo.model.link import Link
from relevo.model.service_table import EditServer
from relevo.node.balancer.inputs import (
    BalancerState,
    DrainRoutes,
    PlaneFailed,
    TableReconciled,
    UseConfiguration,
)
from relevo.node.balancer.select_bgp_routes import RouteChanged, WithholdReason
from relevo.node.cluster.hello import Hello
from relevo.node.recorder.record_balancer import BalancerRecorder
from relevo.node.recorder.record_vrrp import VrrpRecorder
from relevo.node.recorder.recorder import PAUSE_S
from relevo.node.recorder.recording_file import Segment, read
from relevo.node.recorder.records import Gap
from relevo.node.recorder.replay import Crashed, replay
from relevo.node.recorder.ring_buffer import SIZE
from relevo.node.vrrp.effects import InstanceChanged, OpenSocket, PeerChanged, SessionChanged
from relevo.node.vrrp.engine import VrrpEngine
from relevo.node.vrrp.inputs import (
    BfdReceived,
    Configure,
    Confirmed,
    HelloReceived,
    InterfaceAddress,
    NetworkState,
    Observation,
    ObservedAddress,
    PacketReceived,
    PeersConfigured,
    SocketOpened,
)
from relevo.reload.steps.vrrp import dry_run_vrrp
from relevo.wire.bfd import ControlPacket, SessionState, encode
from relevo.wire.vrrp import Advert, Envelope
from relevo.wire.vrrp import encode as advert
from tests import recordings
from tests.sim.service_host import ServiceHost
from tests.unit.node.balancer.scenario import Scenario, at, server, service, tcp

NETWORK = NetworkState({"eth0": Link("eth0", 1, up=True)}, (ObservedAddress(InterfaceAddress(1, "10.0.0.1", 24)),))
INSTANCE = VrrpInstance(name="V", interface="eth0", virtual_router_id=51, addresses=(VirtualAddress(address="10.0.0.100"),))


class Recorded:
    """A VRRP engine with an open socket, and its recording."""

    def __init__(self, configuration: Configuration) -> None:
        self.memory = bytearray(SIZE)
        numbers = count(1)
        self.node = VrrpRecorder(configuration, NETWORK, self.memory, draw=lambda: next(numbers) % 97 / 97, utc=lambda: 1000.0)
        effects = self.node.start(0.0)
        self.node.receive_all([SocketOpened(each.router) for each in effects if isinstance(each, OpenSocket)], 0.0)

    def segments(self) -> list[Segment]:
        return recordings.segments(director=self.memory)


def packet(priority: int, vrid: int = 51) -> PacketReceived:
    """An advert of 10.0.0.2."""
    payload = advert(Advert(2, vrid, priority, 1.0, ("10.0.0.100",)), "10.0.0.2", "224.0.0.18")
    return PacketReceived(frozenset({"V"}), payload, Envelope("10.0.0.2", "224.0.0.18", 255))


def test_flood_is_recorded_as_a_gap_with_a_count() -> None:
    recorded = Recorded(Configuration(vrrp_instances=(INSTANCE,)))
    recorded.node.receive(packet(150), 1.0)
    for number in range(60_000):
        forged = replace(packet(150), payload=b"\x21" + number.to_bytes(40, "big"))
        recorded.node.receive(forged, 1.1 + number * 2e-5)
    for second in range(3, 200):
        recorded.node.receive(packet(150), float(second))
    recorded.node.expire(210.0)
    recorded.node.receive(Confirmed(), 210.0)
    outcome = replay(recorded.segments())
    (flood,) = (moment.what for moment in outcome.events if isinstance(moment.what, Gap))
    assert 50_000 < flood.inputs < 60_010
    assert PAUSE_S <= flood.until - flood.since <= 2 * PAUSE_S + 1.0, "recording resumes at the first check after the flood"
    *_, master = (moment.what for moment in outcome.events if isinstance(moment.what, InstanceChanged))
    assert str(master.reason).startswith("master 10.0.0.2 timed out after ")
    assert outcome.difference is None


def test_crashing_input_is_recorded_and_crashes_the_replay(monkeypatch: pytest.MonkeyPatch) -> None:
    present = VrrpEngine.receive_all

    def receive_all(self: VrrpEngine, inputs: object, now: float) -> object:
        found = list(inputs)  # type: ignore[call-overload]
        if packet(13) in found:
            raise ZeroDivisionError("a fault")
        return present(self, found, now)

    monkeypatch.setattr(VrrpEngine, "receive_all", receive_all)
    recorded = Recorded(Configuration(vrrp_instances=(INSTANCE,)))
    with pytest.raises(ZeroDivisionError):
        recorded.node.receive(packet(13), 5.0)
    outcome = replay(recorded.segments())
    assert outcome.events[-1].what == Crashed("ZeroDivisionError: a fault")
    assert outcome.difference is None


def test_dry_run_is_not_recorded_and_consumes_no_random_numbers() -> None:
    """A BFD session draws a random discriminator: a replay with a different one would reject the recorded packets."""
    session = BfdSession(name="B", neighbour="10.0.0.2")
    recorded = Recorded(Configuration(vrrp_instances=(INSTANCE,)))
    with_session = Configure(Configuration(vrrp_instances=(INSTANCE,), bfd_sessions=(session,)), NETWORK)
    dry_run_vrrp(recorded.node.engine, with_session, 1.0)
    recorded.node.receive(with_session, 2.0)
    (machine,) = recorded.node.engine.sessions.machines.values()
    for state in (SessionState.DOWN, SessionState.UP):
        answer = ControlPacket(state, 3, 7, machine.discriminator, 0.1, 0.1)
        recorded.node.receive(BfdReceived("10.0.0.2", 255, encode(answer)), 2.5)
    outcome = replay(recorded.segments())
    assert outcome.difference is None
    assert outcome.events[-1].what == SessionChanged("B", up=True)


def test_bfd_session_stays_up_when_a_replay_starts_later() -> None:
    session = BfdSession(name="B", neighbour="10.0.0.2")
    recorded = Recorded(Configuration(bfd_sessions=(session,)))
    (machine,) = recorded.node.engine.sessions.machines.values()

    def receive_bfd(state: SessionState, now: float) -> None:
        answer = ControlPacket(state, 3, 7, machine.discriminator, 0.1, 0.1)
        recorded.node.receive(BfdReceived("10.0.0.2", 255, encode(answer)), now)

    receive_bfd(SessionState.DOWN, 1.0)
    receive_bfd(SessionState.UP, 1.0)
    recorded.node.begin(1.1)
    for tenth in range(11, 1000):
        receive_bfd(SessionState.UP, tenth / 10)
        recorded.node.expire(tenth / 10)
    recorded.node.expire(110.0)
    outcome = replay([each for each in recorded.segments() if each.number > 1])
    assert outcome.difference is None
    assert [moment.what for moment in outcome.events] == [SessionChanged("B", up=False)]


def test_oversized_snapshot_is_reported_and_decisions_are_still_recorded() -> None:
    noise = random.Random(1).randbytes(SIZE).hex()  # incompressible
    recorded = Recorded(Configuration(vrrp_instances=(INSTANCE,), global_defs=GlobalDefs(router_id=noise)))
    missing, started = (moment.what for moment in replay(recorded.segments()).events)
    assert isinstance(missing, Gap)
    assert missing.reason.startswith("the node's state is too large (")
    assert isinstance(started, InstanceChanged)


def test_recorder_error_does_not_crash_the_master(monkeypatch: pytest.MonkeyPatch) -> None:
    recorded = Recorded(Configuration(vrrp_instances=(INSTANCE,)))
    recorded.node.receive(Observation(TrackerKind.FILE, 1, "half a surrogate \udc80"), 1.0)
    monkeypatch.setattr("relevo.node.recorder.record_vrrp.snapshot", lambda *_: 1 // 0)
    recorded.node.begin(2.0)
    recorded.node.expire(5.0)
    recorded.node.receive(Confirmed(), 5.0)
    assert str(recorded.node.engine.routers["V"].machine.state) == "MASTER"
    happened = [moment.what for moment in replay(recorded.segments()).events]
    assert {gap.reason.partition(":")[0] for gap in happened if isinstance(gap, Gap)} == {
        "UnicodeEncodeError",
        "ZeroDivisionError",
    }
    assert {change.state for change in happened if isinstance(change, InstanceChanged)} == {"BACKUP", "MASTER"}


def test_idle_hellos_are_not_recorded_and_a_silent_peer_is_still_replayed() -> None:
    recorded = Recorded(Configuration(global_defs=GlobalDefs(directors=Directors(("10.0.0.1", "10.0.0.2")))))
    node = recorded.node
    node.receive(PeersConfigured(("10.0.0.2",)), 0.0)
    before = bytes(recorded.memory)
    for second in range(1, 20):
        for said in (Hello("lb2", 1.0, second, connections=17 * second), "another key"):
            node.receive(HelloReceived("10.0.0.2", said), float(second))
    assert recorded.memory == before
    node.receive_all(node.engine.context.peers.overdue(30.0), 30.0)
    node.begin(40.0)  # a replay that starts here must know that the peer is down
    node.receive(HelloReceived("10.0.0.2", Hello("lb2", 1.0, 77)), 200.0)
    for segments, expected in ((recorded.segments(), [False, True]), (recorded.segments()[-1:], [True])):
        assert [change.heard for change in recordings.decisions(segments, PeerChanged)] == expected


def started_balancer(configuration: Configuration, utc=lambda: 1000.0) -> tuple[BalancerRecorder, bytearray]:
    memory = bytearray(SIZE)
    node = BalancerRecorder(BalancerState(), memory, 0.0, draw=lambda: 0.5, utc=utc)
    node.receive(UseConfiguration(configuration), 0.0)
    return node, memory


def test_frequent_reconfigurations_do_not_evict_the_start_of_a_segment() -> None:
    """Each change of discovered servers is a new configuration."""
    node, memory = started_balancer(Configuration())
    noise = random.Random(1)
    for minute in range(1, 100):
        configuration = Configuration(global_defs=GlobalDefs(router_id=noise.randbytes(8000).hex()))
        node.receive(UseConfiguration(configuration), 60.0 * minute)
    assert recordings.segments(balancer=memory)[-1].calls[-1].inputs == (UseConfiguration(configuration),)


def test_decisions_in_a_gap_keep_their_own_times() -> None:
    noise = random.Random(1).randbytes(SIZE).hex()
    configuration = Configuration(vrrp_instances=(INSTANCE,), global_defs=GlobalDefs(router_id=noise))
    memory, now = bytearray(SIZE), 0.0
    node = VrrpRecorder(configuration, NETWORK, memory, utc=lambda: 1000.0 + now)
    node.start(now)
    for now, observed in ((1.0, SocketOpened("V")), (10.0, None), (10.0, Confirmed()), (50.0, packet(150))):
        node.expire(now) if observed is None else node.receive(observed, now)
    moments = replay(recordings.segments(director=memory)).events
    times = [(moment.clock, getattr(moment.what, "state", "gap")) for moment in moments]
    assert times == [(1000.0, "gap"), (1001.0, "BACKUP"), (1010.0, "MASTER"), (1050.0, "BACKUP")]


def test_empty_input_batch_is_not_recorded_as_a_timer_call() -> None:
    recorded = Recorded(Configuration(bfd_sessions=(BfdSession(name="B", neighbour="10.0.0.2"),)))
    recorded.node.receive_all([], 10.0)
    recorded.node.expire(10.0)
    assert recordings.decisions(recorded.segments(), SessionChanged) == [SessionChanged("B", up=False)]


def test_routes_stay_withdrawn_when_a_replay_starts_after_a_drain() -> None:
    node, memory = started_balancer(Configuration(bgp=Bgp(announcements=(Announcement(BgpRoute("10.0.0.100/32"), ()),))))
    node.receive(DrainRoutes(), 1.0)
    for second in range(2, 30):
        node.receive(TableReconciled(()), float(second))
    node.begin(30.0)
    node.receive(TableReconciled(()), 31.0)
    node.receive(DrainRoutes(back=True), 200.0)
    node.receive(TableReconciled(()), 200.0)
    (change,) = recordings.decisions(recordings.segments(balancer=memory)[1:], RouteChanged)
    assert change.route is not None


def test_flap_damping_is_restored_from_the_snapshot() -> None:
    node, memory = started_balancer(Configuration(bgp=Bgp(announcements=(Announcement(BgpRoute("10.0.0.100/32"), ()),))))

    def flap(now: float) -> None:
        node.receive(TableReconciled(()), now)
        node.receive(PlaneFailed("no answer"), now + 1.0)
        node.receive(PlaneFailed("no answer"), now + 2.0)
        node.receive(TableReconciled(()), now + 3.0)

    flap(10.0)
    node.begin(30.0)
    flap(200.0)
    *_, last = recordings.decisions(recordings.segments(balancer=memory)[1:], RouteChanged)
    assert last.reason == WithholdReason.FLAPPING


def test_slow_start_in_the_snapshot_causes_no_replay_difference() -> None:
    real = "real_server 10.0.0.1 80 {\n weight 20\n slow_start 300\n TCP_CHECK {\n }\n }"
    text = f"virtual_server 192.0.2.1 80 {{\n protocol TCP\n alpha\n {real}\n }}"
    host = ServiceHost(lambda check: True)
    host.configure(compile_text(text, "a.conf").configuration)
    host.run(30.0)
    host.recorder.begin(30.0)
    host.run(400.0)
    *_, last = recordings.decisions(recordings.segments(balancer=host.recording)[1:], EditServer)
    assert last.server.weight == 20


def test_servers_kept_by_max_unavailable_are_restored_from_the_snapshot() -> None:
    scenario = Scenario(service(server(1), server(2), server(3), max_unavailable=34), dead=(at(1), at(2))).wait(30.0)
    scenario.host.recorder.begin(30.0)
    scenario.wait(100.0).dead = {at(2)}
    scenario.wait(30.0)
    changes = recordings.decisions(recordings.segments(balancer=scenario.host.recording)[1:], ServerChanged)
    assert [(change.server, change.up) for change in changes] == [("[10.0.0.1]:tcp:80", True), ("[10.0.0.2]:tcp:80", False)]


def test_passes_towards_rise_are_recorded_and_restored_from_the_snapshot() -> None:
    scenario = Scenario(service(server(1, tcp(1, rise=5, delay_loop_s=10.0))), dead=(at(1),)).wait(30.0)
    scenario.dead = set()
    scenario.wait(20.0).host.recorder.begin(50.0)
    assert (scenario.wait(20.0).table(), scenario.wait(10.0).table()) == ({}, {at(1): 1})
    changes = recordings.decisions(recordings.segments(balancer=scenario.host.recording)[1:], ServerChanged)
    assert [change.up for change in changes] == [True]


@pytest.mark.parametrize("dead", [set(), {at(1)}], ids=["up", "retrying"])
def test_restart_of_a_server_is_recorded_and_detected_after_a_snapshot(dead: set) -> None:
    scenario = Scenario(service(server(1, tcp(1, retry=100, delay_loop_s=10.0))))
    scenario.host.run_id = "old"
    scenario.wait(30.0).dead = dead
    scenario.wait(20.0).host.recorder.begin(50.0)
    scenario.host.run_id, scenario.dead = "new", set()
    changes = recordings.decisions(recordings.segments(balancer=scenario.wait(30.0).host.recording)[1:], ServerChanged)
    assert [change.up for change in changes] == [False, True]


def test_recording_of_a_release_whose_balancer_received_the_hellos_is_replayed() -> None:
    """Two peers outvote this node, until one of them goes silent."""
    recording = read(Path(__file__).with_name("hellos-in-balancer.txt").read_bytes())
    assert recordings.decisions(recording, PeerChanged) == [PeerChanged("10.0.0.3", "lb3", heard=False)]
    assert WithholdReason.DIFFERENT in [change.reason for change in recordings.decisions(recording, RouteChanged)]
