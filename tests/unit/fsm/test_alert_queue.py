import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.errors import ImpossibleTransition
from relevo.fsm import alert_queue
from relevo.fsm.alert_queue import (
    BatchPause,
    Deliver,
    Dequeue,
    Failed,
    MailQueueMachine,
    Postponed,
    Queued,
    Sent,
    State,
    Symbol,
)
from tests.unit.fsm.transition_coverage import assert_table_is_covered, fire_timer

INPUTS = {
    Symbol.QUEUED: Queued(2),
    Symbol.SENT: Sent(1),
    Symbol.FAILED: Failed(1, "timeout"),
    Symbol.REJECTED: Failed(1, "550 no such user", permanent=True),
}


def queue(*given):
    machine = MailQueueMachine()
    for item in given:
        machine.receive(item, 0.0)
    return machine


BUILDERS = {
    State.IDLE: queue,
    State.SENDING: lambda: queue(Queued(1)),
    State.WAITING: lambda: queue(Queued(1), Failed(1, "timeout")),
}


def feed(machine, symbol):
    return fire_timer(machine, symbol) if symbol is Symbol.RETRY else machine.receive(INPUTS[symbol], 0.0)


def test_every_state_is_reachable_and_every_transition_works(monkeypatch):
    assert_table_is_covered(monkeypatch, MailQueueMachine, {State.IDLE}, BUILDERS, feed)


def test_idle_queue_sends_immediately():
    machine = MailQueueMachine()
    assert machine.last_error == ""
    assert machine.receive(Queued(1), 0.0) == [Deliver((1,))]
    assert machine.receive(Sent(1), 1.0) == [Dequeue((1,), True)]
    assert (machine.state, len(machine), machine.deadline()) == (State.IDLE, 0, None)


def test_alerts_are_sent_in_queue_order():
    machine = queue(Queued(1))
    assert machine.receive(Queued(2), 0.0) == []
    assert machine.receive(Queued(3), 0.0) == []
    assert machine.receive(Sent(1), 1.0) == [Dequeue((1,), True), Deliver((2,))]
    assert machine.receive(Sent(2), 2.0) == [Dequeue((2,), True), Deliver((3,))]


def test_undeliverable_alert_delays_the_others():
    machine = queue(Queued(1), Queued(2))
    assert machine.receive(Failed(1, "timeout"), 10.0) == [Postponed(1, 2.0, "timeout")]
    assert machine.receive(Queued(3), 11.0) == []
    assert machine.deadline() == 12.0
    assert machine.expire(11.9) == []
    assert machine.expire(12.0) == [Deliver((1,))]


def test_backoff_doubles_up_to_a_minute():
    machine, now, delays = queue(Queued(1)), 0.0, []
    for _ in range(8):
        [postponed] = machine.receive(Failed(1, "timeout"), now)
        delays.append(postponed.delay_s)
        now = machine.deadline()
        machine.expire(now)
    assert delays == [2.0, 4.0, 8.0, 16.0, 32.0, 60.0, 60.0, 60.0]


def test_delivery_resets_backoff():
    machine = queue(Queued(1), Queued(2), Failed(1, "timeout"))
    machine.expire(2.0)
    assert machine.last_error == "timeout"
    machine.receive(Sent(1), 3.0)
    assert (machine.attempts, machine.last_error) == (0, "")
    assert machine.receive(Failed(2, "reset"), 4.0) == [Postponed(2, 2.0, "reset")]


def test_permanent_rejection_drops_only_that_alert():
    machine = queue(Queued(1), Queued(2))
    answer = Failed(1, "550 no such user", permanent=True)
    assert machine.receive(answer, 0.0) == [Dequeue((1,), False, "550 no such user"), Deliver((2,))]
    assert machine.last_error == "550 no such user"


def test_queue_is_idle_after_last_alert_is_rejected():
    machine = queue(Queued(1), Failed(1, "550", permanent=True))
    assert machine.state is State.IDLE


def test_newest_alerts_are_dropped_and_counted_when_queue_is_full(monkeypatch):
    monkeypatch.setattr(alert_queue, "MAX_QUEUED", 2)
    machine = queue(Queued(1), Queued(2))
    assert machine.receive(Queued(3), 0.0) == [Dequeue((3,), False, "the queue is full (2 alerts)")]
    assert (machine.refused, len(machine)) == (1, 2)
    machine.receive(Sent(1), 0.0)
    assert machine.receive(Queued(4), 0.0) == []


