"""One end of a BFD session, and two ends on a lossy link (RFC 5880 §6)."""

import random
from heapq import heappop, heappush
from itertools import product

import msgspec
import pytest

from relevo.fsm.bfd import BfdMachine, Send, SessionStatus, Symbol
from relevo.model.bfd import BfdSession
from relevo.wire.bfd import ControlPacket, Diagnostic, SessionState
from tests.unit.fsm.transition_coverage import assert_table_is_covered, fire_timer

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


def test_every_state_is_reachable_and_every_transition_works(monkeypatch):
    assert_table_is_covered(monkeypatch, BfdMachine, {DOWN}, BUILDERS, feed)
    assert set(product(SessionState, [*STATES, Symbol.STOP])) <= BfdMachine.TRANSITIONS.keys()


def sent(effects):
    return [effect.packet for effect in effects if isinstance(effect, Send)]


def statuses(effects):
    return [(effect.up, effect.reason) for effect in effects if isinstance(effect, SessionStatus)]


CONFIRMED, SHUT_DOWN = "the neighbour confirmed the session", "the neighbour is administratively down"
SIGNALLED, EXPIRED = "the neighbour signalled session down", "no packet from 10.0.0.2 for 0.06 s"


@pytest.mark.parametrize(
    ("before", "symbol", "state", "diagnostic", "reason", "reported"),
    [
        ((), Symbol.NEIGHBOUR_DOWN, INIT, Diagnostic.NONE, "received a packet from the neighbour", []),
        ((DOWN,), Symbol.NEIGHBOUR_UP, UP, Diagnostic.NONE, CONFIRMED, [True]),
        ((DOWN,), Symbol.DETECTION_TIMER, DOWN, Diagnostic.EXPIRED, EXPIRED, []),
        ((INIT,), Symbol.DETECTION_TIMER, DOWN, Diagnostic.EXPIRED, EXPIRED, [False]),
        ((INIT,), Symbol.NEIGHBOUR_DOWN, DOWN, Diagnostic.NEIGHBOUR_DOWN, SIGNALLED, [False]),
        ((INIT,), Symbol.NEIGHBOUR_ADMIN_DOWN, DOWN, Diagnostic.NEIGHBOUR_DOWN, SHUT_DOWN, []),
        ((INIT, ADMIN_DOWN), Symbol.NEIGHBOUR_INIT, UP, Diagnostic.NONE, CONFIRMED, [True]),
        ((INIT,), Symbol.STOP, ADMIN_DOWN, Diagnostic.ADMIN_DOWN, "stopped", []),
    ],
)
def test_change_of_state_is_sent_immediately_and_reported_to_trackers(before, symbol, state, diagnostic, reason, reported):
    machine = reached(*before, min_tx_s=0.04, min_rx_s=0.02, multiplier=4)
    now, neighbour = (1000.0, 0) if symbol is Symbol.DETECTION_TIMER else (1.0, 9)
    interval_s = 0.04 if state is UP else 1.0
    expected = ControlPacket(state, 4, 7, neighbour, interval_s, 0.02, diagnostic, poll=state in (UP, ADMIN_DOWN))
    assert feed(machine, symbol) == [Send(expected), *(SessionStatus(up, reason) for up in reported)]
    assert (machine.state, machine.since, machine.reason, machine.suspended) == (state, now, reason, reason == SHUT_DOWN)
    assert next_packet_at(machine) == (None if state is ADMIN_DOWN else pytest.approx(now + 0.875 * interval_s))


def next_packet_at(machine):
    return machine._timers.get(Symbol.TRANSMIT_TIMER)


def test_poll_bit_is_set_until_neighbour_confirms_interval():
    machine = reached(INIT, UP)
    assert [each.poll for each in sent(machine.expire(0.11))] == [True]
    assert machine.receive(packet(UP, final=True), 0.12) == []
    machine.reconfigure(SESSION, 0.12)
    assert [each.poll for each in sent(machine.expire(0.13))] == [False]


@pytest.mark.parametrize(("multiplier", "fraction", "factor"), [(1, 0.0, 0.75), (1, 1.0, 0.9), (2, 0.0, 0.75), (2, 1.0, 1.0)])
def test_jitter_shortens_interval_by_up_to_a_quarter(multiplier, fraction, factor):
    machine = BfdMachine(msgspec.structs.replace(SESSION, multiplier=multiplier, idle_tx_s=2.0), 7, lambda: fraction, 5.0)
    assert machine.expire(5.0) == [Send(ControlPacket(DOWN, multiplier, 7, 0, 2.0, 0.01))]
    assert machine.deadline() == pytest.approx(5.0 + 2.0 * factor)


