"""Inputs and effects of a sync group of three members."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.errors import ImpossibleTransition
from relevo.fsm.sync_group import GroupTransition, MemberReport, SetMemberState, Symbol, SyncGroupMachine
from relevo.model.vrrp_state import VrrpState
from tests.unit.fsm.transition_coverage import assert_table_is_covered

INIT, BACKUP, MASTER, FAULT = VrrpState.INIT, VrrpState.BACKUP, VrrpState.MASTER, VrrpState.FAULT


def report(machine, symbol, name=""):
    return machine.receive(MemberReport(symbol, name), 0.0)


def new_group():
    return SyncGroupMachine("VG_1", ("a", "b", "c"))


def group():
    machine = new_group()
    report(machine, Symbol.START)
    return machine


def all_request(machine):
    return [effect for name in machine.members for effect in report(machine, Symbol.REQUEST, name)]


def master():
    machine = group()
    all_request(machine)
    return machine


def fault():
    machine = group()
    report(machine, Symbol.FAIL)
    return machine


def change(machine, members, masters):
    machine.members = members
    return machine.align_members(masters)


BUILDERS = {INIT: new_group, BACKUP: group, MASTER: master, FAULT: fault}
ALL_MASTER = [SetMemberState(name, MASTER) for name in "abc"]


def test_every_state_is_reachable_and_every_transition_works(monkeypatch):
    assert_table_is_covered(monkeypatch, SyncGroupMachine, {INIT}, BUILDERS, lambda machine, symbol: report(machine, symbol, "a"))


@pytest.mark.parametrize("state", [VrrpState.LEAVING, VrrpState.HANDING_OVER])
def test_group_has_no_leaving_or_handing_over_state(state):
    machine = group()
    machine.state = state
    with pytest.raises(ImpossibleTransition, match="VG_1"):
        report(machine, Symbol.REQUEST, "a")


def test_group_has_no_timers():
    assert group().deadline() is None
    assert group().expire(1e9) == []


def test_start_and_stop_are_transitions():
    machine = new_group()
    assert report(machine, Symbol.START) == [GroupTransition(INIT, BACKUP)]
    assert report(machine, Symbol.STOP) == [GroupTransition(BACKUP, INIT)]
    assert report(machine, Symbol.STOP) == []


def test_group_becomes_master_only_when_every_member_requests_it():
    machine = group()
    assert report(machine, Symbol.REQUEST, "a") == []
    assert report(machine, Symbol.REQUEST, "b") == []
    assert machine.state is BACKUP
    assert report(machine, Symbol.REQUEST, "c") == [*ALL_MASTER, GroupTransition(BACKUP, MASTER)]


@pytest.mark.parametrize("symbols", [[Symbol.WITHDRAW], [Symbol.BACKUP], [Symbol.FAIL, Symbol.RECOVER]])
def test_request_ends_with_withdrawal_or_change_of_state(symbols):
    machine = group()
    for symbol in (Symbol.REQUEST, *symbols):
        report(machine, symbol, "a")
    assert report(machine, Symbol.REQUEST, "b") == report(machine, Symbol.REQUEST, "c") == []


def test_member_that_becomes_master_on_its_own_promotes_the_others():
    assert report(group(), Symbol.MASTER, "a") == [*ALL_MASTER, GroupTransition(BACKUP, MASTER)]


def test_repeated_request_repeats_the_command():
    assert report(master(), Symbol.REQUEST, "b") == ALL_MASTER


def test_the_first_member_to_become_backup_makes_the_others_follow():
    machine = master()
    assert report(machine, Symbol.BACKUP, "b") == [
        SetMemberState("a", BACKUP),
        SetMemberState("c", BACKUP),
        GroupTransition(MASTER, BACKUP),
    ]
    assert report(machine, Symbol.BACKUP, "a") == []


@pytest.mark.parametrize(("make", "before"), [(group, BACKUP), (master, MASTER)])
def test_group_is_in_fault_until_recovery(make, before):
    machine = make()
    assert report(machine, Symbol.FAIL) == [GroupTransition(before, FAULT)]
    assert report(machine, Symbol.FAIL) == []
    assert report(machine, Symbol.RECOVER) == [GroupTransition(FAULT, BACKUP)]


@pytest.mark.parametrize("symbol", [Symbol.REQUEST, Symbol.MASTER, Symbol.BACKUP])
def test_group_in_fault_sends_no_commands(symbol):
    assert report(fault(), symbol, "b") == []


# -- membership changes -----------------------------------------------------------------------------------------------


def test_a_member_that_joins_a_master_group_becomes_master():
    machine = master()
    assert SetMemberState("d", MASTER) in change(machine, ("a", "b", "c", "d"), ("a", "b", "c"))
    assert machine.state is MASTER


def test_master_that_joins_promotes_the_group():
    machine = group()
    assert change(machine, ("a", "b", "d"), ("d",))[-1] == GroupTransition(BACKUP, MASTER)


def test_changed_group_without_master_is_backup():
    machine = master()
    assert change(machine, ("d", "e"), ()) == [GroupTransition(MASTER, BACKUP)]


def test_request_of_removed_member_is_ignored():
    machine = group()
    report(machine, Symbol.REQUEST, "a")
    change(machine, ("b", "c"), ())
    change(machine, ("a", "b", "c"), ())
    report(machine, Symbol.REQUEST, "b")
    assert report(machine, Symbol.REQUEST, "c") == []


@pytest.mark.parametrize("make", [new_group, fault])
def test_stopped_or_faulty_group_changes_members_without_commands(make):
    machine = make()
    assert change(machine, ("a",), ("a",)) == []
    assert machine.members == ("a",)


@given(st.lists(st.tuples(st.sampled_from(list(Symbol)), st.sampled_from("abc")), max_size=30))
def test_a_transition_is_reported_exactly_when_the_state_changes(reports):
    machine = group()
    for symbol, name in reports:
        if symbol is Symbol.START and machine.state is not INIT:
            continue
        before = machine.state
        transitions = [(e.before, e.after) for e in report(machine, symbol, name) if isinstance(e, GroupTransition)]
        assert transitions == ([(before, machine.state)] if machine.state is not before else [])
