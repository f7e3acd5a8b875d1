"""Every warning is also reported outside the log."""

import pytest

from relevo.model.problem_kinds import IncidentKind, Kind
from tests.list_warning_sites import UNREPORTED, all_sites, warning_sites

HEAD = "from relevo.severity import Severity\n"


def test_every_warning_is_a_problem_or_incident_and_every_kind_is_used():
    listed = all_sites()
    assert [site.at for site in listed if site.mechanism == UNREPORTED] == [], "see relevo.fsm.reporting"
    # The kinds for a service and for an address conflict are chosen before the problem is created.
    used = {kind for site in listed for kind in site.kinds} | {Kind.SERVICE_ON_SORRY_SERVER, Kind.ADDRESS_CONFLICT}
    assert {*Kind, *IncidentKind} - used == set()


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
def test_log_only_warning_is_detected(statement):
    assert {site.mechanism for site in warning_sites("daemon/new.py", HEAD + statement)} == {UNREPORTED}