def test_backlog_is_batched_and_sent_singly_if_batch_is_rejected():
    machine = queue(*map(Queued, range(1, 13)))
    rest = tuple(range(2, 13))
    assert machine.receive(Sent(1), 1.0) == [Dequeue((1,), True), Deliver(rest)]
    too_long = Failed(2, "552 too long", permanent=True)
    assert machine.receive(too_long, 2.0) == [Deliver((2,))]
    machine.receive(Queued(13), 2.0)
    assert machine.receive(Failed(2, "550", permanent=True), 3.0) == [Dequeue((2,), False, "550"), Deliver((3,))]
    for number in range(14, 30):
        machine.receive(Queued(number), 3.0)
    sent = [machine.receive(Sent(number), 4.0)[1].numbers for number in rest[1:]]
    assert sent == [*((number,) for number in rest[2:]), tuple(range(13, 30))]


@pytest.mark.parametrize(("waiting", "size"), [(10, 1), (11, 11), (1001, 1000)])
def test_batch_has_more_than_ten_alerts_and_at_most_a_thousand(waiting, size):
    machine = queue(*map(Queued, range(waiting + 1)))
    assert machine.receive(Sent(0), 1.0) == [Dequeue((0,), True), Deliver(tuple(range(1, size + 1)))]


def test_alerts_accumulate_during_pause_after_batch():
    machine = queue(*map(Queued, range(1, 13)), Sent(1))
    assert machine.receive(Sent(2), 1.0) == [Dequeue(tuple(range(2, 13)), True), BatchPause(0.5)]
    assert machine.deadline() == 1.5
    for number in range(13, 113):
        assert machine.receive(Queued(number), 1.1) == []
    assert machine.expire(machine.deadline()) == [Deliver(tuple(range(13, 113)))]
    machine.receive(Sent(13), 2.0)
    assert machine.expire(machine.deadline()) == []
    assert machine.receive(Queued(113), 9.0) == [Deliver((113,))]


def test_flush_skips_pause_after_batch():
    machine = queue(*map(Queued, range(1, 13)), Sent(1))
    machine.flushing = True
    assert machine.receive(Queued(13), 1.0) == []
    assert machine.receive(Sent(2), 1.0) == [Dequeue(tuple(range(2, 13)), True), Deliver((13,))]


def test_an_unexpected_outcome_is_a_programming_error():
    with pytest.raises(ImpossibleTransition):
        MailQueueMachine().receive(Sent(1), 0.0)


def test_backoff_is_at_least_the_wait_that_the_server_requests():
    assert queue(Queued(1)).receive(Failed(1, "429", wait_s=90.0), 0.0) == [Postponed(1, 90.0, "429")]


def test_backoff_does_not_overflow_after_days():
    machine, now = queue(Queued(1)), 0.0
    for _ in range(3000):
        [postponed] = machine.receive(Failed(1, "timeout"), now)
        now = machine.deadline()
        assert machine.expire(now) == [Deliver((1,))]
    assert postponed.delay_s == 60.0


@given(st.lists(st.sampled_from(("queue", "queue", "queue", "sent", "failed", "rejected", "wait")), max_size=200))
def test_every_alert_is_dequeued_once_in_order_with_one_delivery_at_a_time(steps):
    machine, now, queued, dequeued, in_flight = MailQueueMachine(), 0.0, 0, [], []
    for step in steps:
        effects = []
        if step == "queue":
            queued += 1
            effects = machine.receive(Queued(queued), now)
        elif step == "wait":
            now = max(now, machine.deadline() or now)
            effects = machine.expire(now)
        elif in_flight:
            number = in_flight.pop()
            answers = {"sent": Sent(number), "failed": Failed(number, "x"), "rejected": Failed(number, "x", permanent=True)}
            effects = machine.receive(answers[step], now)
        dequeued += [number for e in effects if isinstance(e, Dequeue) for number in e.numbers]
        in_flight += [e.numbers[0] for e in effects if isinstance(e, Deliver)]
        assert len(in_flight) == (machine.state is State.SENDING)
        assert (machine.deadline() is not None) is (machine.state is State.WAITING)
        assert len(machine) == queued - len(dequeued)
    assert dequeued == list(range(1, len(dequeued) + 1))
