"""Heartbeats between two nodes: which are accepted, when a peer is lost, and which problem a failing path raises."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.fsm.heartbeat import HeartbeatMachine, Liveness, PeerLiveness, SendHeartbeat
from relevo.wire import heartbeat, signed_hello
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
        return [condition.why.kind for condition in self.b.receive_hello(A, self.now)]


def test_peers_connect_immediately_and_only_changes_are_reported():
    pair = Pair().run(0.03)
    assert pair.changes[-1] == PeerLiveness(A, Liveness.ON_TIME, True, MASTER)
    pair.changes.clear()
    assert (pair.problems(), pair.changes) == ([], [])
    assert len(pair.sent_by_a) < 35


def test_silent_peer_is_doubted_and_then_lost():
    pair = Pair().run(1.0)
    assert pair.run(0.3, to_b=None).changes[-1].liveness is Liveness.DOUBTED
    assert pair.run(0.16, to_b=None).changes[-1].liveness is Liveness.LOST
    assert pair.changes[-1].statuses == MASTER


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
    assert (pair.problems(to_a=None), pair.changes[-1]) == (["beats_not_taken"], PeerLiveness(A, Liveness.ON_TIME, False, MASTER))


@pytest.mark.parametrize("phase_s", [0.0, 0.02, 0.04, 0.06, 0.08])
@pytest.mark.parametrize("direction", ["to_a", "to_b"])
def test_queue_of_300_ms_makes_peer_late_but_never_lost(direction, phase_s):
    pair = Pair().run(1.0 + phase_s).run(1.0, **{direction: 0.31})
    assert (pair.problems(**{direction: 0.31}), pair.changes[-1].liveness) == (["beats_late"], Liveness.LATE)
    assert Liveness.LOST not in {change.liveness for change in pair.changes}
    assert pair.run(1.0).changes[-1].is_on_time


def test_silence_after_late_heartbeats_is_marked_as_unreliable():
    pair = Pair().run(1.0).run(1.0, to_b=0.3).run(1.0, to_b=None)
    assert (pair.changes[-1].liveness, pair.changes[-1].receives_us) == (Liveness.LOST, False)


@pytest.mark.parametrize(("delay_s", "expected"), [(5.0, Liveness.LATE), (11.0, Liveness.LOST)])
def test_very_late_heartbeat_is_ignored(delay_s, expected):
    pair = Pair().run(1.0).run(0.2, to_b=None)
    held_back = pair.sent_by_a[-1]
    pair.run(delay_s, to_b=None)
    pair.changes += pair.b.receive(A, held_back, pair.now)
    assert pair.changes[-1].liveness is expected


def test_replay_from_previous_run_of_live_peer_is_ignored():
    pair = Pair().run(1.0)
    old = pair.sent_by_a[-1]
    pair.a = HeartbeatMachine(A, [B], KEY, 0.1, pair.now + 86_400)
    assert pair.run(1.0).b.receive(A, old, pair.now) == []


@pytest.mark.parametrize("key", [b"o" * 32, b""])
def test_heartbeats_with_wrong_or_no_key_are_rejected(key):
    pair = Pair(key)
    assert (pair.problems(), pair.changes) == (["beats_missing"], [])


def test_heartbeat_is_not_accepted_as_hello():
    assert signed_hello.decode(Pair().run(0.01).sent_by_a[0], KEY, A, B) == "another key"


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
    body = msgspec.msgpack.encode([1.0, 2.0, 0.0, True, False, [[1, A, 150, True, False, "", None, None, "", "new"]], "new"])
    message = signed_hello.sign(body, KEY, A, f"{B}:{heartbeat.PORT}")
    assert heartbeat.decode(message, KEY, A, B) == HeartbeatMessage(1.0, 2.0, 0.0, True, False, MASTER)