def test_session_goes_down_after_detection_time():
    machine = reached(DOWN, INIT)
    machine.receive(packet(UP, multiplier=4, desired_min_tx_s=0.0625), 1.0)
    assert statuses(machine.expire(1.249)) == []
    assert statuses(machine.expire(1.25)) == [(False, "no packet from 10.0.0.2 for 0.25 s")]


def test_poll_is_answered_immediately():
    (answer,) = sent(reached(DOWN, INIT).receive(packet(UP, poll=True), 1.0))
    assert (answer.final, answer.poll) == (True, False)


def test_session_that_never_comes_up_is_reported_down():
    machine = fresh(5.0, idle_tx_s=2.0)
    assert (machine.since, machine.suspended, machine.detection_s, statuses(machine.expire(10.99))) == (5.0, False, 0.03, [])
    assert statuses(machine.expire(11.0)) == [(False, "no packet received")]


def test_passive_end_sends_only_while_neighbour_does():
    machine = fresh(passive=True)
    machine.reconfigure(machine.session, 0.25)
    assert machine.deadline() == 3.0
    assert machine.receive(packet(UP, desired_min_tx_s=0.5), 0.5) == []
    assert [each.your_discriminator for each in sent(machine.expire(1.375))] == [9]
    assert (machine.expire(2.9), machine.remote_discriminator) == ([], 0)


def test_disabling_passive_starts_sending():
    machine = fresh(passive=True)
    machine.reconfigure(SESSION, 1.0)
    assert machine.deadline() == 1.0


def test_zero_min_rx_stops_periodic_packets():
    machine = reached(DOWN, INIT)
    machine.receive(packet(UP, required_min_rx_s=0.0), 1.0)
    machine.receive(packet(DOWN, required_min_rx_s=0.0), 1.0)
    assert next_packet_at(machine) is None
    machine.receive(packet(UP, required_min_rx_s=2.0), 1.02)
    assert next_packet_at(machine) == pytest.approx(1.02 + 1.75)


@pytest.mark.parametrize(("tx_s", "rx_s"), [(0.125, 0.5), (0.5, 0.5), (0.25, 0.25), (0.25, 1.0), (1.0, 0.125)])
def test_longer_tx_interval_and_shorter_detection_time_apply_after_poll_sequence(tx_s, rx_s):
    machine = reached(DOWN, INIT, min_tx_s=0.25, min_rx_s=0.5)
    machine.receive(packet(UP, final=True), 1.0)
    machine.reconfigure(msgspec.structs.replace(SESSION, min_tx_s=tx_s, min_rx_s=rx_s), 1.0)
    assert (machine.deadline(), machine.detection_s) == (1.0 + 0.875 * min(tx_s, 0.25), 3 * max(rx_s, 0.5))
    assert machine.expire(1.25) == [Send(ControlPacket(UP, 3, 7, 9, tx_s, rx_s, poll=True))]
    machine.receive(packet(UP, final=True), 1.25)
    machine.expire(1.5)
    assert (next_packet_at(machine), machine.detection_s) == (1.5 + 0.875 * tx_s, 3 * rx_s)


def test_shorter_remote_min_rx_brings_next_packet_forward():
    machine = reached(DOWN, INIT)
    machine.receive(packet(UP, final=True, required_min_rx_s=1.0), 1.0)
    machine.expire(1.0)
    assert next_packet_at(machine) > 1.8
    machine.receive(packet(UP, required_min_rx_s=0.01), 1.1)
    assert next_packet_at(machine) <= 1.11


def test_shorter_remote_min_rx_never_delays_next_packet():
    machine = reached(DOWN, INIT)
    machine.receive(packet(UP, final=True, required_min_rx_s=1.0), 1.0)
    machine.expire(1.0)
    due = next_packet_at(machine)
    machine.receive(packet(UP, required_min_rx_s=0.9), due - 0.01)
    assert next_packet_at(machine) == due


def test_reload_before_session_is_up_sets_detection_time():
    machine = fresh(min_rx_s=1.0)
    machine.reconfigure(msgspec.structs.replace(SESSION, min_rx_s=0.01), 0.0)
    assert not sent(machine.receive(packet(DOWN), 0.1))[0].poll
    machine.receive(packet(INIT), 0.2)
    assert machine.detection_s == pytest.approx(0.03)


def test_stop_without_known_neighbour_sends_nothing_and_ends_all_timers():
    machine = fresh()
    assert machine.stop(1.0) == machine.receive(packet(UP, poll=True), 2.0) == []
    assert machine.deadline() is None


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
