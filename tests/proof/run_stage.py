"""Runs one stage within its time limit, and derives its result from the exit statuses and the JUnit reports of pytest."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

import msgspec
from pytest import ExitCode

from tests.proof import record
from tests.proof.inputs import WorkingTree
from tests.proof.record import KnownDifferences, Outcome, Result
from tests.proof.stages import Run, Stage

LIMIT_S: Final = 30 * 60
CLEANUP_S: Final = 30
"""The time that an interrupted pytest gets to stop its daemons and remove their namespaces."""


def run_stage(stage: Stage, result: Result, limit_s: float = LIMIT_S) -> None:
    """Complete and store ``result``. It is first stored as failed, which remains true if this process is killed."""
    record.store(stage.name, result)
    begun = time.monotonic()
    statuses = []
    try:
        for number, step in enumerate(stage.steps, 1):
            statuses += run_step(f"{stage.name}.{number}", step, result, begun + limit_s, in_background=stage.in_background)
        result.outcome, result.reason = evaluate(stage, result, statuses)
    except subprocess.TimeoutExpired:
        result.reason = f"not finished after {limit_s / 60:.0f} minutes"
    finally:
        result.seconds = time.monotonic() - begun
        record.store(stage.name, result)


def run_step(name: str, runs: Sequence[Run], result: Result, deadline: float, *, in_background: bool) -> list[int]:
    """Start all runs at once, add their reports to ``result``, and return their exit statuses."""
    with contextlib.ExitStack() as stack:
        processes = []
        for number, arguments in enumerate(runs, 1):
            report = record.DIRECTORY / f"{name}.{number}.xml"
            report.unlink(missing_ok=True)
            stack.callback(add_report, result, report)
            process = stack.enter_context(running_pytest([f"--junitxml={report}", *arguments], result.seed))
            if in_background:
                lower_priority(process.pid)
            processes.append(process)
        return [process.wait(deadline - time.monotonic()) for process in processes]


@contextlib.contextmanager
def running_pytest(arguments: Sequence[str], seed: int) -> Iterator[subprocess.Popen[bytes]]:
    environment = {**os.environ, "RELEVO_FULL": "1", "RELEVO_FRESH": str(seed), "PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin"}
    environment.pop("PYTEST_ADDOPTS", None)  # it could deselect tests
    command = [sys.executable, "-m", "pytest", "-q", "--durations=8", "-o", "junit_family=xunit1", *arguments]
    command = ["env", "--default-signal=INT", *command]  # a background job of a shell ignores SIGINT
    process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, start_new_session=True)
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(process.pid, signal.SIGINT)
            process.wait(CLEANUP_S)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def lower_priority(pid: int) -> None:
    """With autogroups, the kernel first divides the CPU time among sessions, whatever their processes' policy (sched(7))."""
    os.sched_setscheduler(pid, os.SCHED_IDLE, os.sched_param(0))
    with contextlib.suppress(FileNotFoundError):  # the kernel has no autogroups
        Path(f"/proc/{pid}/autogroup").write_text("19")


def add_report(result: Result, report: Path) -> None:
    if not report.exists():
        return
    for case in ElementTree.parse(report).iterfind(".//testcase[@name]"):
        file, skip = case.get("file"), case.find("skipped")
        reasons = [each.attrib["value"] for each in case.iterfind(".//property[@name='skipped']")]  # of a nested pytest run
        if case.find("failure") is not None or case.find("error") is not None:
            result.failed.append(f"{file}::{case.get('name')}")
        elif skip is None:
            result.passed += 1
        elif skip.get("type") == "pytest.xfail":
            result.expected_failures += 1
        else:  # for a skipped module, only the text has the reason
            reasons.append(f"{file}: {skip.get('message') if skip.get('type') else skip.text}")
        for reason in reasons:
            result.skipped[reason] = result.skipped.get(reason, 0) + 1
        for each in case.iterfind(".//property[@name='note']"):
            result.notes.append(f"{case.get('name')}: {each.get('value')}")
        for each in case.iterfind(".//property[@name='known_differences']"):
            result.known_differences.append(msgspec.json.decode(each.attrib["value"], type=KnownDifferences))


def evaluate(stage: Stage, result: Result, statuses: Sequence[int]) -> tuple[Outcome, str]:
    if result.failed:
        return Outcome.FAILED, f"{len(result.failed)} of {len(result.failed) + result.passed} tests"
    # One run of a stage may be empty: a part need not contain a test that is marked "alone".
    if errors := [status for status in statuses if status not in (ExitCode.OK, ExitCode.NO_TESTS_COLLECTED)]:
        return Outcome.FAILED, f"pytest exited with status {errors[0]}"
    if WorkingTree().fingerprint(stage) != result.fingerprint:
        return Outcome.FAILED, "the product or the tests changed during the stage"
    if result.passed or result.expected_failures:
        return Outcome.PASSED, f"{result.passed} tests"
    return (Outcome.SKIPPED, "no test ran") if result.skipped else (Outcome.FAILED, "no test was collected")
