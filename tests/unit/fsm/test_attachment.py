"""The commands that a node runs for an ``address_provider``, and when."""

import random

import pytest

from relevo.fsm.attachment import (
    MOVE_S,
    QUICK_CHECK_S,
    AttachEnded,
    AttachmentMachine,
    CheckEnded,
    SecondMaster,
    State,
    Step,
)
from relevo.model.readiness import Attachment
from relevo.model.vrrp import AddressProvider
from tests.unit.fsm.transition_coverage import Recording, assert_table_consistent


class Provider:
    """Answers each command at once, and records its time."""

    def __init__(self):
        self.machine = AttachmentMachine(AddressProvider(), 0.0, is_master=True)
        self.is_here = False
        self.accepts = self.answers = True
        self.calls = {Step.ATTACH_SCRIPT: [], Step.CHECK_SCRIPT: []}

    def run(self, until):
        while (now := self.machine.deadline()) <= until:
            step = self.machine.expire(now)
            assert self.machine.deadline() is None
            self.calls[step].append(now)
            if step is Step.CHECK_SCRIPT:
                self.machine.receive(CheckEnded(self.is_here) if self.answers else CheckEnded(None, "timed out"), now)
            else:
                self.is_here |= self.accepts
                self.machine.receive(AttachEnded("" if self.accepts else "exited with status 254"), now)
        return self.machine.attachment


def test_new_master_attaches_once_and_checks_at_a_falling_rate():
    provider = Provider()
    assert provider.run(100) is Attachment.ATTACHED
    assert provider.calls == {Step.ATTACH_SCRIPT: [0], Step.CHECK_SCRIPT: [0, 2, 6, 14, 30, 60, 90]}


def test_failed_request_is_a_mismatch_and_is_repeated_with_backoff():
    provider = Provider()
    provider.accepts = False
    assert provider.run(0) is Attachment.NOT_ATTACHED
    provider.run(100)
    assert provider.calls[Step.ATTACH_SCRIPT] == [0, 1, 3, 7, 15, 31, 61, 91]
    provider.accepts = True
    assert (provider.run(121), provider.machine.attach_error) == (Attachment.ATTACHED, "")


@pytest.mark.parametrize(
    ("error", "is_attached", "was_accepted"), [("", False, True), ("timed out", True, True), ("x", False, False)]
)
def test_request_counts_as_accepted_if_it_succeeds_or_takes_effect(error, is_attached, was_accepted):
    machine = AttachmentMachine(AddressProvider(), 0.0, is_master=True)
    machine.receive(AttachEnded(error), 0.0)
    machine.receive(CheckEnded(is_attached), 0.0)
    assert machine.was_accepted is was_accepted


def test_accepted_request_may_take_a_moment_but_not_longer():
    machine = AttachmentMachine(AddressProvider(), 0.0, is_master=True)
    states = []
    for now in (0.0, 1.0):
        machine.receive(AttachEnded(), now)
        machine.receive(CheckEnded(False), now)
        states.append(machine.attachment)
    assert states == [Attachment.ATTACHING, Attachment.NOT_ATTACHED]


def test_late_request_of_the_previous_master_is_corrected():
    provider = Provider()
    provider.run(3)
    provider.is_here = False
    assert (provider.run(6), provider.run(7)) == (Attachment.NOT_ATTACHED, Attachment.ATTACHED)


def test_address_that_has_stayed_for_long_is_attached_again_at_once():
    provider = Provider()
    provider.run(100)
    provider.is_here = False
    assert (provider.run(120), provider.calls[Step.ATTACH_SCRIPT]) == (Attachment.ATTACHED, [0, 120])


def test_competing_masters_make_few_requests():
    provider = Provider()
    for second in range(600):
        provider.run(second)
        provider.is_here = False
    assert len(provider.calls[Step.ATTACH_SCRIPT]) < 600 / 25


def test_unreachable_provider_is_unknown_and_gets_no_attach_request():
    provider = Provider()
    provider.run(100)
    provider.answers = False
    assert (provider.run(400), provider.calls[Step.ATTACH_SCRIPT]) == (Attachment.UNKNOWN, [0])
    assert len(provider.calls[Step.CHECK_SCRIPT]) < 25


def test_attach_request_is_repeated_until_an_unreachable_provider_returns():
    provider = Provider()
    provider.accepts = provider.answers = False
    assert provider.run(10) is Attachment.UNKNOWN
    provider.accepts = provider.answers = True
    assert provider.run(15) is Attachment.ATTACHED


def test_known_mismatch_does_not_become_unknown_while_the_requests_fail():
    provider = Provider()
    provider.accepts = False
    provider.run(0)
    provider.answers = False
    assert provider.run(100) is Attachment.NOT_ATTACHED


