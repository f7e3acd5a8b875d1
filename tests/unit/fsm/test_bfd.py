"""One end of a BFD session, and two ends on a lossy link (RFC 5880 §6)."""

import random
from heapq import heappop, heappush

import msgspec
import pytest

from relevo.fsm.bfd import BfdMachine, Send, SessionStatus, Symbol
from relevo.model.bfd import BfdSession
from relevo.wire.bfd import ControlPacket, Diagnostic, SessionState
from tests.unit.fsm.transition_coverage import assert_table_consistent, exercise_transitions, fire_timer

ADMIN_DOWN, DOWN, INIT, UP = SessionState
SESSION = BfdSession(name="B", neighbour="10.0.0.2", multiplier=3)
STATES = {
    Symbol.NEIGHBOUR_ADMIN_DOWN: ADMIN_DOWN,
    Symbol.NEIGHBOUR_DOWN: DOWN,
    Symbol.NEIGHBOUR_INIT: INIT,
    Symbol.NEIGHBOUR_UP: UP,
}


def fresh(now=0.0, **changes):
    return BfdMachine(msgspec.structs.replace(SESSION, **changes), 7, lambda: 0.5, now)


def packet(state, **changes):
    values = {
        "state": state,
        "multiplier": 3,
        "my_discriminator": 9,
        "your_discriminator": 7,
        "desired_min_tx_s": 0.01,
        "required_min_rx_s": 0.01,
    }
    return ControlPacket(**values | changes)


def reached(*states, **changes):
    machine = fresh(**changes)
    for number, state in enumerate(states):
        machine.receive(packet(state), 0.1 * number)
    return machine


def stopped():
    machine = fresh()
    machine.stop(0.0)
    return machine


BUILDERS = {ADMIN_DOWN: stopped, DOWN: fresh, INIT: lambda: reached(DOWN), UP: lambda: reached(DOWN, INIT)}


def feed(machine, symbol):
    if symbol.name.endswith("_TIMER"):
        return fire_timer(machine, symbol)
    return machine.stop(1.0) if symbol is Symbol.STOP else machine.receive(packet(STATES[symbol]), 1.0)


def test_transition_table_is_consistent():
    assert_table_consistent(BfdMachine, {DOWN}, SessionState)


def test_every_transition_is_exercised(monkeypatch):
    exercise_transitions(monkeypatch, BfdMachine, BUILDERS, feed)


def sent(effects):
    return [effect.packet for effect in effects if isinstance(effect, Send)]


def statuses(effects):
    return [(effect.up, effect.reason) for effect in effects if isinstance(effect, SessionStatus)]


def test_three_way_handshake_brings_session_up_and_shortens_interval():
    machine = fresh()
    (first,) = sent(machine.expire(0.0))
    assert (first.state, first.your_discriminator, first.desired_min_tx_s) == (DOWN, 0, 1.0)
    (second,) = sent(machine.receive(packet(DOWN), 0.1))
    assert (second.state, second.your_discriminator) == (INIT, 9)
    effects = machine.receive(packet(INIT), 0.2)
    assert statuses(effects) == [(True, "the neighbour confirmed the session")]
    (third,) = sent(effects)
    assert (third.state, third.desired_min_tx_s, third.poll) == (UP, 0.01, True)
    assert machine.deadline() == pytest.approx(0.2 + 0.01 * 0.875)
    (again,) = sent(machine.expire(machine.deadline()))
    assert again.poll, "until the neighbour has confirmed the interval"
    machine.receive(packet(UP, final=True), 0.21)
    (quiet,) = sent(machine.expire(machine.deadline()))
    assert not quiet.poll


def test_session_goes_down_after_detection_time():
    machine = reached(DOWN, INIT)
    machine.receive(packet(UP, multiplier=4, desired_min_tx_s=0.02), 1.0)
    lost = []
    while machine.deadline() <= 1.08 + 1e-9:
        lost += machine.expire(machine.deadline())
    assert statuses(lost) == [(False, "no packet from 10.0.0.2 for 0.08 s")]
    assert (sent(lost)[-1].state, sent(lost)[-1].diagnostic) == (DOWN, Diagnostic.EXPIRED)


def test_poll_is_answered_immediately():
    (answer,) = sent(reached(DOWN, INIT).receive(packet(UP, poll=True), 1.0))
    assert (answer.final, answer.poll) == (True, False)


def test_session_that_never_comes_up_is_reported_down():
    machine = fresh()
    found = []
    while machine.deadline() <= 3.0:
        found += machine.expire(machine.deadline())
    assert statuses(found) == [(False, "no packet received")]


def test_passive_end_waits_for_neighbour():
    machine = fresh(passive=True)
    assert machine.deadline() == 3.0
    assert sent(machine.receive(packet(DOWN, your_discriminator=0), 0.5))[0].state is INIT


def test_disabling_passive_starts_sending():
    machine = fresh(passive=True)
    machine.reconfigure(fresh().session, 1.0)
    assert sent(machine.expire(1.0))


