"""Inputs and effects of a sync group of three members."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.errors import ImpossibleTransition
from relevo.fsm.sync_group import GroupTransition, OrderMember, Report, Symbol, SyncGroupMachine
from relevo.fsm.vrrp import State
from tests.unit.fsm.transition_coverage import assert_sound, walk

INIT, BACKUP, MASTER, FAULT = State.INIT, State.BACKUP, State.MASTER, State.FAULT


def give(machine, symbol, name=""):
    return machine.receive(Report(symbol, name), 0.0)


def made():
    return SyncGroupMachine("VG_1", ("a", "b", "c"))


def group():
    machine = made()
    give(machine, Symbol.START)
    return machine


def all_ask(machine):
    return [effect for name in machine.members for effect in give(machine, Symbol.ASK, name)]


def master():
    machine = group()
    all_ask(machine)
    return machine


def fault():
    machine = group()
    give(machine, Symbol.FAIL)
    return machine


def change(machine, members, masters):
    machine.set_members(members)
    return machine.unite(masters)


REACH = {INIT: made, BACKUP: group, MASTER: master, FAULT: fault}
ALL_MASTER = [OrderMember(name, MASTER) for name in "abc"]


def test_transition_table_is_consistent():
    assert_sound(SyncGroupMachine, {INIT}, set(REACH))


def test_every_transition_is_exercised(monkeypatch):
    walk(monkeypatch, SyncGroupMachine, REACH, lambda machine, symbol: give(machine, symbol, "a"))


@pytest.mark.parametrize("state", [State.LEAVING, State.HANDING_OVER])
def test_group_has_no_leaving_or_handing_over_state(state):
    machine = group()
    machine.state = state
    with pytest.raises(ImpossibleTransition, match="VG_1"):
        give(machine, Symbol.ASK, "a")


def test_group_has_no_timers():
    assert group().deadline() is None
    assert group().expire(1e9) == []


def test_start_and_stop_are_transitions():
    machine = made()
    assert give(machine, Symbol.START) == [GroupTransition(INIT, BACKUP)]
    assert give(machine, Symbol.STOP) == [GroupTransition(BACKUP, INIT)]
    assert give(machine, Symbol.STOP) == []


def test_group_becomes_master_only_when_every_member_requests_it():
    machine = group()
    assert give(machine, Symbol.ASK, "a") == []
    assert give(machine, Symbol.ASK, "b") == []
    assert machine.state is BACKUP
    assert give(machine, Symbol.ASK, "c") == [*ALL_MASTER, GroupTransition(BACKUP, MASTER)]


def test_withdrawn_request_is_ignored():
    machine = group()
    give(machine, Symbol.ASK, "a")
    give(machine, Symbol.WITHDRAW, "a")
    give(machine, Symbol.ASK, "b")
    assert give(machine, Symbol.ASK, "c") == []


def test_member_that_becomes_master_on_its_own_promotes_the_others():
    assert give(group(), Symbol.MASTER, "a") == [*ALL_MASTER, GroupTransition(BACKUP, MASTER)]


def test_repeated_request_repeats_the_command():
    assert give(master(), Symbol.ASK, "b") == ALL_MASTER


def test_the_first_member_to_become_backup_makes_the_others_follow():
    machine = master()
    assert give(machine, Symbol.BACKUP, "b") == [
        OrderMember("a", BACKUP),
        OrderMember("c", BACKUP),
        GroupTransition(MASTER, BACKUP),
    ]
    assert give(machine, Symbol.BACKUP, "a") == []


@pytest.mark.parametrize(("make", "before"), [(group, BACKUP), (master, MASTER)])
def test_group_is_in_fault_until_recovery(make, before):
    machine = make()
    assert give(machine, Symbol.FAIL) == [GroupTransition(before, FAULT)]
    assert give(machine, Symbol.FAIL) == []
    assert give(machine, Symbol.RECOVER) == [GroupTransition(FAULT, BACKUP)]


@pytest.mark.parametrize("symbol", [Symbol.ASK, Symbol.MASTER, Symbol.BACKUP])
def test_group_in_fault_sends_no_commands(symbol):
    assert give(fault(), symbol, "b") == []


# -- membership changes -----------------------------------------------------------------------------------------------


def test_a_member_that_joins_a_master_group_becomes_master():
    machine = master()
    assert OrderMember("d", MASTER) in change(machine, ("a", "b", "c", "d"), ("a", "b", "c"))
    assert machine.state is MASTER


def test_master_that_joins_promotes_the_group():
    machine = group()
    assert change(machine, ("a", "b", "d"), ("d",))[-1] == GroupTransition(BACKUP, MASTER)


def test_changed_group_without_master_is_backup():
    machine = master()
    assert change(machine, ("d", "e"), ()) == [GroupTransition(MASTER, BACKUP)]


def test_request_of_removed_member_is_ignored():
    machine = group()
    give(machine, Symbol.ASK, "a")
    change(machine, ("b", "c"), ())
    change(machine, ("a", "b", "c"), ())
    give(machine, Symbol.ASK, "b")
    assert give(machine, Symbol.ASK, "c") == []


@pytest.mark.parametrize("make", [made, fault])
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
        transitions = [(e.before, e.after) for e in give(machine, symbol, name) if isinstance(e, GroupTransition)]
        assert transitions == ([(before, machine.state)] if machine.state is not before else [])
