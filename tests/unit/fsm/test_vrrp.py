"""Inputs and effects of one virtual router. Times are seconds from its start; its own priority is 100 by default."""

import itertools

import msgspec
import pytest

from relevo.fsm.events import Log
from relevo.fsm.reporting import Incident
from relevo.fsm.vrrp.machine import VrrpMachine
from relevo.fsm.vrrp.states_and_inputs import (
    AdvertReceived,
    AllowPreemption,
    Announce,
    BeginFailover,
    Counters,
    EarlyTakeover,
    GroupCommand,
    GroupRequest,
    Handover,
    HeartbeatStatusChanged,
    ImmediateTakeover,
    LowerPriority,
    OfferTakeover,
    Reconfigure,
    Restart,
    SendAdvert,
    SetPlaneReady,
    SetPriority,
    SetSynced,
    StallDetected,
    Start,
    Stop,
    SuccessorSeen,
    Symbol,
    Transition,
    VipClaimed,
    VipConflict,
)
from relevo.model import GarpPolicy, VirtualAddress, VrrpTransport
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.reason import Reason, ReasonKind
from relevo.model.vrrp_state import VrrpState
from relevo.severity import Severity
from tests.unit.fsm.routers import (
    BUILDERS,
    HIGH,
    LOW,
    OWN,
    VIP,
    actions,
    advert_from,
    backup,
    failing,
    fault,
    handing_over,
    instance,
    leaving,
    logs,
    master,
    priorities,
    router,
)
from tests.unit.fsm.transition_coverage import assert_table_is_covered, fire_timer
from tests.unit.reasons import because

INIT, BACKUP, MASTER, FAULT, LEAVING = VrrpState.INIT, VrrpState.BACKUP, VrrpState.MASTER, VrrpState.FAULT, VrrpState.LEAVING
HANDING_OVER = VrrpState.HANDING_OVER

CLAIM = VipClaimed("10.0.0.240", bytes.fromhex("02005e000133"))
USE = msgspec.structs.replace(CLAIM, announced=False)
NO_ADVERT = Reason(ReasonKind.NO_ADVERT, ("3.61 s",))
DISCARDING = f"(VI_1) received lower priority (50) advert from {HIGH} - discarding"

INPUTS = {
    Symbol.START: Start(),
    Symbol.STOP: Stop(),
    Symbol.FAIL: failing("eth0"),
    Symbol.RECOVER: failing(),
    Symbol.ADVERT_ZERO: advert_from(0),
    Symbol.ADVERT_HIGHER: advert_from(200),
    Symbol.ADVERT_LOWER: advert_from(50),
    Symbol.CLAIM: CLAIM,
    Symbol.GROUP_MASTER: GroupCommand(MASTER),
    Symbol.GROUP_BACKUP: GroupCommand(BACKUP),
    Symbol.PLANNED_FAILOVER: BeginFailover(),
    Symbol.OFFER_TAKEOVER: OfferTakeover(1.2),
    Symbol.ALLOW_PREEMPTION: AllowPreemption(),
    Symbol.RECONFIGURE: Reconfigure(instance(), grouped=False),
    Symbol.RESTART: Restart("virtual_router_id changed"),
    Symbol.PLANE_READY: SetPlaneReady(True),
    Symbol.STALL: StallDetected(5.0),
    Symbol.EARLY_TAKEOVER: EarlyTakeover(because("it is lost"), 0.4),
    Symbol.IMMEDIATE_TAKEOVER: ImmediateTakeover(because("it has given up")),
}


def timed_out(silence):
    return Reason(ReasonKind.MASTER_TIMED_OUT, (HIGH, silence, Reason(ReasonKind.TIMEOUT_CAUSE_UNKNOWN)))


def feed(machine, symbol):
    if symbol is Symbol.DEFEND_TIMER:
        machine.receive(CLAIM, 0.9)
    if symbol.name.endswith("_TIMER"):
        return fire_timer(machine, symbol)
    machine.faults = failing("eth0").faults if symbol is Symbol.RECOVER else ()
    return machine.receive(INPUTS[symbol], 1.0)


# -- the table --------------------------------------------------------------------------------------------------------


def test_every_state_is_reachable_and_every_transition_works(monkeypatch):
    assert_table_is_covered(monkeypatch, VrrpMachine, {INIT}, BUILDERS, feed)
    missing = set(itertools.product(VrrpState, INPUTS.keys() - {Symbol.START, Symbol.RECOVER})) - VrrpMachine.TRANSITIONS.keys()
    assert missing == {(FAULT, Symbol.FAIL)}, "every other input may arrive in any state"


ADVERTS = (advert_from(0), advert_from(200), advert_from(50))
GROUP_COMMANDS = (GroupCommand(MASTER), GroupCommand(BACKUP))
IGNORED = {
    INIT: (Stop(), INPUTS[Symbol.EARLY_TAKEOVER], failing("x"), SetPriority(9), *ADVERTS, *GROUP_COMMANDS, BeginFailover()),
    BACKUP: (BeginFailover(), AllowPreemption(), failing(), object()),
    MASTER: (SetPriority(120), GroupCommand(MASTER), AllowPreemption()),
    FAULT: (SetPriority(9), *ADVERTS, *GROUP_COMMANDS, BeginFailover(), AllowPreemption()),
    LEAVING: (SetPriority(9), advert_from(0), *GROUP_COMMANDS, BeginFailover(), AllowPreemption()),
    HANDING_OVER: (SetPriority(9), advert_from(0), GroupCommand(MASTER), BeginFailover()),
}


@pytest.mark.parametrize(("state", "given"), [(state, given) for state, items in IGNORED.items() for given in items])
def test_ignored_input_changes_neither_state_nor_timers(state, given):
    machine = BUILDERS[state]()
    before = machine.deadline()
    assert machine.receive(given, 0.25) == []
    assert (machine.state, machine.deadline()) == (state, before)


# -- the start --------------------------------------------------------------------------------------------------------


def test_a_router_starts_as_backup_without_addresses_and_waits_for_a_master():
    machine = VrrpMachine(instance(), OWN)
    assert (machine.since, machine.master_priority, machine.master_mac, machine.grouped) == (0.0, 0, "", False)
    assert not any(msgspec.structs.astuple(machine.counters))
    assert not (machine.was_announced or machine.is_overdue or machine.preemption.synced)
    assert machine.receive(Start(), 5.0) == [
        Log("(VI_1) Entering BACKUP STATE (init)"),
        Transition(INIT, BACKUP, because("started")),
    ]
    assert machine.deadline() == pytest.approx(5.0 + 3.609375)
    assert (machine.since, str(machine.reason)) == (5.0, "started")


@pytest.mark.parametrize(("hold_until", "begins_at"), [(0.0, 5.0), (7.0, 7.0)])
@pytest.mark.parametrize(
    ("changes", "wait_s"),
    [
        ({}, 6.609375),
        ({"starts_as_master": True}, 6.609375),
        ({"starts_as_master": True, "grouped": True}, 6.609375),
        ({"priority": 255}, 6 + 1 / 256),
    ],
)
def test_first_wait_is_the_master_down_interval_after_the_startup_delay(changes, wait_s, hold_until, begins_at):
    machine = router(advert_interval_s=2.0, **changes)
    machine.hold_until = hold_until
    machine.receive(Start(), 5.0)
    assert (machine.state, machine.deadline()) == (BACKUP, begins_at + wait_s)


def test_owner_and_early_takeover_wait_for_startup_delay():
    owner, other = router(priority=255, starts_as_master=True), router()
    for machine in (owner, other):
        machine.hold_until = 7.0
        machine.receive(Start(), 5.0)
    other.receive(EarlyTakeover(because("it is lost"), 0.4), 6.0)
    assert owner.deadline() == other.deadline() == 7.0


def test_takeover_without_master_reports_time_waited():
    machine = router(starts_as_master=True)
    machine.receive(Start(), 50.0)
    machine.expire(machine.deadline())
    assert str(machine.reason) == "elected after 3.61 s without an advert from another master"


def test_address_owner_becomes_master_immediately():
    machine = router(priority=255, starts_as_master=True)
    assert machine.receive(Start(), 0.0) == [
        SendAdvert(255),
        Announce(5),
        Log("(VI_1) Entering MASTER STATE"),
        Transition(INIT, MASTER, because("address owner (priority 255)")),
        Log("(VI_1) setting VIPs."),
    ]


