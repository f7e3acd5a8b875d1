"""The output of ``relevo lab``."""

from __future__ import annotations

import errno
import json
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from relevo.cli import lab
from relevo.lab.drill import StepResult
from tests.forked import errno_of
from tests.support.waiting import wait_until
from tests.unit.in_process_daemon import FIRST, following, relevo, service

STEP = "[fd00:6::100]:443: it returns"


def test_ipv6_address_in_a_step_name_is_not_parsed_as_markup(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    class Drill:
        def __init__(self, *_: Any) -> None:
            pass

        def run(self) -> Iterator[StepResult]:
            yield StepResult(STEP, passed=True, measured="after 2 s", seconds=2.0)

    monkeypatch.setattr(lab, "Drill", Drill)
    cluster: Any = None
    outcomes = list(lab._drill(cluster, Console(stderr=True)))
    lab._show(outcomes, details=False)
    printed = capsys.readouterr()
    assert STEP in printed.err
    assert STEP in printed.out


FILE = "@lb1 global_defs {\n@lb1 startup_script /bin/true\n@lb1 }\n" + service(8080, FIRST, check="")


@pytest.mark.parametrize(("passed", "status"), [((True, True), 0), ((True, False), 1)])
def test_drill_fails_if_any_step_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, passed: tuple[bool, ...], status: int
) -> None:
    def run(drill: lab.Drill) -> Iterator[StepResult]:
        drill.cluster.log_file(drill.cluster.topology.directors[1]).write_text("its log")
        ids = [director.config_id for director in drill.cluster.topology.directors]
        return (StepResult("step", ok, f"{ids} at {drill.cluster.speed_up:g}", 0.1234, "a detail") for ok in passed)

    monkeypatch.setattr(lab.Drill, "run", run)
    (file := tmp_path / "file").write_text(FILE)
    words = ("lab", "drill", "--backend", "loopback", file, file)
    as_json = relevo(*words, "-j", "-i", "lb1", "--speed-up", 5, "--keep-logs", tmp_path / "logs")
    step = {"step": "step", "measured": "['lb1', None] at 5", "seconds": 0.123, "detail": "a detail"}
    assert (as_json.status, json.loads(as_json.out)) == (status, [{**step, "passed": ok} for ok in passed])
    assert ("startup_script" in as_json.err, (tmp_path / "logs/director-2.log").read_text()) == (True, "its log")
    for options in ((), ("--details",)):
        as_text = relevo(*words, *options)
        assert (as_text.status, f"{sum(passed)} of 2 steps passed" in as_text.out) == (status, True)
        assert ("a detail" in as_text.out) == bool(options)
        assert "startup_script" not in as_text.err
        assert "Speed-up" not in as_text.err


def test_lab_runs_until_a_signal_removes_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lab.Cluster, "start_director", lambda cluster, director: cluster.run_dir(director).mkdir())
    (file := tmp_path / "file").write_text(FILE)
    with following("lab", file, "--backend", "loopback") as lines:
        wait_until(lambda: "Press Ctrl-C to stop and remove the lab." in lines(), 30)
        run_dir = Path(next(line for line in lines() if line.startswith("relevo status")).split()[-1])
        assert (run_dir.exists(), errno_of(lambda: socket.create_connection((FIRST, 8080)).close())) == (True, 0)
    assert (run_dir.exists(), errno_of(socket.create_connection, (FIRST, 8080))) == (False, errno.ECONNREFUSED)


def test_invalid_options_are_reported_before_the_drill(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lab.Drill, "run", lambda _: iter(()))
    (file := tmp_path / "file").write_text(FILE)
    words = ("lab", "drill", "--backend", "loopback", file)
    assert relevo(*words, "-i", "lb1", "-i", "lb2").status == 2
    ran = relevo(*words, "--keep-logs", file / "logs")
    assert (ran.status, ran.err) == (1, f"relevo: cannot create log directory {file / 'logs'}: Not a directory\n")
