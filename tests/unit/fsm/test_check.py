import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.fsm.check import CheckMachine, CheckStatus, Probe, ProbeFailed, Result, State, Symbol, Weight
from relevo.model.checks import CheckTiming
from relevo.model.server_states import Failure
from tests.unit.fsm.transition_coverage import assert_table_is_covered
from tests.unit.reasons import because

PASSED = Result()
REFUSED = Result(Failure.CONNECTION_REFUSED)
NO_PORT = Result.not_run("no port")
REASON = "connection refused"


def timing(*, retry=2, alpha=False, rise=1):
    return CheckTiming(delay_loop_s=10.0, retry=retry, delay_before_retry_s=3.0, warmup_s=0.0, alpha=alpha, rise=rise)


def probe(machine, result, now):
    """Run a probe that starts and finishes at ``now``."""
    assert machine.expire(now) == [Probe()]
    assert machine.deadline() is None, "no second probe while one runs"
    return machine.receive(result, now)


def after(*results, **changes):
    machine = CheckMachine(timing(**changes), 0.0)
    for result in results:
        probe(machine, result, machine.deadline())
    return machine


BUILDERS = {
    State.UNPROVEN_UP: lambda: CheckMachine(timing(), 0.0),
    State.UNPROVEN_DOWN: lambda: CheckMachine(timing(alpha=True), 0.0),
    State.UP: lambda: after(PASSED),
    State.RETRYING: lambda: after(PASSED, REFUSED),
    State.DOWN: lambda: after(REFUSED),
}


def feed(machine, symbol):
    if symbol is Symbol.DUE:
        machine._due = 50.0
        return machine.expire(50.0)
    return machine.receive({Symbol.PASSED: PASSED, Symbol.FAILED: REFUSED, Symbol.NOT_RUN: NO_PORT}[symbol], 50.0)


def test_every_state_is_reachable_and_every_transition_works(monkeypatch):
    assert_table_is_covered(monkeypatch, CheckMachine, {State.UNPROVEN_UP, State.UNPROVEN_DOWN}, BUILDERS, feed)


def test_local_network_failure_is_retried_after_a_second():
    no_route = Result(Failure.UNREACHABLE, "Network is unreachable", local=True)
    machine = after(PASSED, *[no_route] * 3)
    assert (machine.state, machine.deadline()) == (State.DOWN, 10 + 3 + 3 + 1)
    probe(machine, no_route, machine.deadline())
    assert machine.deadline() == 18
    probe(machine, REFUSED, machine.deadline())
    assert machine.deadline() == 28, "a failure at the server uses delay_loop"


@pytest.mark.parametrize("state", State)
def test_probe_not_run_changes_nothing_and_is_retried_soon(state):
    machine = BUILDERS[state]()
    known = (machine.state, machine.failures, machine.last)
    for now in range(50, 55):
        assert probe(machine, NO_PORT, now) == []
        assert ((machine.state, machine.failures, machine.last), machine.deadline()) == (known, now + 1)
        assert machine.not_run_result == Result(Failure.LOCAL_ERROR, "no port", local=True, asked=False)
    probe(machine, PASSED, 55)
    assert machine.not_run_result is None


@pytest.mark.parametrize("state", State)
def test_up_follows_from_the_state(state):
    assert BUILDERS[state]().up is (state in (State.UNPROVEN_UP, State.UP, State.RETRYING))
    assert BUILDERS[state]().is_unproven is (state in (State.UNPROVEN_UP, State.UNPROVEN_DOWN))


def test_the_first_probe_starts_at_the_given_time():
    machine = CheckMachine(timing(), 4.5)
    assert machine.deadline() == machine.since == 4.5
    assert (machine.failures, machine.last_at, machine.not_run_result) == (0, None, None)
    assert machine.expire(4.4) == []
    assert (probe(machine, PASSED, 4.5), machine.state, machine.deadline()) == ([], State.UP, 14.5)


def test_without_alpha_first_failure_marks_server_down():
    machine = CheckMachine(timing(retry=5), 0.0)
    assert machine.up
    assert probe(machine, REFUSED, 0.0) == [CheckStatus(False, because(REASON))]
    assert not machine.up
    assert machine.deadline() == 10.0


def test_with_alpha_server_is_down_until_first_success():
    machine = CheckMachine(timing(alpha=True), 0.0)
    assert not machine.up
    assert probe(machine, REFUSED, 0.0) == [CheckStatus(False, because(REASON))]
    assert probe(machine, REFUSED, 10.0) == [ProbeFailed(2, because(REASON))]
    assert probe(machine, PASSED, 20.0) == [CheckStatus(True, because(""))]
    assert machine.up


