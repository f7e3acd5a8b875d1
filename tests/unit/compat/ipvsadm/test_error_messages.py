"""``relevo-ipvsadm`` prints ipvsadm's own message when a daemon's data plane rejects a change."""

from __future__ import annotations

import io
from pathlib import Path
from typing import Any

import pytest

from relevo.api.schema import TableAnswer, TableView
from relevo.compat.ipvsadm import daemon_table
from relevo.compat.ipvsadm.program import Program
from relevo.model.service_table import PlaneSettings
from relevo.planes.refusals import Kind, Refusal

SERVICE, SERVER = "-t 192.0.2.1:80", "-r 10.0.0.1:80"
INVALID = "Invalid operation.  Possibly wrong module version, address not unicast, ..."


def printed(monkeypatch: pytest.MonkeyPatch, line: str, answer: TableAnswer) -> str:
    def ask(_run_dir: Path, request: Any) -> TableAnswer:
        return answer if request.operations else TableAnswer([], table=TableView([], PlaneSettings()))

    monkeypatch.setattr(daemon_table, "send_request", ask)
    errors = io.StringIO()
    assert Program(lambda: daemon_table.DaemonTable(Path()), io.StringIO(), io.StringIO(), errors).run(line.split())
    return errors.getvalue().rstrip("\n")


@pytest.mark.parametrize(
    ("line", "kind", "text"),
    [
        (f"-A {SERVICE}", Kind.SERVICE_EXISTS, "Service already exists"),
        (f"-E {SERVICE}", Kind.NO_SERVICE, "No such service"),
        (f"-A {SERVICE} -s nonsense", Kind.NO_SCHEDULER, "Scheduler or persistence engine not found"),
        (f"-a {SERVICE} {SERVER}", Kind.DESTINATION_EXISTS, "Destination already exists"),
        (f"-a {SERVICE} {SERVER}", Kind.UNDEFINED_SERVICE, "Service not defined"),
        (f"-d {SERVICE} {SERVER}", Kind.NO_DESTINATION, "No such destination"),
        (f"-A {SERVICE}", Kind.TOO_MANY_SERVICES, INVALID),
    ],
)
def test_error_kind_selects_the_ipvsadm_message(monkeypatch: pytest.MonkeyPatch, line: str, kind: Kind, text: str) -> None:
    assert printed(monkeypatch, line, TableAnswer(["in words that may change"], kinds=[kind])) == text


def test_unknown_error_kind_is_an_invalid_operation(monkeypatch: pytest.MonkeyPatch) -> None:
    kinds = ["a kind of a later release"]
    answer = TableAnswer([str(Refusal(Kind.SERVICE_EXISTS))], kinds=kinds)
    assert printed(monkeypatch, f"-A {SERVICE}", answer) == INVALID