def test_resumed_router_continues_as_master():
    machine = router()
    effects = actions(machine.receive(Start(resume=True), 0.0))
    reason = "resumed after a restart of the VRRP process"
    assert effects == [SendAdvert(100), Announce(5), Transition(INIT, MASTER, because(reason))]


@pytest.mark.parametrize("start", [Start(), Start(resume=True)])
@pytest.mark.parametrize("priority", [100, 255])
def test_a_router_with_a_fault_starts_in_fault(start, priority):
    machine = router(priority=priority)
    assert machine.receive(failing("interface eth0 is down"), 0.0) == []
    assert actions(machine.receive(start, 0.0)) == [Transition(INIT, FAULT, because("interface eth0 is down"))]
    assert machine.deadline() is None


def test_fault_cleared_before_start_is_ignored():
    machine = router()
    machine.receive(failing("eth0"), 0.0)
    assert machine.receive(failing(), 0.0) == []
    machine.receive(Start(), 1.0)
    assert machine.state is BACKUP


def test_priority_set_before_start_applies():
    machine = router(starts_as_master=True)
    machine.receive(SetPriority(255), 0.0)
    machine.receive(Start(), 0.0)
    assert machine.state is MASTER


# -- timers -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("version", "priority", "interval", "adverts", "skew", "down"),
    [
        (2, 100, 1.0, 3, 156 / 256, 3.609375),
        (2, 100, 3.0, 3, 156 / 256, 9.609375),  # version 2: the skew is a fraction of one second
        (2, 255, 1.0, 3, 1 / 256, 3.00390625),
        (2, 1, 1.0, 3, 255 / 256, 3.99609375),
        (2, 254, 1.0, 5, 2 / 256, 5.0078125),
        (3, 100, 1.0, 3, 156 / 256, 3.609375),
        (3, 100, 0.1, 3, 0.0609375, 0.3609375),
        (3, 100, 4.0, 3, 2.4375, 14.4375),  # version 3: a fraction of the interval
        (3, 1, 0.01, 1, 0.0099609375, 0.0199609375),
    ],
)
def test_skew_and_master_down_times(version, priority, interval, adverts, skew, down):
    machine = router(version=version, priority=priority, advert_interval_s=interval, down_timer_adverts=adverts)
    assert machine.skew_s() == pytest.approx(skew)
    assert machine.master_down_s() == pytest.approx(down)


def test_the_skew_follows_the_effective_priority():
    machine = backup()
    machine.receive(SetPriority(200), 0.0)
    assert machine.skew_s() == 56 / 256
    machine.receive(advert_from(250), 1.0)
    assert machine.deadline() == 1.0 + 3.0 + 56 / 256


# -- taking over ------------------------------------------------------------------------------------------------------


def test_missing_adverts_make_a_backup_master():
    machine = backup()
    assert machine.expire(3.61) == [
        SendAdvert(100),
        Announce(5),
        Log("(VI_1) Receive advertisement timeout"),
        Log("(VI_1) Entering MASTER STATE"),
        Transition(BACKUP, MASTER, NO_ADVERT),
        Log("(VI_1) setting VIPs."),
    ]
    assert (machine.master_address, machine.master_priority) == (OWN, 100)


RELEASED_VIP = f"master {HIGH} stepped down: planned failover, FAULT state, or its daemon stopped or crashed"


@pytest.mark.parametrize(
    ("adverts", "reason"),
    [
        ([(200, HIGH)], timed_out("9 s")),
        ([(200, HIGH), (0, HIGH)], RELEASED_VIP),
        ([(0, HIGH)], RELEASED_VIP),
        ([(50, HIGH), (0, HIGH)], RELEASED_VIP),
        ([(0, HIGH), (200, HIGH)], timed_out("9 s")),
        ([(0, HIGH), (50, HIGH)], f"preempted {HIGH} (lower priority 50)"),
        ([(200, LOW), (50, HIGH), (0, HIGH)], RELEASED_VIP),
        ([(50, LOW), (200, HIGH)], timed_out("9 s")),
        ([(200, HIGH), (0, LOW)], timed_out("9 s")),
    ],
)
def test_takeover_reason_distinguishes_priority_0_from_timeout(adverts, reason):
    machine = backup()
    for priority, source in adverts:
        machine.receive(advert_from(priority, source), 1.0)
    assert Transition(BACKUP, MASTER, because(reason)) in machine.expire(10.0)


def test_priority_0_shortens_wait_to_skew_time():
    machine = backup()
    machine.receive(advert_from(200), 10.0)
    assert machine.receive(advert_from(0), 10.5) == [Log("(VI_1) Backup received priority 0 advertisement")]
    assert machine.deadline() == 10.5 + 156 / 256


def test_early_takeover_ends_wait_unless_master_has_resigned_or_advertises_again():
    machine, early = backup(), EarlyTakeover(because("it is lost"), 0.4)
    assert (machine.receive(early, 1.0), machine.deadline()) == ([], 1.0)
    assert Transition(BACKUP, MASTER, early.reason) in machine.expire(1.0)
    assert machine.silence_s == 0.4
    for priority, source, due in ((0, HIGH, 1.609375), (0, LOW, 1.609375), (200, HIGH, 4.609375)):
        machine = backup()
        for given in (advert_from(200), early, advert_from(priority, source), *[early] * ((priority, source) == (0, HIGH))):
            machine.receive(given, 1.0)
        assert machine.deadline() == due
        machine.expire(due)
        assert str(machine.reason).startswith(f"master {HIGH} ")


@pytest.mark.parametrize("priority", [0, 200])
def test_takeover_waits_for_fencing_and_is_overdue_until_next_advert(priority):
    machine = backup()
    machine.awaits_fencing = True
    assert (machine.expire(4.0), machine.deadline(), machine.is_overdue) == ([], 7.609375, True)
    machine.receive(advert_from(priority), 5.0)
    assert not machine.is_overdue


@pytest.mark.parametrize(
    ("stall_s", "at", "due"),
    [(9.0, 4.0, 6.609375), (9.0, 4.109375, 6.609375), (9.0, 9.0, 11.5), (2.0, 8.0, 10.5), (1.5, 8.0, 8.109375)],
)
def test_backup_waits_for_one_more_advert_after_its_own_stall(stall_s, at, due):
    machine = backup(advert_interval_s=2.0)
    line = f"(VI_1) This node stalled for up to {stall_s:g} s: waiting for an advert before taking over"
    assert (machine.receive(StallDetected(stall_s), at), machine.deadline()) == ([Log(line)] * (due > 6.609375), due)


def test_stalls_extend_each_wait_at_most_three_times_and_never_after_priority_0():
    machine = backup()
    for start, priority, due in ((0, 200, 31.25), (100, 200, 131.25), (200, 0, 200.609375)):
        machine.receive(advert_from(priority), start)
        for at in (10, 20, 30, 40):
            machine.receive(StallDetected(9.0), start + at)
        assert machine.deadline() == due


@pytest.mark.parametrize("priority", [100, 101, 255])
@pytest.mark.parametrize("starts_as_master", [False, True])
def test_equal_or_higher_priority_advert_restarts_master_down_timer(priority, starts_as_master):
    machine = backup(starts_as_master=starts_as_master)
    machine.receive(advert_from(priority, LOW), 2.0)
    assert machine.deadline() == pytest.approx(2.0 + 3.609375)
    assert (machine.master_address, machine.master_priority) == (LOW, priority)


def test_equal_priority_warning_is_logged_once_per_peer():
    machine = backup()
    warning = f"(VI_1) WARNING - equal priority 100 advert received from {LOW}: the higher address wins"
    assert machine.receive(advert_from(100, LOW), 1.0) == [Incident(warning, kind=IncidentKind.ADVICE)]
    assert machine.receive(advert_from(100, LOW), 2.0) == []
    assert len(machine.receive(advert_from(100, HIGH), 3.0)) == 1


# -- preemption -------------------------------------------------------------------------------------------------------


def test_a_backup_preempts_a_lower_master_by_ignoring_its_adverts():
    machine = backup()
    assert machine.receive(advert_from(50), 1.0) == [Log(DISCARDING)]
    assert machine.receive(advert_from(50), 2.0) == []
    assert machine.deadline() == pytest.approx(3.609375)


