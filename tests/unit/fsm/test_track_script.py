from relevo.fsm.track_script import ScriptMachine, State, Symbol, Verdict
from relevo.model import Script, VrrpScript
from tests.unit.fsm.transition_coverage import assert_sound, walk

COMMAND = Script(("/bin/check",))
GOOD, BAD = "", "exited with status 1"


def script(**changes):
    return VrrpScript(**{"name": "chk", "script": COMMAND, "rise": 2, "fall": 3} | changes)


def made(**changes):
    return ScriptMachine(script(**changes), 0.0)


def after(*results, **changes):
    machine = made(**changes)
    for result in results:
        machine.receive(result, 0.0)
    return machine


def verdicts(*results, **changes):
    """Return the status reported for each result; ``None`` where there is no change."""
    machine = made(**changes)
    found = [machine.receive(result, 0.0) for result in results]
    return [None if verdict is None else verdict.up for verdict in found]


def test_transition_table_is_consistent():
    assert_sound(ScriptMachine, {State.UNKNOWN}, State)


def test_every_transition_is_exercised(monkeypatch):
    reach = {State.UNKNOWN: made, State.UP: lambda: after(GOOD), State.DOWN: lambda: after(BAD)}
    walk(
        monkeypatch, ScriptMachine, reach, lambda machine, symbol: machine.receive(GOOD if symbol is Symbol.PASSED else BAD, 0.0)
    )


def test_first_result_applies_immediately():
    assert made().up is None
    assert made().receive(GOOD, 1.0) == Verdict(True, "")
    assert made().receive(BAD, 1.0) == Verdict(False, BAD)


def test_status_changes_after_rise_successes_or_fall_failures():
    assert verdicts(GOOD, BAD, BAD, BAD, BAD) == [True, None, None, False, None]
    assert verdicts(BAD, GOOD, GOOD, GOOD) == [False, None, True, None]


def test_opposite_result_resets_the_count():
    assert verdicts(GOOD, BAD, BAD, GOOD, BAD, BAD) == [True, None, None, None, None, None]
    assert verdicts(BAD, GOOD, BAD, GOOD) == [False, None, None, None]


def test_init_fail_is_down_until_rise_successes():
    machine = made(init_fail=True)
    assert machine.up is False
    assert verdicts(GOOD, GOOD, init_fail=True) == [None, True]


def test_runs_start_every_interval_and_never_overlap():
    machine = made(interval_s=5.0)
    assert machine.deadline() == 0.0
    machine.start(0.0)
    assert machine.deadline() is None
    machine.receive(GOOD, 0.2)
    assert machine.deadline() == 5.0
    machine.start(5.0)
    machine.receive(BAD, 17.0)  # longer than the interval
    assert machine.deadline() == 10.0


def test_changed_settings_keep_status():
    machine = after(GOOD)
    machine.reconfigure(script(fall=1), 3.0)
    assert machine.up is True
    assert machine.receive(BAD, 3.0) == Verdict(False, BAD)


def test_reload_runs_command_immediately():
    machine = made(interval_s=60.0)
    machine.start(0.0)
    machine.receive(GOOD, 0.0)
    machine.reconfigure(script(interval_s=60.0), 10.0)
    assert machine.deadline() == 10.0


def test_changed_command_runs_immediately_and_first_result_applies():
    machine = after(GOOD, interval_s=60.0)
    machine.start(0.0)
    machine.reconfigure(script(interval_s=60.0, script=Script(("/bin/other",))), 10.0)
    assert (machine.deadline(), machine.up) == (10.0, True)
    assert machine.receive(BAD, 10.1) == Verdict(False, BAD)
