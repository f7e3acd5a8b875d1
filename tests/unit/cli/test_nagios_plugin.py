"""``relevo status --plugin`` has the exit statuses and the first line of a monitoring plugin."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from relevo.cli.nagios_plugin import report
from relevo.model.snapshot import Snapshot, WorkerSnapshot
from tests.unit.observe.snapshots import DOWN, NOW, REFUSED, STUCK, node, server, service


def reported(snapshot: Snapshot, capsys: pytest.CaptureFixture[str]) -> tuple[object, list[str]]:
    with pytest.raises(SystemExit) as end:
        report(lambda: snapshot)
    return end.value.code, capsys.readouterr().out.splitlines()


def test_the_worst_level_is_the_exit_status_and_further_problems_have_their_own_lines(capsys):
    assert reported(node(), capsys)[0] == 0
    assert reported(node(mail=STUCK), capsys)[0] == 1
    code, (first, second) = reported(node(service(), mail=STUCK), capsys)
    assert (code, second) == (2, "WARNING mails cannot be delivered: 3 queued: connection refused")
    assert first == (
        "RELEVO CRITICAL - TCP 192.0.2.80:80 is down: no real servers (and 1 more) | "
        "problems=2;;;0 masters=1;;;0;1 services_up=0;;;0;1 servers_up=0;;;0;0 active=0;;;0 connections=0c"
    )


def test_server_output_cannot_inject_performance_data_or_long_output(capsys):
    hostile = DOWN | {"checks": (replace(REFUSED, last_result="no | masters=9\nRELEVO OK " * 100),)}
    services = [service(server(number, **hostile), up=False, address=f"192.0.2.{number}") for number in range(1, 200)]
    _, lines = reported(node(*services), capsys)
    assert "masters=9" in lines[0]
    assert "".join(lines).count("|") == 1
    assert not any(line.startswith("RELEVO") for line in lines[1:])
    assert [len(line) for line in (lines[0].partition(" (and ")[0], *lines[1:])] == [321] + [312] * 9


def test_values_of_an_unresponsive_process_are_omitted(capsys):
    silent = WorkerSnapshot(role="balancer", pid=1, restarts=0, since_at=NOW, answered=False)
    code, lines = reported(replace(node(), workers=(*node().workers, silent)), capsys)
    assert (code, lines[0].split(" | ")[1]) == (2, "problems=1;;;0")


@pytest.mark.parametrize("words", ["", "-j", "-L", "--no-such-option", "two names"])
def test_every_error_exits_3_unknown(words: str, tmp_path: Path) -> None:
    argv = [sys.executable, "-m", "relevo", "status", "--plugin", "--run-dir", str(tmp_path), *words.split()]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (3, "")
    assert re.fullmatch(r"RELEVO UNKNOWN - [^|\n]+\n", done.stdout)