def test_zero_min_rx_stops_periodic_packets():
    machine = reached(DOWN, INIT)
    machine.receive(packet(UP, required_min_rx_s=0.0), 1.0)
    machine.expire(machine.deadline())
    assert not sent(machine.expire(1.02))


def test_longer_tx_interval_applies_after_poll_sequence():
    machine = reached(DOWN, INIT)
    machine.receive(packet(UP, final=True), 1.0)
    machine.reconfigure(msgspec.structs.replace(SESSION, min_tx_s=0.1), 1.0)
    (poll,) = sent(machine.expire(1.0 + 0.00875))
    assert (poll.poll, poll.desired_min_tx_s) == (True, 0.1)
    assert machine.deadline() < 1.03
    machine.receive(packet(UP, final=True), 1.02)
    machine.expire(machine.deadline())
    assert machine._timers.get(Symbol.TRANSMIT_TIMER) > 1.09


def test_shorter_detection_time_applies_after_poll_sequence():
    machine = reached(DOWN, INIT, min_rx_s=1.0)
    machine.receive(packet(UP, final=True), 1.0)
    machine.reconfigure(msgspec.structs.replace(SESSION, min_rx_s=0.01), 1.0)
    assert machine.detection_s == 3.0
    machine.receive(packet(UP, final=True), 1.5)
    assert machine.detection_s == pytest.approx(0.03)


def test_shorter_remote_min_rx_brings_next_packet_forward():
    machine = reached(DOWN, INIT)
    machine.receive(packet(UP, final=True, required_min_rx_s=1.0), 1.0)
    machine.expire(1.0)
    assert machine._timers.get(Symbol.TRANSMIT_TIMER) > 1.8
    machine.receive(packet(UP, required_min_rx_s=0.01), 1.1)
    assert machine._timers.get(Symbol.TRANSMIT_TIMER) <= 1.11


def test_shorter_remote_min_rx_never_delays_next_packet():
    machine = reached(DOWN, INIT)
    machine.receive(packet(UP, final=True, required_min_rx_s=1.0), 1.0)
    machine.expire(1.0)
    due = machine._timers.get(Symbol.TRANSMIT_TIMER)
    machine.receive(packet(UP, required_min_rx_s=0.9), due - 0.01)
    assert machine._timers.get(Symbol.TRANSMIT_TIMER) == due


def test_reload_before_session_is_up_sets_detection_time():
    machine = fresh(min_rx_s=1.0)
    machine.reconfigure(msgspec.structs.replace(SESSION, min_rx_s=0.01), 0.0)
    machine.receive(packet(DOWN), 0.1)
    machine.receive(packet(INIT), 0.2)
    assert machine.detection_s == pytest.approx(0.03)


def test_stop_sends_admin_down():
    (last,) = sent(reached(DOWN, INIT).stop(1.0))
    assert (last.state, last.diagnostic) == (ADMIN_DOWN, Diagnostic.ADMIN_DOWN)


class Link:
    """A link between two ends. Each packet takes a millisecond, and is dropped with probability ``loss``."""

    def __init__(self, seed, loss):
        self.rng = random.Random(seed)
        self.loss = loss
        self.ends = [BfdMachine(SESSION, number, self.rng.random, 0.0) for number in (1, 2)]
        self.packets = []
        self.statuses = ([], [])
        self.number = 0

    def run(self, until, cut=lambda now: False):
        while True:
            due = min(*(end.deadline() for end in self.ends), *(at for at, *_ in self.packets[:1]))
            if due > until:
                return
            if self.packets and self.packets[0][0] == due:
                _, _, to, sent_packet = heappop(self.packets)
                self.deliver(to, self.ends[to].receive(sent_packet, due), due, cut)
            for number, end in enumerate(self.ends):
                if end.deadline() <= due:
                    self.deliver(number, end.expire(due), due, cut)

    def deliver(self, number, effects, now, cut):
        self.statuses[number].extend((now, effect.up) for effect in effects if isinstance(effect, SessionStatus))
        for each in sent(effects):
            self.number += 1
            if not cut(now) and self.rng.random() >= self.loss:
                heappush(self.packets, (now + 0.001, self.number, 1 - number, each))


@pytest.mark.parametrize("seed", range(20))
def test_two_ends_come_up_detect_link_failure_and_recover(seed):
    link = Link(seed, loss=0.05)
    link.run(8.0)
    assert [end.state for end in link.ends] == [UP, UP]
    for found in link.statuses:
        found.clear()
    link.run(9.0, cut=lambda now: now >= 8.0)
    for found in link.statuses:
        (at, up), *more = found
        assert (up, more) == (False, [])
        assert 8.0 < at < 8.0 + 3 * 0.01 + 0.012, "three intervals, plus the packet in flight"
    link.run(18.0)
    assert [end.state for end in link.ends] == [UP, UP]