def test_with_nopreempt_a_lower_master_stays():
    machine = backup(preempt=False)
    for second in range(1, 60):
        assert machine.receive(advert_from(50), float(second)) == []
    assert machine.deadline() == pytest.approx(59 + 3.609375)
    assert (machine.master_address, machine.master_priority) == (HIGH, 50)


@pytest.mark.parametrize("changes", [{"preempt": False}, {"preempt_when_synced_s": 30.0}])
def test_backup_that_may_not_preempt_takes_over_when_adverts_stop(changes):
    machine = backup(**changes)
    machine.receive(advert_from(50), 1.0)
    machine.expire(4.61)
    assert machine.state is MASTER


def test_preempt_delay_tolerates_a_lower_master_for_that_long():
    machine = backup(preempt_delay_s=30.0)
    assert machine.receive(advert_from(50), 1.0) == [Log("(VI_1) start preempt delay (30 secs)")]
    for second in range(2, 31):
        assert machine.receive(advert_from(50), float(second)) == []
        assert machine.expire(second) == []
    assert machine.deadline() == pytest.approx(30 + 3.609375)
    assert logs(machine.receive(advert_from(50), 31.0)) == [DISCARDING]
    machine.expire(33.61)
    assert machine.state is MASTER


def test_preempt_failing_master_overrides_nopreempt_only_while_master_has_priority_1():
    machine, waiting = backup(preempt=False, preempt_failing_master=True, preempt_delay_s=5.0), []
    for at, priority in ((1.0, 1), (2.0, 2), (6.0, 1), (10.9, 1), (11.0, 1)):
        machine.receive(advert_from(priority), at)
        waiting.append(machine.waiting)
    assert waiting == ["preempt_delay", "nopreempt", "preempt_delay", "preempt_delay", None]


@pytest.mark.parametrize(("failing_master", "priority", "warnings"), [(True, 1, 0), (False, 1, 1), (True, 100, 1)])
def test_equal_priority_is_no_warning_if_trackers_of_both_nodes_fail(failing_master, priority, warnings):
    machine = backup(preempt=False, preempt_failing_master=failing_master, priority=priority)
    assert len(machine.receive(advert_from(priority), 1.0)) == warnings
    machine.receive(SetPriority(200), 1.0)
    machine.receive(advert_from(1), 2.0)
    assert machine.waiting == (None if failing_master else "nopreempt")


def test_a_higher_master_ends_the_preempt_delay():
    machine = backup(preempt_delay_s=30.0)
    machine.receive(advert_from(50), 1.0)
    machine.receive(advert_from(200), 20.0)
    assert logs(machine.receive(advert_from(50), 25.0)) == ["(VI_1) start preempt delay (30 secs)"]
    assert machine.receive(advert_from(50), 54.0) == []


def test_a_fault_ends_the_preempt_delay():
    machine = backup(preempt_delay_s=30.0)
    machine.receive(advert_from(50), 1.0)
    machine.receive(failing("eth0"), 2.0)
    machine.receive(failing(), 100.0)
    assert logs(machine.receive(advert_from(50), 101.0)) == ["(VI_1) start preempt delay (30 secs)"]
    assert machine.deadline() == pytest.approx(101 + 3.609375)


WAITS = f"(VI_1) Waiting up to 30 secs for connection sync from {HIGH} before preempting"


def test_a_lower_master_is_not_preempted_before_its_connections_are_synced():
    machine = backup(preempt_when_synced_s=30.0)
    assert logs(machine.receive(advert_from(50), 1.0)) == [WAITS]
    for second in range(2, 20):
        assert machine.receive(advert_from(50), float(second)) == []
        assert machine.expire(second) == []
    assert machine.receive(SetSynced(True), 19.5) == []
    assert logs(machine.receive(advert_from(50), 20.0)) == [DISCARDING]
    machine.expire(19.0 + 3.61)
    assert machine.state is MASTER


def test_a_router_that_is_in_sync_does_not_wait():
    machine = backup(preempt_when_synced_s=30.0)
    machine.receive(SetSynced(True), 0.5)
    machine.receive(advert_from(50), 1.0)
    machine.expire(3.61)
    assert machine.state is MASTER


def test_sync_wait_times_out_and_restarts_with_new_master():
    machine = backup(preempt_when_synced_s=30.0)
    machine.receive(advert_from(50), 1.0)
    machine.receive(advert_from(200), 20.0)
    assert logs(machine.receive(advert_from(50), 21.0)) == [WAITS]
    assert machine.receive(advert_from(50), 50.9) == []
    machine.receive(advert_from(50), 51.0)
    machine.expire(50.9 + 3.61)
    assert machine.state is MASTER


@pytest.mark.parametrize(("priority", "followed"), [(1, False), (99, False), (100, True), (101, True), (255, True)])
def test_only_lower_priority_adverts_are_discarded(priority, followed):
    machine = backup()
    machine.receive(advert_from(priority, LOW), 1.0)
    assert (machine.master_priority == priority) is followed


# -- being master -----------------------------------------------------------------------------------------------------


def test_a_master_advertises_its_current_priority_every_interval():
    machine = master(garp=GarpPolicy(delay_s=0.0))
    for second in (1.0, 2.0, 3.0):
        assert machine.deadline() == second
        assert machine.expire(second) == [SendAdvert(100)]
    machine.receive(SetPriority(80), 3.5)
    assert machine.expire(4.0) == [SendAdvert(80)]


def test_a_stalled_master_advertises_once_and_not_in_a_burst():
    machine = master(garp=GarpPolicy(delay_s=0.0))
    assert machine.expire(9.5) == [SendAdvert(100)]
    assert machine.deadline() == 10.5


def test_advert_is_counted_as_late_after_more_than_one_interval():
    machine, counts = master(garp=GarpPolicy(delay_s=0.0)), []
    for late_s in (1.0, 1.25, 0.0, 1.125):
        machine.expire(machine.deadline() + late_s)
        counts.append(machine.counters.adverts_late)
    assert counts == [0, 1, 1, 2]


def test_backup_after_stall_steps_down_after_long_stall():
    machine = master(garp=GarpPolicy(delay_s=0.0), backup_after_stall=True)
    assert machine.expire(3.609375) == [SendAdvert(100)], "the backups have waited exactly for the master-down time"
    effects = machine.expire(10.109375)
    assert machine.state is BACKUP
    assert str(effects[-1].reason) == "the VRRP process stalled for 5.5 s and another node took over"
    assert machine.counters.latest_advert_s == 5.5


def test_backup_after_stall_allows_for_adaptive_timeout_of_backups():
    machine = master(version=3, advert_interval_s=0.01, garp=GarpPolicy(delay_s=0.0), backup_after_stall=True)
    assert machine.expire(0.305) == [SendAdvert(100)]
    machine.expire(0.305 + 0.307)
    assert machine.state is BACKUP


def test_vips_on_other_interfaces_are_announced_periodically():
    machine = master(advert_interval_s=60.0, garp=GarpPolicy(delay_s=0.0, elsewhere_s=20.0))
    for second in (20.0, 40.0):
        assert (machine.deadline(), machine.expire(second)) == (second, [Announce(1, other_interfaces=True)])


def test_a_master_answers_priority_0_with_an_advert():
    machine = master()
    assert machine.receive(advert_from(0), 0.7) == [SendAdvert(100)]
    assert machine.deadline() == 1.7


def test_a_second_burst_follows_the_first_after_the_delay():
    machine = master(advert_interval_s=60.0, garp=GarpPolicy(delay_s=5.0, repeat=3))
    assert machine.expire(5.0) == [Announce(3)]
    assert machine.deadline() == 60.0


def test_garp_refresh_announces_periodically():
    machine = master(advert_interval_s=60.0, garp=GarpPolicy(delay_s=0.0, refresh_s=10.0, refresh_repeat=2))
    for second in (10.0, 20.0, 30.0):
        assert machine.deadline() == second
        assert machine.expire(second) == [Announce(2)]


def test_timers_due_together_fire_in_deadline_order():
    machine = master(advert_interval_s=4.0, garp=GarpPolicy(delay_s=5.0, repeat=5, refresh_s=3.0, refresh_repeat=1))
    assert machine.expire(5.0) == [Announce(1), SendAdvert(100), Announce(5)]


def test_lower_priority_advert_forces_new_election():
    machine = master(garp=GarpPolicy(delay_s=0.0, lower_prio_repeat=4))
    line = f"(VI_1) Received advert from {HIGH} with lower priority 50, ours 100, forcing new election"
    assert machine.receive(advert_from(50), 0.5) == [Log(line), LowerPriority(HIGH), SendAdvert(100), Announce(4)]
    assert machine.deadline() == 1.5, "the reply replaces this interval's advert"