def answer(machine, is_attached, until):
    """Return the times of the checks."""
    times = []
    while (now := machine.deadline()) <= until:
        assert machine.expire(now) is Step.CHECK_SCRIPT
        machine.receive(CheckEnded(is_attached, "timed out" if is_attached is None else ""), now)
        times.append(now)
    return times


def test_backup_only_checks_and_notices_a_provider_that_stops_answering():
    machine = AttachmentMachine(AddressProvider(), 0.0, is_master=False, is_attached=None)
    assert not machine.is_answered
    assert answer(machine, False, 70) == [0, 30, 60]
    assert (machine.attachment, machine.is_answered) == (Attachment.ELSEWHERE, True)
    answer(machine, None, 100)
    assert (machine.attachment, machine.is_answered) == (Attachment.UNKNOWN, False)


def test_former_master_reports_vips_that_the_new_master_has_not_attached():
    machine = AttachmentMachine(AddressProvider(), 0.0, is_master=False, is_attached=True)
    answer(machine, True, MOVE_S - 1)
    assert machine.state is not State.BACKUP_STRANDED
    answer(machine, True, 2 * MOVE_S)
    assert machine.state is State.BACKUP_STRANDED
    answer(machine, False, 4 * MOVE_S)
    assert machine.state is not State.BACKUP_STRANDED


@pytest.mark.parametrize("delay_s", [0.1, 2.5, 15.0, MOVE_S - 0.1])
def test_master_corrects_a_late_request_of_a_second_master_at_once(delay_s):
    provider = Provider()
    provider.run(10)  # too short for the delay of a correction to reach 0 by itself
    provider.machine.receive(SecondMaster(), 10)
    provider.run(10 + delay_s)
    provider.is_here = False
    assert (provider.run(10 + delay_s + QUICK_CHECK_S), provider.is_here) == (Attachment.ATTACHED, True)


def test_quick_checks_begin_at_once_and_end():
    provider = Provider()
    provider.run(100)
    provider.calls[Step.CHECK_SCRIPT].clear()
    provider.machine.receive(SecondMaster(), 100)
    provider.run(200)
    assert provider.calls == {Step.ATTACH_SCRIPT: [0], Step.CHECK_SCRIPT: [*range(100, 131, 2), 160, 190]}


def test_end_of_a_long_split_brain_ends_the_delay_of_the_correction():
    provider = Provider()
    provider.accepts = False
    provider.run(100)
    provider.accepts = True
    provider.machine.receive(SecondMaster(), 100)
    assert provider.run(100) is Attachment.ATTACHED


@pytest.mark.parametrize("competes", [False, True])
def test_second_master_in_every_advert_causes_few_requests(competes):
    provider = Provider()
    for tenth in range(6000):
        provider.machine.receive(SecondMaster(), tenth / 10)
        provider.run(tenth / 10)
        provider.is_here &= not competes
    assert len(provider.calls[Step.ATTACH_SCRIPT]) < 600 / 20
    assert len(provider.calls[Step.CHECK_SCRIPT]) <= 600 / QUICK_CHECK_S


@pytest.mark.parametrize("delay_s", [0.1, 2.5, 15.0, MOVE_S - 0.1])
def test_former_master_notices_and_reports_the_late_result_of_its_own_request(delay_s):
    machine = AttachmentMachine(AddressProvider(), 0.0, is_master=False, is_attached=False)
    machine.receive(SecondMaster(), 0.0)
    answer(machine, False, delay_s)
    answer(machine, True, delay_s + QUICK_CHECK_S)
    assert (machine.attachment, machine.state) == (Attachment.ATTACHED, State.BACKUP_STRANDED)
    answer(machine, False, delay_s + 2 * QUICK_CHECK_S)
    assert machine.state is State.BACKUP
    assert len(answer(machine, False, 600)) < 40


def test_every_state_is_reachable():
    assert_table_consistent(AttachmentMachine, {State.FIRST_REQUEST, State.BACKUP_UNCHECKED}, State)


def test_random_results_use_exactly_the_table_and_only_a_master_attaches(monkeypatch):
    table = Recording(AttachmentMachine.TRANSITIONS)
    monkeypatch.setattr(AttachmentMachine, "TRANSITIONS", table)
    draw = random.Random(0)
    for _ in range(500):
        is_master, is_attached = draw.random() < 0.5, draw.choice([None, False, True])
        machine = AttachmentMachine(AddressProvider(), 0.0, is_master=is_master, is_attached=is_attached)
        for _ in range(20):
            now = machine.deadline()
            assert machine.expire(now - 0.1) is None
            step = machine.expire(now)
            if draw.random() < 0.2:
                machine.receive(SecondMaster(), now)
            assert machine.deadline() is None
            if step is Step.ATTACH_SCRIPT:
                assert is_master
                machine.receive(AttachEnded(draw.choice(["", "timed out"])), now)
            else:
                machine.receive(CheckEnded(draw.choice([None, False, True, True])), now)
    assert set(table.seen) == set(table)