def test_server_goes_down_after_retries_spaced_by_delay_before_retry():
    machine = after(PASSED, retry=2)
    assert probe(machine, REFUSED, 10.0) == [ProbeFailed(1, because(REASON))]
    assert machine.deadline() == 13.0
    assert probe(machine, Result(Failure.STATUS, "500"), 13.0) == [ProbeFailed(2, because("status: 500"))]
    assert machine.up
    assert machine.deadline() == 16.0
    assert probe(machine, REFUSED, 16.0) == [CheckStatus(False, because(REASON))]
    assert machine.deadline() == 26.0
    assert machine.failures == 3


def test_success_resets_failure_count():
    machine = after(PASSED, REFUSED, REFUSED, PASSED)
    assert machine.failures == 0
    assert probe(machine, REFUSED, 50.0) == [ProbeFailed(1, because(REASON))]


def test_one_success_marks_server_up_and_uses_delay_loop():
    machine = after(REFUSED, REFUSED)
    assert probe(machine, PASSED, 20.0) == [CheckStatus(True, because(""))]
    assert (machine.state, machine.deadline(), machine.failures) == (State.UP, 30.0, 0)


@pytest.mark.parametrize(("up", "state"), [(True, State.UP), (False, State.DOWN)])
def test_status_is_kept_across_reload(up, state):
    assert CheckMachine(timing(), 0.0, up=up).state is state
    assert CheckMachine(timing(alpha=True), 0.0, up=up).state is state


def test_new_timing_applies_from_the_next_probe():
    machine = after(PASSED)
    machine.reconfigure(timing(retry=0), 4.0)
    assert probe(machine, REFUSED, 4.0) == [CheckStatus(False, because(REASON))]


def test_retries_apply_immediately_to_status_kept_across_reload():
    machine = CheckMachine(timing(), 0.0, up=True)
    assert probe(machine, REFUSED, 0.0) == [ProbeFailed(1, because(REASON))]


def test_since_is_time_of_last_status_change():
    machine = after(PASSED, PASSED)
    assert machine.since == 0.0
    for now in (20.0, 23.0, 26.0, 36.0):
        probe(machine, REFUSED, now)
    assert machine.since == 26.0
    assert (machine.last, machine.last_at) == (REFUSED, 36.0)


@pytest.mark.parametrize(
    ("result", "passed", "reason"),
    [
        (Result(), True, ""),
        (Result(detail="200 OK"), True, ""),
        (Result(Failure.TIMEOUT), False, "timeout"),
        (Result(Failure.DIGEST, "got abc"), False, "digest: got abc"),
    ],
)
def test_a_result_formats_its_failure(result, passed, reason):
    assert (result.passed, str(result.reason or "")) == (passed, reason)


@pytest.mark.parametrize(("declared", "percent", "weight"), [(200, 50, 100), (199, 100, 199), (3, 1, 1), (3, 0, 0), (0, 50, 0)])
def test_percentage_is_rounded_down_but_not_to_0(declared, percent, weight):
    assert declared + Weight(percent, percent=True).delta(declared) == weight


@pytest.mark.parametrize(
    ("result", "failures", "state", "counted"),
    [(PASSED, 0, State.UP, 0), (PASSED, 2, State.RETRYING, 2), (REFUSED, 0, State.DOWN, 1)],
)
def test_restored_check_continues_from_the_last_result(result, failures, state, counted):
    machine = CheckMachine(timing(), 4.5)
    machine.restore(result, failures, 3.0)
    assert (machine.state, machine.failures, machine.last, machine.last_at, machine.since) == (state, counted, result, 3.0, 3.0)
    assert machine.deadline() == 4.5


@given(st.booleans(), st.integers(0, 4), st.lists(st.booleans(), max_size=40))
def test_status_matches_model_for_random_results(alpha, retry, outcomes):
    machine = CheckMachine(timing(alpha=alpha, retry=retry), 0.0)
    up, row, has_result = not alpha, 0, False
    for good in outcomes:
        now = machine.deadline()
        effects = probe(machine, PASSED if good else REFUSED, now)
        row = 0 if good else row + 1
        was, up = up, good or (up and has_result and row <= retry)
        first_and_down, has_result = not has_result and not up, True
        assert machine.up is up
        assert [e.up for e in effects if isinstance(e, CheckStatus)] == ([up] if up is not was or first_and_down else [])
        assert machine.deadline() == now + (3.0 if machine.state is State.RETRYING else 10.0)


def test_rise_needs_consecutive_passes():
    machine = after(REFUSED, PASSED, PASSED, REFUSED, PASSED, NO_PORT, PASSED, rise=3)
    assert (machine.up, str(machine.reason)) == (False, "recovering, 2 of 3 checks passed")
    assert probe(machine, PASSED, machine.deadline()) == [CheckStatus(up=True, reason=None)]
    assert machine.reason is None


def test_rise_does_not_delay_the_first_result_or_a_retry():
    assert after(PASSED, alpha=True, rise=3).state is State.UP
    assert after(PASSED, REFUSED, PASSED, rise=3).state is State.UP


def test_wrong_role_is_not_retried():
    assert after(PASSED, Result(Failure.WRONG_ROLE)).state is State.DOWN
