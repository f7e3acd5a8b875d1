"""Compare Relevo's SNMP tables of virtual and real servers with keepalived's, which need IPVS, in a user-mode kernel."""

from __future__ import annotations

import pytest

from tests.conftest import program
from tests.support.kernel import PYTEST, CommandResult

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.usefixtures("modprobe")]


@pytest.mark.uml(*PYTEST, "tests/interop/test_snmp_vs_keepalived.py::test_server_variables_and_traps_match_keepalived")
def test_server_variables_and_traps_match_keepalived_on_ipvs(ran: CommandResult) -> None:
    program("snmpd")
    assert ran.status == 0, ran.output[-12_000:]
    assert "1 passed" in ran.output, ran.output[-6000:]
