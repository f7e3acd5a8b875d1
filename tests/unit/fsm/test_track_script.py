from relevo.fsm.track_script import ScriptMachine, State, Symbol
from relevo.model import Script, VrrpScript
from tests.unit.fsm.transition_coverage import assert_table_is_covered

COMMAND = Script(("/bin/check",))
GOOD, BAD = "", "exited with status 1"


def script(**changes):
    return VrrpScript(**{"name": "chk", "script": COMMAND, "rise": 2, "fall": 3} | changes)


def new_machine(**changes):
    return ScriptMachine(script(**changes), 0.0)


def after(*results, **changes):
    machine = new_machine(**changes)
    for result in results:
        machine.receive(result, 0.0)
    return machine


def status_after(machine, result, now):
    """Return the new status; ``None`` if there is no change."""
    return machine.up if machine.receive(result, now) else None


def statuses(*results, **changes):
    machine = new_machine(**changes)
    return [status_after(machine, result, 0.0) for result in results]


def test_every_state_is_reachable_and_every_transition_works(monkeypatch):
    reach = {State.UNKNOWN: new_machine, State.UP: lambda: after(GOOD), State.DOWN: lambda: after(BAD)}
    assert_table_is_covered(
        monkeypatch,
        ScriptMachine,
        {State.UNKNOWN},
        reach,
        lambda machine, symbol: machine.receive(GOOD if symbol is Symbol.PASSED else BAD, 0.0),
    )


def test_first_result_applies_immediately():
    assert new_machine().up is None
    assert status_after(new_machine(), GOOD, 1.0) is True
    assert status_after(new_machine(), BAD, 1.0) is False


def test_status_changes_after_rise_successes_or_fall_failures():
    assert statuses(GOOD, BAD, BAD, BAD, BAD) == [True, None, None, False, None]
    assert statuses(BAD, GOOD, GOOD, BAD, BAD, BAD, GOOD, GOOD) == [False, None, True, None, None, False, None, True]


def test_opposite_result_resets_the_count():
    assert statuses(GOOD, BAD, BAD, GOOD, BAD, BAD) == [True, None, None, None, None, None]
    assert statuses(GOOD, BAD, GOOD, BAD, BAD, BAD) == [True, None, None, None, None, False]
    assert statuses(BAD, GOOD, BAD, GOOD) == [False, None, None, None]


def test_init_fail_is_down_until_rise_successes():
    machine = new_machine(init_fail=True)
    assert machine.up is False
    assert statuses(GOOD, GOOD, init_fail=True) == [None, True]


def test_runs_start_every_interval_and_never_overlap():
    machine = new_machine(interval_s=5.0)
    assert (machine.deadline(), machine.last_at, machine.reason) == (0.0, None, "")
    machine.start(0.0)
    assert machine.deadline() is None
    machine.receive(GOOD, 0.2)
    assert machine.deadline() == 5.0
    machine.start(5.0)
    machine.receive(BAD, 17.0)  # longer than the interval
    assert (machine.deadline(), machine.last_at, machine.reason) == (10.0, 17.0, BAD)


def test_changed_settings_keep_status():
    machine = after(GOOD)
    machine.reconfigure(script(fall=2), 3.0)
    assert (machine.up, status_after(machine, BAD, 3.0)) == (True, None)
    assert status_after(machine, BAD, 3.0) is False


def test_reload_runs_command_immediately():
    machine = new_machine(interval_s=60.0)
    machine.start(0.0)
    machine.receive(GOOD, 0.0)
    machine.reconfigure(script(interval_s=60.0), 10.0)
    assert machine.deadline() == 10.0


def test_changed_command_runs_immediately_and_first_success_applies():
    machine = after(BAD, interval_s=60.0)
    machine.start(0.0)
    machine.reconfigure(script(interval_s=60.0, script=Script(("/bin/other",))), 10.0)
    assert (machine.deadline(), machine.up) == (10.0, False)
    assert status_after(machine, GOOD, 10.1) is True


def test_changed_command_needs_fall_failures_of_its_own():
    machine = after(GOOD, BAD, fall=2)
    machine.reconfigure(script(fall=2, script=Script(("/bin/other",))), 10.0)
    assert [status_after(machine, BAD, now) for now in (10.1, 11.1)] == [None, False]
