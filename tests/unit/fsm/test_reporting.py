from relevo.fsm.reporting import (
    ClearProblem,
    Incident,
    ProblemLog,
    RaiseProblem,
    internal_error,
    process_limits_report,
    raise_or_clear,
    set_problems,
)
from relevo.model.problem_kinds import IncidentKind, Kind, Level
from relevo.severity import Severity

KIND = Kind.SERVERS_DOWN


def test_problem_is_raised_as_a_warning_if_it_has_a_reason_and_cleared_otherwise():
    assert raise_or_clear(KIND, "a", "timeout") == RaiseProblem(KIND, "a", "timeout", Level.WARNING)
    assert raise_or_clear(KIND, "a", "") == ClearProblem(KIND, "a")
    assert process_limits_report("vrrp", []) == ClearProblem(Kind.PROCESS_LIMITED, "VRRP process")


def test_setting_problems_clears_those_of_all_other_subjects():
    clear = ClearProblem(KIND, keep=frozenset("a"))
    assert set_problems(KIND, {"a": "timeout"}) == [RaiseProblem(KIND, "a", "timeout", Level.WARNING), clear]
    assert set_problems(KIND, {"a": "timeout"}, owners={"a": ("b",)}) == [
        RaiseProblem(KIND, "a", "timeout", owners=("b",)),
        clear,
    ]


def test_problems_and_incidents_are_warnings_and_internal_errors_are_errors():
    assert ProblemLog("", kind=KIND).severity is Incident("", kind=IncidentKind.INTERNAL_ERROR).severity is Severity.WARNING
    expected = Incident("reload: KeyError: 7", severity=Severity.ERROR, kind=IncidentKind.INTERNAL_ERROR)
    assert internal_error("reload", "KeyError: 7") == expected
    assert internal_error("reload", KeyError(7)).severity is Severity.ERROR
