"""No warning goes to the log alone."""

import pytest

from relevo.model.problems import Kind, Mishap
from tests.list_warning_sites import UNTOLD, everywhere, places

HEAD = "from relevo.severity import Severity\n"


def test_each_warning_is_a_condition_or_an_incident_and_each_kind_is_said_somewhere():
    listed = everywhere()
    assert [place.at for place in listed if place.way == UNTOLD] == [], "see relevo.fsm.reporting"
    # The kinds of a service, and of a rival, are chosen before the condition is made.
    said = {kind for place in listed for kind in place.kinds} | {Kind.SERVICE_ON_SORRY_SERVER, Kind.ADDRESS_TAKEN}
    assert {*Kind, *Mishap} - said == set()


@pytest.mark.parametrize(
    "statement",
    [
        'self.daemon.log("no room", Severity.WARNING)',
        'effects.append(Log("no room", Severity.INFO if meant else Severity.ERROR))',
        "complain = partial(daemon.log, severity=Severity.ERROR)",
        'daemon.log("no room", 4)',
        'Log("no room", Severity(4))',
        'Log(f"({name}) WARNING - no room")',
        'sys.stderr.write("no room")',
    ],
)
def test_a_warning_for_the_log_alone_is_found(statement):
    assert {place.way for place in places("daemon/new.py", HEAD + statement)} == {UNTOLD}