def test_flood_of_lower_priority_adverts_is_rate_limited_and_counted_in_log():
    machine = master(garp=GarpPolicy(delay_s=0.0))
    given = [at / 1000 for at in range(500, 20_500)]
    effects = [(at, effect) for at in given for effect in machine.receive(advert_from(50), at)]
    sent = [at for at, effect in effects if isinstance(effect, SendAdvert)]
    assert len(sent) == 20
    assert all(later - earlier >= 1.0 for earlier, later in itertools.pairwise(sent))
    assert len([effect for _, effect in effects if isinstance(effect, (LowerPriority, Announce))]) == 40
    lines = [effect.text for _, effect in effects if isinstance(effect, Log)]
    assert len(lines) == 2
    assert lines[1] == f"{lines[0]} (9999 similar messages suppressed)"
    assert machine.counters.unanswered == 20_000 - 20


def test_periodic_lower_priority_adverts_are_all_answered_despite_jitter():
    machine = master()
    answered = [at for at in (0.5, 1.49, 2.5, 3.42, 4.3, 4.5, 5.49) if SendAdvert(100) in machine.receive(advert_from(50), at)]
    assert answered == [0.5, 1.49, 2.5, 3.42, 4.5, 5.49]


def test_flood_of_priority_0_is_answered_once_per_interval():
    machine = master()
    effects = [effect for at in range(500, 3500) for effect in machine.receive(advert_from(0), at / 1000)]
    assert (effects, machine.counters.unanswered) == ([SendAdvert(100)] * 3, 2997)


def test_flood_of_priority_0_is_rate_limited_in_backup_log():
    machine = backup()
    lines = [line for at in range(2000) for line in logs(machine.receive(advert_from(0), at / 1000))]
    assert lines == ["(VI_1) Backup received priority 0 advertisement"]


def test_warnings_are_limited_to_max_sources():
    machine = backup()
    lines = [
        line for n in range(2000) for line in logs(machine.receive(advert_from(50, f"10.0.{n // 250}.{n % 250 + 1}"), n / 1000))
    ]
    assert len(lines) == 64


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"lower_prio_no_advert": True}, [Announce(5)]),
        ({"garp": GarpPolicy(lower_prio_repeat=0)}, [SendAdvert(100)]),
        ({"lower_prio_no_advert": True, "garp": GarpPolicy(lower_prio_repeat=0)}, []),
    ],
)
def test_reactions_to_lower_priority_advert_can_be_disabled(changes, expected):
    assert actions(master(**changes).receive(advert_from(50), 0.5)) == [LowerPriority(HIGH), *expected]


def test_lower_prio_no_advert_keeps_advert_schedule():
    machine = master(lower_prio_no_advert=True, garp=GarpPolicy(delay_s=0.0, lower_prio_delay_s=0.0))
    machine.receive(advert_from(50), 0.5)
    assert machine.deadline() == 1.0


def test_second_burst_after_lower_priority_advert_has_its_own_size_and_delay():
    machine = master(advert_interval_s=60.0, garp=GarpPolicy(delay_s=0.0, lower_prio_repeat=2, lower_prio_delay_s=3.0))
    assert Announce(2) in machine.receive(advert_from(50), 30.0)
    assert (machine.deadline(), machine.expire(33.0), machine.deadline()) == (33.0, [Announce(2)], 90.0)


# -- stepping down ----------------------------------------------------------------------------------------------------


def test_master_steps_down_for_higher_priority():
    machine = master()
    assert machine.receive(advert_from(200), 0.5) == [
        Log(f"(VI_1) Master received advert from {HIGH} with higher priority 200, ours 100"),
        Log("(VI_1) Entering BACKUP STATE"),
        Transition(MASTER, BACKUP, because(f"preempted by {HIGH} (priority 200)")),
    ]
    machine.receive(CLAIM, 0.501)  # the new master announces, so no final advert is needed
    assert machine.deadline() == pytest.approx(0.5 + 3.609375)
    assert (machine.master_address, machine.master_priority) == (HIGH, 200)


def test_on_equal_priority_the_higher_address_wins():
    machine = master()
    effects = machine.receive(advert_from(100, HIGH), 0.5)
    assert effects[0] == Log(f"(VI_1) Master received advert from {HIGH} with same priority 100 but higher IP address than ours")
    assert machine.state is BACKUP


def test_master_stays_on_equal_priority_from_lower_address():
    machine = master()
    assert actions(machine.receive(advert_from(100, LOW), 0.5)) == [LowerPriority(LOW), SendAdvert(100), Announce(5)]
    assert machine.state is MASTER


@pytest.mark.parametrize(
    ("own", "other", "priority"), [("10.0.0.9", "10.0.0.10", 100), ("9.9.9.9", "10.0.0.1", 100), (OWN, HIGH, 255)]
)
def test_master_with_the_numerically_lower_address_steps_down_even_as_owner(own, other, priority):
    machine = master(priority=priority)
    machine.own_address = own
    machine.receive(advert_from(priority, other), 0.5)
    assert machine.state is BACKUP


@pytest.mark.parametrize(("priority", "state"), [(1, MASTER), (99, MASTER), (101, BACKUP), (255, BACKUP)])
@pytest.mark.parametrize("source", [LOW, HIGH])
def test_unequal_priorities_decide_regardless_of_address(priority, state, source):
    machine = master()
    machine.receive(advert_from(priority, source), 0.5)
    assert machine.state is state


def test_higher_prio_send_advert_sends_advert_when_stepping_down():
    effects = actions(master(higher_prio_send_advert=True).receive(advert_from(200), 0.5))
    assert effects[:1] == [SendAdvert(100)]


def test_final_advert_is_sent_after_split_brain():
    machine = master()
    assert SendAdvert(100) not in machine.receive(advert_from(200), 0.5)
    assert machine.receive(advert_from(200), 1.2) == []
    assert machine.expire(1.5) == [SendAdvert(100)]
    assert machine.state is BACKUP
    assert machine.receive(advert_from(200), 1.6) == []


@pytest.mark.parametrize(("claim", "effects"), [(CLAIM, []), (USE, [SendAdvert(100)])])
def test_only_an_announcement_of_the_new_master_cancels_the_final_advert(claim, effects):
    machine = master()
    machine.receive(advert_from(200), 0.5)
    assert priorities(machine.receive(claim, 0.501)) == []
    assert machine.receive(advert_from(200), 1.5) == []
    assert machine.expire(1.5) == effects


def test_final_advert_is_sent_after_recovery_from_fault():
    machine = master()
    machine.receive(failing("eth0"), 1.0)
    machine.receive(failing(), 2.0)
    assert machine.receive(advert_from(200), 2.5) == []
    assert machine.receive(advert_from(200), 3.4) == []
    assert machine.expire(3.5) == [SendAdvert(100)]
    assert machine.receive(advert_from(200), 4.4) == []
    assert machine.expire(6.0) == []


@pytest.mark.parametrize(("priority", "source", "sends"), [(201, HIGH, 0), (200, LOW, 0), (200, HIGH, 1), (199, LOW, 1)])
def test_no_final_advert_if_it_would_make_master_step_down(priority, source, sends):
    machine = master()
    machine.receive(advert_from(200, source), 0.5)
    machine.receive(SetPriority(priority), 0.6)
    assert machine.expire(2.0) == [SendAdvert(priority)] * sends


@pytest.mark.parametrize("at", [1.5, 2.2])
def test_no_final_advert_after_fault_if_new_master_has_announced(at):
    machine = master()
    machine.receive(failing("eth0"), 1.0)
    for now, given in sorted([(2.0, failing()), (2.5, advert_from(200)), (at, CLAIM)], key=lambda each: each[0]):
        machine.receive(given, now)
    assert machine.expire(4.0) == []


def test_no_final_advert_while_master_is_stopping():
    machine = master()
    machine.receive(advert_from(200), 0.5)
    machine.receive(advert_from(0), 1.4)
    assert SendAdvert(100) not in machine.expire(1.5)
    assert machine.state is BACKUP


