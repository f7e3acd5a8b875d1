"""The exact timers of a virtual router after a change of priority, a lost carrier or a master's offer."""

import pytest

from relevo.fsm.fault_kinds import Fault, FaultKind
from relevo.fsm.vrrp.states_and_inputs import EarlyTakeover, SetFaults, SetPriority, StallDetected
from tests.unit.fsm.routers import HIGH, advert_from, backup, failing, master, priorities
from tests.unit.reasons import because


@pytest.mark.parametrize(("priority", "now", "deadline"), [(64, 1, 3.75), (192, 1, 3.25), (192, 3.4, 3.4)])
def test_new_priority_changes_the_skew_time_of_the_current_wait(priority, now, deadline):
    machine = backup(priority=128)
    machine.receive(SetPriority(priority), now)
    assert machine.deadline() == deadline


@pytest.mark.parametrize("event", [EarlyTakeover(because("heartbeats"), 0.4), StallDetected(3.0)])
def test_new_priority_does_not_change_a_wait_without_a_skew_time(event):
    machine = backup(priority=128)
    machine.receive(event, 3.4)
    deadline = machine.deadline()
    machine.receive(SetPriority(64), 3.4)
    assert machine.deadline() == deadline


@pytest.mark.parametrize(("adverts", "deadline"), [((50, 50), 3.25), ((50, 50, 50, 50), 5), ((50, 200), 5.25)])
def test_wait_for_the_first_result_of_a_tracker_does_not_restart_the_preemption(adverts, deadline):
    machine = backup(priority=128)
    machine.preemption.pending_tracker = "check"
    for now, priority in enumerate(adverts, 1):
        machine.receive(advert_from(priority), now)
    machine.preemption.pending_tracker = ""
    machine.receive(SetPriority(192), now)
    machine.receive(advert_from(50), now + 1)
    assert machine.deadline() == deadline


@pytest.mark.parametrize(("passed_at", "due"), [(2, 3.5), (3, 4), (6, 7)])
def test_preemption_after_the_first_checks_gives_the_data_plane_a_second_of_notice(passed_at, due):
    machine = backup(priority=128)
    machine.preemption.awaits_checks = True
    for now in range(1, passed_at):
        machine.receive(advert_from(50), now)
    assert machine.takeover_due is None
    machine.preemption.awaits_checks = False
    for now in (passed_at, passed_at + 0.5):
        machine.receive(advert_from(50), now)
        assert machine.takeover_due == due


@pytest.mark.parametrize(
    ("build", "peers", "link", "after_s", "resent"),
    [
        (master, (HIGH,), "eth0", 3.9, [0]),
        (master, (HIGH,), "eth0", 4, []),
        (master, (HIGH,), "eth1", 0, []),
        (master, (), "eth0", 0, []),
        (backup, (HIGH,), "eth0", 0, []),
    ],
)
def test_unicast_master_repeats_priority_0_once_if_its_carrier_returns_within_two_intervals(build, peers, link, after_s, resent):
    machine = build(unicast_peers=peers, advert_interval_s=2.0)
    for start, expected in ((0.5, resent), (0.5 + after_s, [])):
        machine.receive(SetFaults((Fault(FaultKind.INTERFACE_DOWN, link),)), start)
        assert priorities(machine.receive(failing(), 0.5 + after_s)) == expected


@pytest.mark.parametrize(("master_priority", "is_failing", "wait_s"), [(1, True, 2.4), (1, False, 0.5), (2, True, 0.5)])
def test_backup_that_cannot_forward_lets_an_offer_pass(master_priority, is_failing, wait_s):
    machine = backup(priority=128, preempt=False)
    machine.preemption.plane_failing = is_failing
    for priority in (master_priority, 0):
        machine.receive(advert_from(priority), 1)
    assert machine.deadline() == pytest.approx(1 + wait_s)
