import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.fsm.fault_kinds import Fault, FaultKind
from relevo.fsm.tracker_weights import TrackingResult, evaluate, tracker_effect
from relevo.model import Tracked, TrackerKind

INTERFACE, SCRIPT, FILE, PROCESS, SERVICE, BFD = TrackerKind
UP, DOWN = 1, 0


def evaluate_scripts(*tracked, values=None, priority=100):
    """Evaluate tracked scripts, given as (name, weight, reverse); ``values`` maps their names to their values."""
    known = values or {}
    return evaluate(priority, [Tracked(SCRIPT, *item) for item in tracked], lambda each: known.get(each.name))


def failed(name):
    return Fault(FaultKind.SCRIPT_FAILED, name)


@pytest.mark.parametrize(
    ("kind", "down", "up"),
    [
        (INTERFACE, FaultKind.INTERFACE_DOWN, FaultKind.INTERFACE_UP),
        (SCRIPT, FaultKind.SCRIPT_FAILED, FaultKind.SCRIPT_SUCCEEDED),
        (PROCESS, FaultKind.PROCESS_MISSING, FaultKind.PROCESS_RUNNING),
        (SERVICE, FaultKind.VIRTUAL_SERVER_DOWN, FaultKind.VIRTUAL_SERVER_UP),
        (BFD, FaultKind.BFD_DOWN, FaultKind.BFD_UP),
    ],
)
def test_unweighted_tracker_faults_when_down_or_when_up_if_reversed(kind, down, up):
    assert tracker_effect(Tracked(kind, "x"), DOWN).fault == Fault(down, "x")
    assert tracker_effect(Tracked(kind, "x"), UP).fault is None
    assert tracker_effect(Tracked(kind, "x", 0, True), UP).fault == Fault(up, "x")
    assert tracker_effect(Tracked(kind, "x", 0, True), DOWN).fault is None


def test_each_tracker_adds_one_fault():
    found = evaluate_scripts(("a",), ("b",), ("a",), values={"a": DOWN, "b": DOWN})
    assert (found.faults, found.priority) == ((failed("a"), failed("b")), 100)


# keepalived adds the weight (negated if reversed): a positive one while the tracker is up, a negative one while it is down.
@pytest.mark.parametrize(
    ("weight", "reverse", "value", "priority"),
    [
        (20, False, UP, 120),
        (1, False, UP, 101),
        (20, False, DOWN, 100),
        (-20, False, UP, 100),
        (-20, False, DOWN, 80),
        (20, True, UP, 80),
        (20, True, DOWN, 100),
        (-20, True, UP, 100),
        (-20, True, DOWN, 120),
    ],
)
def test_positive_weight_applies_while_up_and_negative_while_down(weight, reverse, value, priority):
    assert evaluate_scripts(("x", weight, reverse), values={"x": value}) == TrackingResult((), priority, (value == UP) is reverse)


@pytest.mark.parametrize("kind", TrackerKind)
@pytest.mark.parametrize("weight", [0, 20, -20])
def test_unknown_value_changes_nothing(kind, weight):
    found = tracker_effect(Tracked(kind, "x", weight), None)
    assert (found.weight, found.fault, found.fails) == (0, None, False)


@pytest.mark.parametrize(
    ("weight", "reverse", "number", "contribution", "fault"),
    [
        (1, False, 30, 30, False),
        (-2, False, 10, -20, False),
        (2, True, 10, -20, False),
        (1, False, 5000, 253, False),
        (1, False, -253, -253, False),
        (1, False, -254, 0, True),
        (127, True, 2, 0, True),
        (-1, False, 2**31, 0, True),
        (0, False, 0, 0, False),
        (0, False, 7, 0, True),
        (0, True, 0, 0, True),
        (0, True, -3, 0, False),
    ],
)
def test_file_adds_its_number_times_the_weight(weight, reverse, number, contribution, fault):
    found = tracker_effect(Tracked(FILE, "mode", weight, reverse), number)
    assert (found.weight, found.fault) == (contribution, Fault(FaultKind.FILE, "mode") if fault else None)


@pytest.mark.parametrize(("weight", "value", "priority"), [(-253, DOWN, 1), (253, UP, 254)])
def test_the_effective_priority_stays_in_1_to_254(weight, value, priority):
    assert evaluate_scripts(("x", weight), values={"x": value}).priority == priority


def test_an_owner_keeps_its_priority():
    assert evaluate_scripts(("x", -50), values={"x": DOWN}, priority=255).priority == 255


def test_one_tracker_can_add_both_weight_and_fault():
    assert evaluate_scripts(("x", 0), ("x", -10), values={"x": DOWN}) == TrackingResult((failed("x"),), 90, failing=True)


@given(st.integers(1, 255), st.lists(st.tuples(st.integers(-253, 253), st.booleans(), st.sampled_from((UP, DOWN, None)))))
def test_priority_is_sum_of_active_weights(base, sources):
    tracked = [(str(number), weight, reverse) for number, (weight, reverse, _) in enumerate(sources)]
    found = evaluate_scripts(*tracked, values={str(n): value for n, (*_, value) in enumerate(sources)}, priority=base)
    total = base
    for weight, reverse, value in sources:
        if value is not None and (weight > 0) == bool(value):
            total += -weight if reverse else weight
    assert found.priority == (255 if base == 255 else max(1, min(254, total)))


@pytest.mark.parametrize(("number", "failing"), [(-3, True), (0, False), (3, False), (None, False)])
def test_a_file_fails_while_it_lowers_the_priority(number, failing):
    assert evaluate(100, [Tracked(TrackerKind.FILE, "f", 10)], lambda _: number).failing is failing