@pytest.mark.parametrize("changes", [{"lower_prio_no_advert": True}, {"transport": VrrpTransport(udp_port=1985)}])
def test_lower_prio_no_advert_or_udp_transport_disables_final_advert(changes):
    machine = master(**changes)
    machine.receive(advert_from(200), 0.5)
    assert machine.expire(2.0) == []


def claims(machine, since, until):
    """Use the VIP ten times a second; return the master's log lines and announcements, with their times."""
    logged, announced = [], []
    for tenth in range(round(since * 10), round(until * 10)):
        now = tenth / 10
        for effect in [*machine.receive(USE, now), *machine.expire(now)]:
            if isinstance(effect, Log):
                assert (effect.severity, effect.kind) == (Severity.WARNING, Kind.TWO_MASTERS)
                logged.append((now, effect.text))
            elif isinstance(effect, Announce):
                announced.append(now)
    return logged, announced


def test_vip_conflict_is_logged_and_defended_with_backoff():
    machine = master()
    machine.expire(5.0)  # the second announcement of the takeover
    logged, announced = claims(machine, 6.0, 37.0)
    line = "(VI_1) host 02:00:5e:00:01:33 also uses VIP 10.0.0.240"
    assert logged == [(6.0, line), *((at, f"{line} (99 similar messages suppressed)") for at in (16.0, 26.0, 36.0))]
    assert announced == [7.0, 8.1, 10.1, 14.1, 22.1]
    machine.expire(38.5)
    assert claims(machine, 100.0, 103.0)[1] == [101.0, 102.1], "a new conflict"


def test_vip_defence_backoff_is_capped_at_ten_minutes():
    machine, announced = master(), []
    machine.expire(5.0)
    for now in range(6, 3400):
        machine.receive(USE, now)
        announced += [now for effect in machine.expire(now) if isinstance(effect, Announce)]
    pauses = [later - earlier for earlier, later in itertools.pairwise(announced)]
    assert pauses == sorted(pauses)
    assert pauses[-4:] == [512, 600, 600, 600]


def test_claim_after_a_minute_does_not_shorten_running_backoff():
    machine = master()
    machine.expire(5.0)
    assert claims(machine, 6.0, 71.0)[1][-2:] == [38.1, 70.1]
    assert claims(machine, 132.0, 140.0)[1] == [134.1]


def test_master_stops_announcing_after_two_counter_announcements_until_conflict_ends():
    machine, announced = master(garp=GarpPolicy(refresh_s=30.0)), []
    machine.expire(100.0)
    for now in range(101, 200):
        if now < 180:
            machine.receive(CLAIM, now)
        announced += [now for effect in machine.expire(now) if isinstance(effect, Announce)]
    assert announced == [102, 104, 183, 190]


@pytest.mark.parametrize(
    ("stall_s", "heartbeats", "announces"), [(4.0, False, False), (4.1, False, True), (0.33, True, False), (0.35, True, True)]
)
def test_master_announces_vips_once_after_stall_that_backups_may_have_noticed(stall_s, heartbeats, announces):
    machine = master(advert_interval_s=2.0)
    machine.has_heartbeats = heartbeats
    machine.expire(100.0)
    machine.receive(Reconfigure(instance(advert_interval_s=2.0, garp=GarpPolicy(repeat=3)), grouped=False), 100.0)
    assert machine.receive(StallDetected(stall_s), 104.0) == machine.receive(StallDetected(stall_s), 105.0) == []
    assert (machine.expire(106.49), machine.expire(106.5)) == ([SendAdvert(100)], [Announce(3)] * announces)


@pytest.mark.parametrize(("priorities", "announces"), [((200,), False), ((200, 0), True), ((50,), True), ((), True)])
def test_new_master_yields_to_first_counter_announcement_only_if_its_predecessor_timed_out(priorities, announces):
    machine = backup(garp=GarpPolicy(delay_s=0.0))
    for priority in priorities:
        machine.receive(advert_from(priority), 1.0)
    machine.expire(100.0)
    assert len(machine.receive(CLAIM, 101.0)) == 1, "the grace period has ended"
    assert (Announce(1) in machine.expire(102.0), Announce(1) in machine.expire(104.5)) == (announces, not announces)


def conflicts(effects):
    return [effect.reason for effect in effects if isinstance(effect, VipConflict)]


def test_vip_conflict_alert_is_sent_once_an_hour():
    machine = master()
    machine.receive(CLAIM, 6.0)
    assert conflicts(machine.expire(7.0)) == ["this node is master, but host 02:00:5e:00:01:33 also uses VIP 10.0.0.240"]
    machine.receive(USE, 3605.0)
    assert conflicts(machine.expire(3606.0)) == []
    machine.receive(USE, 3606.0)
    assert conflicts(machine.expire(3607.0)) == [
        "this node is master, but host 02:00:5e:00:01:33 also uses VIP 10.0.0.240 (1 similar messages suppressed)"
    ]


def test_changed_master_mac_is_logged_with_previous_one():
    """Otherwise, after an announcement by another node, the log would show that node's MAC address as the master's."""
    machine = master()
    machine.receive(advert_from(150), 0.5)
    machine.receive(CLAIM, 0.501)
    lines = [effect.text for effect in machine.receive(msgspec.structs.replace(CLAIM, mac=bytes(6)), 60.0)]
    addresses = "00:00:00:00:00:00, previously 02:00:5e:00:01:33"
    assert lines == [f"(VI_1) Master {machine.master_address} has MAC address {addresses}"]


@pytest.mark.parametrize(("priority", "forged"), [(255, True), (254, False)])
def test_master_mac_is_logged_and_false_owner_is_reported(priority, forged):
    machine = master()
    machine.receive(advert_from(priority), 0.5)
    effects = machine.receive(CLAIM, 0.501)
    assert machine.master_mac == "02:00:5e:00:01:33"
    (line,) = [effect.text for effect in effects if isinstance(effect, Log)]
    assert line == f"(VI_1) Master {machine.master_address} has MAC address 02:00:5e:00:01:33"
    conflict = f"{machine.master_address} (02:00:5e:00:01:33) is master with priority 255, but is not the address owner"
    assert conflicts(effects) == ([conflict] if forged else [])
    machine.receive(advert_from(priority), 20.0)
    assert machine.receive(CLAIM, 20.0) == [], "logged only once"
    machine.receive(advert_from(priority, VIP), 21.0)
    assert machine.receive(CLAIM, 4000.0) == [Log(f"(VI_1) Master {VIP} has MAC address 02:00:5e:00:01:33")]


@pytest.mark.parametrize("priority", [200, 50])
def test_claim_by_previous_master_in_grace_period_is_defended_but_not_reported(priority):
    machine = backup()
    machine.receive(advert_from(priority), 0.5)
    machine.expire(5.0)
    assert machine.state is MASTER
    assert machine.receive(USE, 5.003) == []
    effects = machine.expire(6.1)
    assert Announce(1) in effects
    assert conflicts(effects) == []
    machine.receive(CLAIM, 6.2)
    assert len(conflicts(machine.expire(15.0))) == 1, "it has not released the VIP"


def test_claim_from_before_step_down_is_not_reported_after_next_takeover():
    machine = master()
    machine.receive(CLAIM, 3.0)
    machine.receive(advert_from(200), 3.5)
    machine.expire(8.0)
    assert machine.state is MASTER
    machine.receive(CLAIM, 8.1)
    assert conflicts(machine.expire(9.2)) == []


def test_no_grace_period_without_previous_master():
    machine = backup()
    machine.expire(5.0)
    machine.receive(CLAIM, 5.003)
    assert len(conflicts(machine.expire(6.1))) == 1


def test_announcement_followed_by_higher_priority_advert_is_not_defended():
    machine = master()
    machine.receive(CLAIM, 0.5)
    machine.receive(advert_from(200), 0.501)
    assert not [effect for effect in machine.expire(3.0) if isinstance(effect, Announce)]


def test_router_that_stepped_down_takes_over_when_master_stops():
    machine = master()
    machine.receive(advert_from(200), 0.5)
    machine.receive(advert_from(0), 0.6)
    machine.expire(0.6 + 156 / 256)
    assert machine.state is MASTER
    assert machine.counters.became_master == 2


# -- faults -----------------------------------------------------------------------------------------------------------


def test_a_backup_with_a_fault_sends_nothing():
    machine = backup()
    assert machine.receive(failing("interface eth0 is down"), 1.0) == [
        Log("(VI_1) Entering FAULT STATE"),
        Transition(BACKUP, FAULT, because("interface eth0 is down")),
    ]
    assert machine.deadline() is None


