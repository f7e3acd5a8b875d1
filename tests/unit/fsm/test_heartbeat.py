"""Heartbeats between two nodes: which are accepted, when a peer is lost, and which problem a failing path raises."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.fsm.heartbeat import (
    DOUBTED_AFTER_S,
    LOST_AFTER_S,
    SHORTEST_LOSS_S,
    HeartbeatMachine,
    Liveness,
    PeerLiveness,
    SendHeartbeat,
)
from relevo.fsm.reporting import RaiseProblem
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason, ReasonKind
from relevo.model.subject import Subject, SubjectKind
from relevo.node.cluster import hello_datagram
from relevo.wire import heartbeat, signature
from relevo.wire.heartbeat import HeartbeatMessage, InstanceStatus

A, B, KEY = "192.0.2.1", "192.0.2.2", b"k" * 32
MASTER = (InstanceStatus(1, A, 150, master=True),)


class Pair:
    """Two state machines whose clocks differ by a day. ``changes`` holds the status changes that b reported."""

    def __init__(self, key_of_a=KEY):
        self.now, self.changes, self.sent_by_a, self._in_flight = 0.0, [], [], []
        self.a, self.b = HeartbeatMachine(A, [B], key_of_a, 0.25, 86_400.0), HeartbeatMachine(B, [A], KEY, 0.75, 0.0)
        self.a.set_statuses(MASTER, 86_400.0)

    def run(self, seconds, *, to_b=0.0, to_a=0.0):
        """Deliver heartbeats with these delays; ``None`` drops them."""
        for _ in range(round(seconds / 0.002)):
            self.now += 0.002
            for effect in self.a.expire(self.now + 86_400):
                if isinstance(effect, SendHeartbeat):
                    self.sent_by_a.append(effect.payload)
                    self._in_flight += [] if to_b is None else [(self.now + to_b, B, effect.payload)]
            for effect in self.b.expire(self.now):
                if isinstance(effect, PeerLiveness):
                    self.changes.append(effect)
                elif to_a is not None:
                    self._in_flight.append((self.now + to_a, A, effect.payload))
            for _, receiver, payload in (message for message in self._in_flight if message[0] <= self.now):
                if receiver == A:
                    self.a.receive(B, payload, self.now + 86_400)
                else:
                    self.changes += self.b.receive(A, payload, self.now)
            self._in_flight = [message for message in self._in_flight if message[0] > self.now]
        return self

    def problems(self, **delays):
        """Return the reasons of the problems that b raises after three seconds of hellos from a."""
        for _ in range(3):
            assert self.b.receive_hello(A, self.now) == []
            self.run(1.0, **delays)
        return [problem.reason.kind for problem in self.b.receive_hello(A, self.now)]


ON_TIME = PeerLiveness(A, Liveness.ON_TIME, True, MASTER)


def receive(machine, now, *, round_trip_s=0.0, age_s=0.0, polls=False, receives=True):
    """Deliver a heartbeat from A, whose clock is 500,000 s ahead, to a machine whose clock has the origin 0."""
    message = HeartbeatMessage(now + 500_000, now - round_trip_s, age_s, receives, polls, MASTER)
    return machine.receive(A, heartbeat.encode(message, KEY, A, B), now)


def send(machine):
    """Run the next timer; return its time, the heartbeat that it sends and the status changes."""
    sent, *changes = machine.expire(now := machine.deadline())
    return now, heartbeat.decode(sent.payload, KEY, B, sent.address), changes


def connected():
    """Return a machine that started at 90 s, and exchanged its first heartbeats with A at 100 s."""
    machine = HeartbeatMachine(B, [A], KEY, 0.0, 90.0)
    assert (machine.end(), machine.needs_port_probe(A), machine.record_port_closed(A)) == ([], False, [])
    assert (send(machine), machine.deadline()) == ((90.0, HeartbeatMessage(90.0, 0.0, 0.0, False, False), []), 91.0)
    assert receive(machine, 100.0) == [ON_TIME]
    assert len(machine.expire(100.0)) == 1
    return machine


@pytest.mark.parametrize(
    ("at", "polls", "sends_at", "pause_s"),
    [
        (100.049, False, 100.1, 0.069),
        (100.051, False, 100.051, 0.105),
        (100.001, True, 100.005, 0.1),
        (100.02, True, 100.02, 0.1),
    ],
)
def test_heartbeat_echoes_peer_clock_and_is_brought_forward_by_poll_or_peer_heartbeat(at, polls, sends_at, pause_s):
    machine = connected()
    assert receive(machine, at, polls=polls) == []
    now, message, _ = send(machine)
    assert (now, machine.deadline()) == pytest.approx((sends_at, sends_at + pause_s))
    assert message == HeartbeatMessage(now, pytest.approx(now + 500_000, abs=1e-6), now - at, True, False)


def test_new_statuses_are_sent_immediately_with_a_later_clock():
    machine = connected()
    machine.set_statuses(MASTER, 100.0)
    assert send(machine) == (100.0, HeartbeatMessage(100.001, 500_100.0, 0.0, True, False, MASTER), [])
    assert (receive(machine, 100.06, round_trip_s=20.0, polls=True), machine.deadline()) == ([], 100.1), "its echo is wrong"


@pytest.mark.parametrize(
    ("round_trip_s", "age_s", "liveness"),
    [
        (-0.201, 0, None),
        (-0.199, 0, "on_time"),
        (0.199, 0, "on_time"),
        (0.201, 0, "late"),
        (10.199, 0, "late"),
        (10.201, 0, None),
        # The drift since the start:
        (0.204, 5, "on_time"),
        (0.206, 5, "late"),
        (0.219, 1000, "on_time"),
        (0.221, 1000, "late"),
    ],
)
def test_round_trip_of_echo_decides_whether_heartbeat_is_on_time_late_or_ignored(round_trip_s, age_s, liveness):
    changes = receive(HeartbeatMachine(B, [A], KEY, 0.0, 90.0), 110.0, round_trip_s=round_trip_s, age_s=age_s)
    assert [(change.liveness, change.is_bidirectional) for change in changes] == ([(liveness, True)] if liveness else [])


def test_closed_port_is_reported_once_and_end_reports_peer_as_lost():
    machine = connected()
    assert machine.needs_port_probe(A)
    assert machine.record_port_closed(A) == [msgspec.structs.replace(ON_TIME, refused=True)]
    assert machine.record_port_closed(A) == machine.record_port_closed(B) == machine.receive_hello(B, 100.0) == []
    assert machine.receive(B, heartbeat.encode(HeartbeatMessage(1.0, 100.0, 0.0, True, False), KEY, B, B), 100.0) == []
    assert (machine.needs_port_probe(A), machine.end()) == (False, [PeerLiveness(A, Liveness.LOST, False, (), 0.0, False)])


def test_blocked_heartbeats_raise_problem_after_2_5_s_of_continuous_hellos():
    machine, peer = connected(), Subject(SubjectKind.PEER, A)
    assert [machine.receive_hello(A, now) for now in (96.0, 98.0, 100.0)] == [[], [], []]
    assert not receive(machine, 101.0, receives=False)[0].is_bidirectional
    assert [machine.receive_hello(A, now) for now in (101.0, 103.75, 106.0)] == [[], [], []]
    reason = Reason(ReasonKind.HEARTBEATS_NOT_DELIVERED)
    problem = RaiseProblem(Kind.HEARTBEATS_BLOCKED, str(peer), reason, expires_after_s=2.5, owners=(peer,))
    assert machine.receive_hello(A, 106.25) == machine.receive_hello(A, 108.75) == [problem]
    receive(machine, 109.0)
    receive(machine, 109.1, round_trip_s=1.0)
    assert machine.receive_hello(A, 109.2) == [], "a heartbeat on time has restarted the wait"
    receive(machine, 109.5, round_trip_s=1.0)
    machine.receive_hello(A, 111.0)
    reasons = [machine.receive_hello(A, now)[0].reason for now in (111.9, 112.0)]
    assert reasons == [Reason(ReasonKind.HEARTBEATS_LATE, ("0.2 s",)), Reason(ReasonKind.HEARTBEATS_MISSING)]


def test_peers_connect_immediately_and_only_changes_are_reported():
    pair = Pair().run(0.03)
    assert pair.changes[-1] == PeerLiveness(A, Liveness.ON_TIME, True, MASTER)
    pair.changes.clear()
    assert (pair.problems(), pair.changes) == ([], [])
    assert len(pair.sent_by_a) < 35


def test_silent_peer_is_polled_every_10_ms_and_doubted_and_then_lost():
    machine = connected()
    sent = [send(machine) for _ in range(35)]
    assert [now for now, _, _ in sent] == pytest.approx([100.1, *(100.12 + poll / 100 for poll in range(33)), 100.54])
    assert [message.requests_reply for _, message, _ in sent] == [False, *[True] * 33, False]
    assert [(now - 100, changes) for now, _, changes in sent if changes] == [
        (pytest.approx(DOUBTED_AFTER_S), [PeerLiveness(A, Liveness.DOUBTED, True, MASTER, unreachable_since=100.0)]),
        (pytest.approx(LOST_AFTER_S), [PeerLiveness(A, Liveness.LOST, True, MASTER, unreachable_since=100.0)]),
    ]
    assert pytest.approx((0.2, 0.44, 0.34)) == (DOUBTED_AFTER_S, LOST_AFTER_S, SHORTEST_LOSS_S)
    assert (receive(machine, 100.56), machine.deadline()) == ([ON_TIME], 100.56)


def test_local_stall_does_not_mark_peer_lost():
    pair = Pair().run(1.0)
    pair.now += 60.0
    assert pair.run(0.06, to_b=None).changes[-1].liveness is Liveness.ON_TIME


def test_replayed_heartbeats_do_not_keep_dead_peer_alive():
    pair = Pair().run(2.0)
    for payload in list(pair.sent_by_a):
        pair.changes += pair.b.receive(A, payload, pair.now)
        pair.run(0.025, to_b=None)
    assert pair.changes[-1].liveness is Liveness.LOST


def test_reordered_heartbeat_is_ignored():
    pair = Pair().run(1.0)
    older = pair.sent_by_a[-1]
    pair.a.set_statuses((), pair.now + 86_400)
    assert pair.run(0.004).changes[-1].statuses == ()
    assert pair.b.receive(A, older, pair.now) == []


def test_heartbeats_of_previous_run_are_ignored():
    pair = Pair().run(1.0)
    restarted = HeartbeatMachine(B, [A], KEY, 0.5, 0.0)
    assert not [changes for payload in pair.sent_by_a for changes in restarted.receive(A, payload, pair.now)]


def test_peer_restarted_with_lower_clock_is_accepted_before_it_is_doubted():
    pair = Pair().run(1.0)
    pair.a = HeartbeatMachine(A, [B], KEY, 0.1, pair.now + 86_400)
    assert pair.run(0.5).changes[-1] == PeerLiveness(A, Liveness.ON_TIME, True)
    assert all(changes.liveness is Liveness.ON_TIME for changes in pair.changes)


def test_heartbeats_are_accepted_while_return_path_is_blocked():
    pair = Pair().run(1.0).run(0.5, to_a=None)
    assert (pair.problems(to_a=None), pair.changes[-1]) == (
        ["heartbeats_not_delivered"],
        PeerLiveness(A, Liveness.ON_TIME, False, MASTER),
    )


@pytest.mark.parametrize("phase_s", [0.0, 0.02, 0.04, 0.06, 0.08])
@pytest.mark.parametrize("direction", ["to_a", "to_b"])
def test_queue_of_300_ms_makes_peer_late_but_never_lost(direction, phase_s):
    pair = Pair().run(1.0 + phase_s).run(1.0, **{direction: 0.31})
    assert (pair.problems(**{direction: 0.31}), pair.changes[-1].liveness) == (["heartbeats_late"], Liveness.LATE)
    assert Liveness.LOST not in {change.liveness for change in pair.changes}
    assert pair.run(1.0).changes[-1].is_on_time


def test_silence_after_late_heartbeats_is_marked_as_unreliable():
    pair = Pair().run(1.0).run(1.0, to_b=0.3).run(1.0, to_b=None)
    assert (pair.changes[-1].liveness, pair.changes[-1].receives_us) == (Liveness.LOST, False)


def test_replay_from_previous_run_of_live_peer_is_ignored():
    pair = Pair().run(1.0)
    old = pair.sent_by_a[-1]
    pair.a = HeartbeatMachine(A, [B], KEY, 0.1, pair.now + 86_400)
    assert pair.run(1.0).b.receive(A, old, pair.now) == []


@pytest.mark.parametrize("key", [b"o" * 32, b""])
def test_heartbeats_with_wrong_or_no_key_are_rejected(key):
    pair = Pair(key)
    assert (pair.problems(), pair.changes) == (["heartbeats_missing"], [])


def test_heartbeat_is_not_accepted_as_hello():
    assert hello_datagram.decode(Pair().run(0.01).sent_by_a[0], KEY, A, B) == "another key"


@given(st.floats(), st.floats(), st.floats(0, 1e9) | st.floats(2e11, allow_nan=False))
def test_without_key_forged_heartbeat_still_needs_correct_echo(clock, age_s, echo):
    forged = heartbeat.encode(HeartbeatMessage(clock, echo, age_s, True, False, MASTER), b"", A, B)
    assert HeartbeatMachine(B, [A], b"", 0.1, 0.0).receive(A, forged, 5.0) == []


@pytest.mark.parametrize(
    "status", [InstanceStatus(1, "lb1", 100), InstanceStatus(1, A, 256), InstanceStatus(1, A, 100, master_source="\n")]
)
def test_heartbeat_with_invalid_status_is_rejected(status):
    pair = Pair()
    pair.a.set_statuses((status,), 86_400.0)
    assert pair.run(0.3).changes == []


@given(st.binary(max_size=80))
def test_arbitrary_bytes_are_rejected_without_exception(body):
    assert HeartbeatMachine(B, [A], b"", 0.1, 0.0).receive(A, bytes(32) + body, 5.0) == []


def test_heartbeat_with_extra_fields_of_later_release_is_decoded():
    status = [1, A, 150, True, False, "", None, None, "", False, None, 0.0, None, None, False, "", "new"]
    body = msgspec.msgpack.encode([1.0, 2.0, 0.0, True, False, [status], "new"])
    message = signature.sign(body, KEY, A, f"{B}:{heartbeat.PORT}")
    assert heartbeat.decode(message, KEY, A, B) == HeartbeatMessage(1.0, 2.0, 0.0, True, False, MASTER)


def test_secondary_key_is_accepted_and_a_master_with_neither_key_stays_known():
    pair = Pair().run(0.3)
    pair.changes.clear()
    pair.a.set_keys(KEY, b"new")
    pair.b.set_keys(b"new", KEY)
    assert pair.b.set_peers([A, "192.0.2.77"], pair.now) == []
    assert pair.run(0.6).changes == []
    pair.b.set_keys(b"new", b"")
    lost = pair.run(0.7).changes[-1]
    assert (lost.liveness, lost.statuses) == (Liveness.LOST, MASTER)
    assert pair.b.set_peers([], pair.now) == [PeerLiveness(A, Liveness.LOST)]