def test_fault_of_master_sends_priority_0_and_releases_vips():
    machine = master()
    assert actions(machine.receive(failing("script failed"), 1.0)) == [
        SendAdvert(0),
        Transition(MASTER, FAULT, because("script failed")),
    ]
    assert machine.deadline() is None


def test_leaving_a_fault_leads_to_backup_and_a_full_wait():
    machine = fault()
    assert machine.receive(failing(), 10.0) == [
        Log("(VI_1) Entering BACKUP STATE"),
        Transition(FAULT, BACKUP, because("recovered")),
    ]
    assert machine.deadline() == pytest.approx(10 + 3.609375)


def test_fault_ends_when_last_cause_clears():
    machine = backup()
    assert actions(machine.receive(failing("a"), 1.0)) == [Transition(BACKUP, FAULT, because("a"))]
    assert machine.receive(failing("a", "b"), 2.0) == []
    assert machine.receive(failing("a", "b"), 2.0) == []
    assert str(machine.reason) == "a; b"
    assert machine.receive(failing("b"), 3.0) == []
    assert (machine.state, str(machine.reason), machine.since) == (FAULT, "b", 1.0)
    assert actions(machine.receive(failing(), 4.0)) == [Transition(FAULT, BACKUP, because("recovered"))]


def test_causes_from_before_the_start_are_all_named():
    machine = router()
    machine.receive(failing("a", "b"), 0.0)
    assert Transition(INIT, FAULT, because("a; b")) in machine.receive(Start(), 0.0)


def test_previous_master_in_fault_does_not_report_itself_as_master():
    machine = backup()
    machine.receive(advert_from(50), 0.0)
    machine.receive(EarlyTakeover(because("it is lost"), 0.4), 0.0)
    machine.expire(0.0)
    machine.receive(failing("eth0"), 1.0)
    assert (machine.master_address, machine.master_priority) == ("", 0)
    machine.receive(failing(), 2.0)
    machine.expire(5.61)
    assert machine.reason == NO_ADVERT


def test_wait_after_fault_uses_own_interval():
    machine = backup(version=3)
    machine.receive(advert_from(200, version=3, interval=40.0), 1.0)
    machine.receive(failing("eth0"), 2.0)
    machine.receive(failing(), 3.0)
    assert machine.deadline() == pytest.approx(3 + 3.609375)


# -- leaving ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("make", [backup, fault])
def test_router_without_vips_stops_immediately(make):
    machine = make()
    before = machine.state
    assert machine.receive(Stop(), 1.0) == [Transition(before, INIT, because("stopped"))]
    assert machine.deadline() is None


def test_stopping_master_sends_priority_0_and_keeps_vips():
    machine = master()
    assert machine.receive(Stop(), 0.5) == [SendAdvert(0), Log("(VI_1) sent 0 priority"), Handover(INIT)]
    assert machine.state is LEAVING


@pytest.mark.parametrize(("interval", "wait"), [(1.0, 1.0), (0.1, 0.1), (30.0, 1.0)])
def test_stopping_master_waits_one_interval_and_at_most_a_second(interval, wait):
    machine = leaving(advert_interval_s=interval)
    assert machine.deadline() == wait
    assert actions(machine.expire(wait)) == [Transition(MASTER, INIT, because("stopped"))]


@pytest.mark.parametrize(
    "given", [advert_from(50), advert_from(100, LOW), advert_from(100, HIGH), advert_from(200), Stop(), failing("eth0")]
)
def test_new_master_second_stop_or_fault_ends_leaving(given):
    machine = leaving()
    successor = [SuccessorSeen()] if isinstance(given, AdvertReceived) else []
    assert machine.receive(given, 0.2) == [*successor, Transition(MASTER, INIT, because("stopped"))]
    assert (machine.state, machine.deadline()) == (INIT, None)


@pytest.mark.parametrize("event", [Stop(), BeginFailover()])
def test_advert_in_flight_is_not_treated_as_takeover(event):
    machine = master()
    machine.receive(event, 0.5)
    assert machine.receive(advert_from(100), 0.5078) == []
    assert machine.has_addresses
    assert machine.receive(advert_from(100), 0.5 + 2 / 256) != []
    assert not machine.has_addresses


def test_a_stopped_router_may_start_again():
    machine = leaving()
    machine.expire(1.0)
    machine.receive(Start(), 2.0)
    assert machine.state is BACKUP


# -- planned failover --------------------------------------------------------------------------------------------------


def test_planned_failover_keeps_vips_until_new_master_advertises():
    machine = master()
    assert actions(machine.receive(BeginFailover(), 0.5)) == [SendAdvert(0), Handover(BACKUP)]
    assert machine.state is HANDING_OVER
    assert actions(machine.receive(advert_from(50), 0.6)) == [
        SuccessorSeen(),
        Transition(MASTER, BACKUP, because("planned failover to 192.168.6.9")),
    ]
    assert (machine.master_address, machine.master_priority) == ("192.168.6.9", 50)


def test_no_preemption_after_planned_failover():
    machine = handing_over()
    machine.receive(advert_from(50), 0.2)
    assert machine.waiting == "handed_over"
    for second in range(1, 20):
        assert machine.receive(advert_from(50), float(second)) == []
        assert machine.deadline() > second + 3
    assert machine.state is BACKUP


def test_preemption_resumes_after_failover_target_times_out():
    machine = handing_over()
    machine.receive(advert_from(50), 0.2)
    silent = because("master 192.168.6.9 timed out after 3.61 s: crash or network partition")
    assert Transition(BACKUP, MASTER, silent) in machine.expire(machine.deadline())
    assert machine.silence_s == pytest.approx(3.609375)
    machine.receive(advert_from(200), 9.0)
    before = machine.deadline()
    machine.receive(advert_from(50), 9.5)
    assert machine.deadline() == before


@pytest.mark.parametrize(("group_wait_s", "due"), [(0.0, 1.2), (3.0, 3.0)])
@pytest.mark.parametrize("end", ["timer", "restore"])
def test_planned_failover_without_takeover_is_aborted_with_warning_and_resumes_announcements(end, group_wait_s, due):
    machine = master(garp=GarpPolicy(delay_s=3.5))
    machine.receive(BeginFailover(group_wait_s), 0.0)
    assert machine.deadline() == due
    effects = machine.expire(due) if end == "timer" else machine.receive(AllowPreemption(), due)
    text = "(VI_1) WARNING - planned failover aborted, no other router took over: staying master"
    assert effects == [SendAdvert(100), Incident(text, kind=IncidentKind.CONTINUED), Handover(MASTER), HeartbeatStatusChanged()]
    assert (machine.state, machine.deadline()) == (MASTER, due + 1)
    announces_at = max(3.5, due + 1)
    assert (Announce(5) in machine.expire(announces_at - 0.01), Announce(5) in machine.expire(announces_at)) == (False, True)


def test_stop_during_planned_failover_sends_no_second_priority_0():
    machine = handing_over()
    assert (machine.receive(Stop(), 0.5), machine.deadline(), machine.counters.released_master) == ([Handover(INIT)], 1.5, 1)


@pytest.mark.parametrize(
    ("make", "given", "waiting"),
    [
        (backup, BeginFailover(), "handed_over"),
        (handing_over, GroupCommand(BACKUP), "handed_over"),
        (handing_over, Restart("interface changed"), None),
        (master, GroupCommand(BACKUP), None),
    ],
)
def test_planned_failover_suppresses_preemption_on_backups_and_group_members_until_failback(make, given, waiting):
    machine = make()
    assert (SendAdvert(0) in machine.receive(given, 0.5), machine.waiting) == (False, waiting)
    machine.receive(advert_from(50), 0.6)
    machine.receive(AllowPreemption(), 0.7)
    assert machine.waiting is None


def test_fault_during_planned_failover_releases_vips():
    machine = handing_over()
    assert actions(machine.receive(failing("eth0"), 0.2)) == [Transition(MASTER, FAULT, because("eth0"))]


# -- version 3 --------------------------------------------------------------------------------------------------------


def test_a_version_3_backup_adopts_the_interval_of_its_master():
    machine = backup(version=3)
    machine.receive(advert_from(200, version=3, interval=0.1), 1.0)
    assert machine.master_interval_s == 0.1
    assert machine.deadline() == pytest.approx(1.0 + 0.3609375)
    machine.receive(advert_from(200, version=3, interval=2.0), 1.1)
    assert machine.deadline() == pytest.approx(1.1 + 2 * 3.609375)
    machine.receive(advert_from(200, version=3, interval=0.0), 2.0)
    assert machine.deadline() == pytest.approx(2.0 + 0.03609375), "an interval of 0 still gives a positive timeout"


def test_a_version_2_backup_keeps_its_own_interval():
    machine = backup()
    machine.receive(advert_from(200, interval=7.0), 1.0)
    assert machine.master_interval_s == 1.0


def test_a_new_master_advertises_with_its_own_interval():
    machine = backup(version=3)
    machine.receive(advert_from(200, version=3, interval=0.1), 1.0)
    machine.expire(2.0)
    assert (machine.state, machine.deadline(), machine.master_interval_s) == (MASTER, 3.0, 1.0)


def test_interval_of_discarded_advert_is_not_adopted():
    machine = backup(version=3)
    machine.receive(advert_from(50, version=3, interval=0.1), 1.0)
    assert (machine.master_interval_s, machine.master_address) == (1.0, "")


# -- the sync group ---------------------------------------------------------------------------------------------------


def test_member_requests_master_from_group_and_waits_again():
    machine = backup(grouped=True)
    assert machine.expire(3.61) == [GroupRequest()]
    assert (machine.state, machine.deadline()) == (BACKUP, pytest.approx(3.61 + 3.609375))


def test_member_withdraws_its_request_once_and_gives_timeout_as_reason_while_it_is_pending():
    machine = backup(grouped=True)
    machine.expire(4.0)
    assert [machine.receive(advert_from(200), at) for at in (5.0, 6.0)] == [[GroupRequest(requested=False)], []]
    assert machine.expire(10.0) == [GroupRequest(requested=True)]
    machine.receive(Reconfigure(instance(), grouped=True), 10.0)
    machine.receive(GroupCommand(MASTER), 11.0)
    assert machine.reason == timed_out("5 s")


@pytest.mark.parametrize("given", [Reconfigure(instance(), grouped=False), Restart("interface changed")])
def test_request_ends_when_member_leaves_group_or_restarts(given):
    machine = backup(grouped=True)
    machine.expire(4.0)
    machine.receive(given, 4.0)
    machine.receive(Reconfigure(instance(), grouped=True), 4.0)
    assert machine.receive(advert_from(200), 5.0) == []


def test_member_takes_over_on_group_command():
    machine = backup(grouped=True)
    effects = actions(machine.receive(GroupCommand(MASTER), 1.0))
    assert effects == [SendAdvert(100), Announce(5), Transition(BACKUP, MASTER, because("followed its sync group"))]


def test_member_steps_down_on_group_command():
    machine = master(grouped=True)
    effects = actions(machine.receive(GroupCommand(BACKUP), 1.0))
    assert effects == [Transition(MASTER, BACKUP, because("followed its sync group"))]
    assert machine.deadline() == pytest.approx(1.0 + 3.609375)


def test_backup_command_restarts_master_down_timer():
    machine = backup(grouped=True)
    assert machine.receive(GroupCommand(BACKUP), 2.0) == []
    assert machine.deadline() == pytest.approx(2.0 + 3.609375)


@pytest.mark.parametrize("priority", [0, 50])
def test_member_stepping_down_with_group_does_not_adopt_lower_priority_sender(priority):
    machine = master(grouped=True, version=3)
    machine.receive(advert_from(priority, LOW, version=3, interval=40.0), 0.5)
    machine.receive(GroupCommand(BACKUP), 1.0)
    assert (machine.master_address, machine.master_interval_s) == ("", 1.0)


# -- counters ---------------------------------------------------------------------------------------------------------


def test_sent_and_received_adverts_are_counted():
    machine = backup()
    machine.receive(advert_from(200), 1.0)
    machine.receive(advert_from(0), 2.0)
    heartbeat = msgspec.structs.replace(advert_from(0), from_heartbeat=True)
    machine.receive(heartbeat, 2.0)
    machine.expire(3.0)
    machine.expire(4.0)
    machine.receive(advert_from(200), 4.5)
    machine.receive(Stop(), 5.0)
    assert machine.counters == Counters(2, 3, became_master=1, released_master=1, priority_zero_received=1)
    assert backup().receive(heartbeat, 1.0) == [Log("(VI_1) Backup received priority 0 heartbeat")]
    assert (
        f"received heartbeat from {HIGH}"
        in logs(master().receive(msgspec.structs.replace(heartbeat, advert=fast().advert), 1.0))[0]
    )


def test_fault_or_stop_of_master_increments_released_and_priority_0_counters():
    machine = master()
    machine.receive(failing("eth0"), 1.0)
    assert machine.counters == leaving().counters == Counters(2, became_master=1, released_master=1, priority_zero_sent=1)


@pytest.mark.parametrize(
    ("addresses", "mismatches"), [((VIP,), 0), ((VIP, VIP), 0), ((), 1), ((VIP, "10.0.0.1"), 1), (("10.0.0.1",), 1)]
)
def test_an_address_list_that_differs_is_counted_and_the_advert_followed(addresses, mismatches):
    machine = backup(excluded_addresses=(VirtualAddress(address="10.9.9.9"),))  # adverts never list these
    for at in (0.0, 1.0):
        machine.receive(advert_from(200, addresses=addresses), at)
    assert machine.counters.address_list_mismatches == 2 * mismatches
    assert machine.deadline() == pytest.approx(1.0 + 3.609375)


def test_with_skip_check_adv_addr_only_the_first_advert_of_a_master_is_compared():
    machine = backup(skip_check_adv_addr=True)
    for second in (1.0, 2.0, 3.0):
        machine.receive(advert_from(200, LOW, addresses=()), second)
    assert machine.counters.address_list_mismatches == 1
    machine.receive(advert_from(200, HIGH, addresses=()), 4.0)
    assert machine.counters.address_list_mismatches == 2


# -- the data plane ---------------------------------------------------------------------------------------------------


def without_plane(**changes):
    machine = router(**changes)
    machine.receive(SetPlaneReady(False), 0.0)
    machine.receive(Start(), 0.0)
    return machine


@pytest.mark.parametrize("changes", [{}, {"priority": 255, "starts_as_master": True}, {"starts_as_master": True}])
def test_no_preemption_while_data_plane_is_not_ready(changes):
    machine = without_plane(**changes)
    lines = [line for second in range(1, 100) for line in logs(machine.receive(advert_from(50), float(second)))]
    assert lines == [f"(VI_1) Waiting for the data plane before preempting {HIGH}"]
    assert (machine.state, machine.waiting) == (BACKUP, "data_plane")
    machine.receive(SetPlaneReady(True), 99.5)
    machine.receive(advert_from(50), 100.0)
    machine.expire(103.0)
    assert (machine.state, machine.waiting) == (MASTER, None)


@pytest.mark.parametrize(
    ("changes", "wait_s"),
    [
        ({"starts_as_master": True}, 3.609375),
        ({"priority": 255}, 3 + 1 / 256),
        ({"priority": 255, "starts_as_master": True}, 1 + 1 / 256),
        ({"priority": 255, "starts_as_master": True, "grouped": True}, 3 + 1 / 256),
    ],
)
def test_only_an_owner_gets_short_first_wait_when_data_plane_becomes_ready(changes, wait_s):
    machine = without_plane(**changes)
    machine.receive(advert_from(50), 1.0)
    assert (machine.receive(SetPlaneReady(False), 1.0), machine.deadline()) == ([], 1.0 + machine.master_down_s())
    machine.receive(SetPlaneReady(True), 1.0)
    assert machine.deadline() == pytest.approx(1.0 + wait_s)
    machine.receive(advert_from(machine.priority), 1.1)
    machine.receive(SetPlaneReady(True), 1.1)
    assert machine.deadline() == pytest.approx(1.1 + machine.master_down_s()), "a master of equal priority is followed as usual"


@pytest.mark.parametrize("changes", [{}, {"priority": 255, "starts_as_master": True}, {"starts_as_master": True}])
def test_takeover_without_master_does_not_wait_for_data_plane(changes):
    machine = without_plane(**changes)
    machine.expire(2.9)
    assert machine.state is BACKUP
    machine.expire(3.7)
    assert machine.state is MASTER


# -- reloads ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("state", list(BUILDERS))
def test_reload_changes_no_state(state):
    machine = BUILDERS[state]()
    changed = instance(advert_interval_s=2.0, garp=GarpPolicy(refresh_s=3.0), addresses=())
    effects = machine.receive(Reconfigure(changed, grouped=True), 0.25)
    assert (machine.state, machine.instance, machine.grouped) == (state, changed, True)
    assert effects == []


def test_master_applies_new_priority_and_intervals_immediately():
    machine = master(garp=GarpPolicy(delay_s=0.0, refresh_s=7.0))
    machine.receive(Reconfigure(instance(advert_interval_s=3.0, garp=GarpPolicy(refresh_s=5.0)), grouped=False), 0.5)
    machine.receive(SetPriority(120), 0.5)
    assert machine.expire(0.5) == machine.expire(3.5) == [SendAdvert(120)]
    assert machine.expire(5.5) == [Announce(1)]
    machine.receive(Reconfigure(instance(advert_interval_s=9.0), grouped=False), 6.0)
    assert (machine.master_interval_s, machine.master_priority) == (9.0, 120)
    assert (machine.expire(6.25), machine.deadline(), machine.counters.latest_advert_s) == ([SendAdvert(120)], 15.25, 0.25)


@pytest.mark.parametrize(("version", "has_master", "due"), [(2, True, 3.109375), (3, False, 2.8046875), (3, True, 3.609375)])
def test_backup_applies_shorter_interval_unless_its_version_3_master_sets_it(version, has_master, due):
    machine = backup(version=version)
    machine.receive(advert_from(200 if has_master else 50), 0.0)
    machine.receive(Reconfigure(instance(version=version, advert_interval_s=0.5), grouped=False), 1.0)
    assert machine.deadline() == due


def test_repeated_reloads_do_not_delay_takeover():
    machine = backup()
    machine.receive(advert_from(200), 1.0)
    for tenth in range(11, 46):
        machine.receive(Reconfigure(instance(advert_interval_s=1.0 + tenth % 2), grouped=False), tenth / 10)
    machine.expire(4.61)
    assert machine.state is MASTER


def test_identity_change_sends_priority_0_and_restarts_as_backup():
    machine = master()
    assert actions(machine.receive(Restart("interface changed"), 2.0)) == [
        SendAdvert(0),
        Transition(MASTER, BACKUP, because("interface changed")),
    ]
    assert machine.deadline() == pytest.approx(2 + 3.609375)


@pytest.mark.parametrize("make", [router, backup, fault, leaving])
def test_identity_change_keeps_state_unless_master(make):
    machine = make()
    before = machine.state
    assert machine.receive(Restart("interface changed"), 0.5) == []
    assert machine.state is before


HAS_ADDRESSES = {INIT: False, BACKUP: False, MASTER: True, FAULT: False, LEAVING: True, HANDING_OVER: True}


@pytest.mark.parametrize("state", list(BUILDERS))
def test_vips_are_held_from_master_state_until_new_master_advertises(state):
    assert BUILDERS[state]().has_addresses is HAS_ADDRESSES[state]


# -- adaptive timeout -------------------------------------------------------------------------------------------------


FAST = {"version": 3, "advert_interval_s": 0.01}


def fast(source=HIGH):
    return advert_from(200, source, interval=0.01, version=3)


def follow(machine, until, at=0.0):
    """Deliver an advert every 10 ms; return the time of the last one."""
    while at < until - 1e-9:
        at += 0.01
        machine.receive(fast(), at)
    return at


def test_late_advert_extends_master_down_timeout():
    machine = backup(**FAST)
    at = follow(machine, 1.0)
    usual = machine.master_down_s()
    machine.expire(at + usual)  # the master's host has paused it …
    assert machine.state is MASTER
    text = f"(VI_1) Advert from {HIGH} arrived after a gap of 90 ms: master-down timeout raised to 276 ms"
    assert Incident(text, kind=IncidentKind.CONTINUED) in machine.receive(fast(), at + 0.09)  # … for 90 ms
    assert machine.state is BACKUP
    at = follow(machine, 2.0, at + 0.09)
    machine.expire(at + 0.08)
    assert machine.state is BACKUP
    assert not logs(machine.receive(fast(), at + 0.08))
    machine.expire(at + 0.08 + 0.2761)
    assert machine.state is MASTER  # this time it is dead


def test_longest_gap_applies_until_ten_minutes_after_last_late_advert():
    machine, incidents = backup(**FAST), []
    for at in (1.0, 1.0625, 1.125, 500.0, 500.03125, 1100.0):
        incidents.append(len(machine.receive(fast(), at)))
    assert (incidents, machine.master_down_s()) == ([0, 1, 0, 0, 0, 0], 3 * 0.0625 + machine.skew_s())
    machine.receive(fast(), 1100.03125)
    machine.receive(fast(), 1700.03125)
    assert machine.master_down_s() == pytest.approx(0.03609375)


def test_extended_timeout_is_capped():
    machine = backup(**FAST)
    machine.receive(fast(), 1.0)
    machine.receive(fast(), 1.25)
    assert machine.master_down_s() == pytest.approx(0.3 + machine.skew_s())


def test_shortened_interval_does_not_extend_timeout():
    machine = backup(**FAST)
    for at in (0.1, 0.2):
        machine.receive(advert_from(200, interval=0.1, version=3), at)
    machine.receive(fast(), 0.3)
    assert machine.master_down_s() < 0.04


@pytest.mark.parametrize(("adverts", "usual_s"), [(1, 0.015), (3, 0.025), (5, 0.045)])
def test_only_late_advert_of_same_master_extends_timeout(adverts, usual_s):
    heartbeat = msgspec.structs.replace(fast(), from_heartbeat=True)
    cases = [(fast(), usual_s + 0.001), (fast(), usual_s - 0.001), (fast(), 0.251), (fast(LOW), 0.09), (heartbeat, 0.09)]
    for number, (given, gap_s) in enumerate(cases):
        machine = backup(**FAST, down_timer_adverts=adverts)
        usual = machine.master_down_s()
        incidents = machine.receive(given, follow(machine, 0.1) + gap_s)
        assert (len(incidents), machine.master_down_s() > usual) == (number == 0, number == 0)


def test_gap_does_not_extend_timeout_with_longer_intervals():
    machine = backup(version=3, advert_interval_s=0.1)
    usual = machine.master_down_s()
    for at in (0.1, 0.2, 0.449):
        machine.receive(advert_from(200, interval=0.1, version=3), at)
    assert machine.master_down_s() == pytest.approx(usual)


def test_offer_is_sent_once_and_accepted_by_an_equal_priority_until_the_next_advert():
    accepted, expired = master(), master()
    for machine in (accepted, expired):
        assert priorities(machine.receive(OfferTakeover(2.0), 0.5)) == [100, 0]
        assert machine.receive(OfferTakeover(2.0), 0.75) == []
    assert (expired.deadline(), priorities(expired.expire(2.5))) == (2.5, [100])
    expired.receive(advert_from(100, LOW), 2.6)
    assert any(
        line.endswith("same priority 100 after our priority 0") for line in logs(accepted.receive(advert_from(100, LOW), 1.0))
    )
    assert (accepted.state, accepted.is_offering, expired.state) == (BACKUP, False, MASTER)
    assert priorities(expired.receive(OfferTakeover(2.0), 3.0)) == [100, 0]


@pytest.mark.parametrize("result_at", [3.0, 5.0])
def test_pending_tracker_postpones_preemption_without_restarting_the_wait(result_at):
    machine = backup()
    machine.preemption.pending_tracker = "chk"
    effects = [*machine.receive(advert_from(50), 1.0), *machine.receive(advert_from(50), 2.0)]
    assert (logs(effects), machine.deadline()) == (
        [f"(VI_1) Waiting for the first result of chk before preempting {HIGH}"],
        5.609375,
    )
    machine.preemption.pending_tracker = ""
    machine.receive(advert_from(50), result_at)
    assert machine.deadline() == max(result_at, 3.609375)


def test_router_that_takes_the_vips_back_ignores_an_advert_that_has_crossed_its_own():
    machine = backup()
    assert priorities(machine.receive(ImmediateTakeover(because("undone"), outranks_master=True), 1.0)) == [254]
    machine.receive(advert_from(machine.priority), 1.01)
    assert machine.state is MASTER
    machine.receive(advert_from(machine.priority), 1.5)
    assert machine.state is BACKUP
