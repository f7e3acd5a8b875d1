"""Notify scripts: start in order per subject, with a bounded delay, with unchanged arguments, and never through a shell."""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import time
from pathlib import Path
from typing import Any

import pytest

from relevo.alerts import notify_scripts
from relevo.alerts.notify_scripts import Notifier
from relevo.host.files.path_security import insecure_reason
from relevo.host.processes import run_command
from relevo.model import GlobalDefs, Script
from relevo.model.configuration import TimeoutAction
from tests.processes import ROOT_ONLY, alive, assert_exit, write_script
from tests.support.waiting import async_wait_until
from tests.unit.fake_reporter import FakeReporter

SCRIPT_USER = {"script_user": "root"} if os.geteuid() == 0 else {}
"""Scripts run as the user that runs the tests."""
TERMINATE = {"script_timeout_action": TimeoutAction.TERMINATE}


@pytest.fixture(autouse=True)
def long_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    """The order of the scripts must not depend on the load of the host. Tests of the delay set their own value."""
    monkeypatch.setattr(notify_scripts, "MAX_DELAY_S", 30.0)


def script(directory: Path, name: str, body: str) -> Script:
    return Script((write_script(directory / name, body),))


def new_notifier(reports: FakeReporter, **globals_: Any) -> Notifier:
    notifier = Notifier(reports)
    notifier.configure(GlobalDefs(**(SCRIPT_USER | globals_)))
    return notifier


def run(*jobs: tuple[Script | None, tuple[str, ...]], limit_s: float = 5.0, **globals_: object) -> tuple[Notifier, list[str]]:
    """Run scripts to completion; return the notifier and its log lines."""
    lines = FakeReporter()

    async def work() -> Notifier:
        notifier = new_notifier(lines, **globals_)
        for one, arguments in jobs:
            notifier.run("VI_1", one, *arguments)
        await notifier.flush(limit_s)
        return notifier

    return asyncio.run(work()), [line.removeprefix("VI_1 has a failed notify script: ") for line in lines]


def test_scripts_of_one_subject_run_sequentially_in_event_order(tmp_path: Path) -> None:
    log = tmp_path / "log"
    slow = script(tmp_path, "slow", f"sleep 0.15; echo slow $1 >> {log}")
    fast = script(tmp_path, "fast", f"echo fast $1 >> {log}")
    notifier, lines = run((slow, ("1",)), (fast, ("2",)), (slow, ("3",)), (fast, ("4",)))
    assert log.read_text().split("\n") == ["slow 1", "fast 2", "slow 3", "fast 4", ""]
    assert (notifier.failed, lines) == (0, [])


async def test_scripts_of_different_subjects_run_concurrently(tmp_path: Path) -> None:
    """Each script waits until all of them are running."""
    meet = script(
        tmp_path,
        "meet",
        f"touch {tmp_path}/$1; until [ -e {tmp_path}/a -a -e {tmp_path}/b -a -e {tmp_path}/c ]; do sleep 0.01; done",
    )
    notifier = new_notifier(FakeReporter(), script_timeout_s=10)
    for name in "abc":
        notifier.run(name, meet, name)
    await notifier.flush(10.0)
    assert notifier.failed == 0


def test_missing_script_is_ignored() -> None:
    notifier, lines = run((None, ("a",)))
    assert (notifier.failed, lines) == (0, [])


def test_arguments_are_appended_unchanged(tmp_path: Path) -> None:
    out = tmp_path / "out"
    own = script(tmp_path, "odd; name $(x) &", f"printf '%s\\n' \"$@\" > {out}")
    hostile = ("$(touch pwned)", "; touch pwned", "`touch pwned`", "a b", "", "*", "'\"\\", "| cat", "é\n2", "--help", "&&")
    run((Script((*own.argv, "first", "with space")), hostile))
    assert out.read_text() == "".join(f"{a}\n" for a in ("first", "with space", *hostile))
    assert not list(tmp_path.glob("**/pwned"))
    assert not Path("pwned").exists()


def test_script_has_empty_stdin_and_output_is_discarded(tmp_path: Path) -> None:
    out = tmp_path / "out"
    noisy = script(tmp_path, "noisy", f"cat > {out}; yes | head -c 300000; yes | head -c 300000 >&2; echo done >> {out}")
    notifier, _ = run((noisy, ()))
    assert out.read_text() == "done\n"
    assert notifier.failed == 0


def test_log_gives_reason_for_script_failure(tmp_path: Path) -> None:
    failing = script(tmp_path, "failing", "exit 3")
    dying = script(tmp_path, "dying", "kill -KILL $$")
    not_executable = script(tmp_path, "plain", "exit 0")
    Path(not_executable.argv[0]).chmod(0o644)
    no_vrrp_daemon = script(tmp_path, "no-program", "")
    Path(no_vrrp_daemon.argv[0]).write_bytes(b"no program\0")
    missing = Script((str(tmp_path / "missing"),))
    null = Script((str(tmp_path / "fail\0ing"),))
    good = script(tmp_path, "good", "exit 0")
    notifier, lines = run(*((s, ()) for s in (failing, dying, not_executable, no_vrrp_daemon, missing, null, good)))
    assert lines == [
        f"script {tmp_path}/failing: exited with status 3",
        f"script {tmp_path}/dying: killed by signal 9",
        f"script {tmp_path}/plain: not run: Permission denied",
        f"script {tmp_path}/no-program: not run: Exec format error",
        f"script {tmp_path}/missing: not run: No such file or directory",
        f"script {tmp_path}/fail\0ing: not run: embedded null byte",
    ]
    assert notifier.failed == 6


def test_timed_out_script_is_killed_with_children_and_next_one_runs(tmp_path: Path) -> None:
    pids, out = tmp_path / "pids", tmp_path / "out"
    hanging = script(tmp_path, "hanging", f"sleep 60 & echo $! $$ > {pids}; wait")
    after = script(tmp_path, "after", f"echo ran > {out}")
    notifier, lines = run((hanging, ()), (after, ()), script_timeout_s=0.2, **TERMINATE)
    assert lines == [f"script {tmp_path}/hanging: timed out after 0.2 s and was killed"]
    assert notifier.failed == 1
    assert out.read_text() == "ran\n"
    assert_exit(*map(int, pids.read_text().split()), within_s=5.0)


def test_background_process_of_script_keeps_running(tmp_path: Path) -> None:
    pid = tmp_path / "pid"
    starter = script(tmp_path, "starter", f"sleep 30 & echo $! > {pid}")
    notifier, _ = run((starter, ()))
    assert notifier.failed == 0
    assert alive(int(pid.read_text()))
    os.kill(int(pid.read_text()), signal.SIGKILL)


def test_flush_returns_at_its_timeout_and_terminates_the_script(tmp_path: Path) -> None:
    pid = tmp_path / "pid"
    hanging = script(tmp_path, "hanging", f"echo $$ > {pid}; exec sleep 60")
    after = script(tmp_path, "after", "exit 0")
    started = time.monotonic()
    notifier, lines = run((hanging, ()), (after, ()), limit_s=0.3)
    assert time.monotonic() - started < 1.7
    assert notifier.failed == 2
    assert lines == [
        f"script {tmp_path}/hanging: terminated: still running when the daemon stopped",
        f"script {tmp_path}/after: not run: the daemon is stopping",
    ]
    assert_exit(int(pid.read_text()), within_s=1.0)


def test_scripts_beyond_the_queue_limit_are_dropped_and_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notify_scripts, "MAX_QUEUED", 3)
    one = script(tmp_path, "one", "exit 0")
    notifier, lines = run(*((one, ()) for _ in range(5)))
    assert notifier.failed == 2
    assert lines == [f"script {tmp_path}/one: not run: the queue is full (3 scripts)"] * 2


async def test_idle_notifier_runs_next_script(tmp_path: Path) -> None:
    out = tmp_path / "out"
    one = script(tmp_path, "one", f"echo $1 >> {out}")
    notifier = new_notifier(FakeReporter())
    for number in range(3):
        notifier.run("VI_1", one, str(number))
        await notifier.flush(5.0)
    assert out.read_text() == "0\n1\n2\n"


# -- scripts that do not end -----------------------------------------------------------------------------------------------


class Endless:
    """A notifier with a script that never ends, and one that ends at once. Both record their calls."""

    def __init__(self, directory: Path, **settings: object) -> None:
        self._pids, self._calls = directory / "pids", directory / "calls"
        self._pids.touch()
        self._calls.touch()
        self.endless = script(directory, "endless", f"echo $$ >> {self._pids}; exec sleep 60")
        self.fast = script(directory, "fast", f"echo $1 >> {self._calls}")
        self.reports = FakeReporter()
        self.notifier = new_notifier(self.reports, **settings)

    def enter_state(self, subject: str, state_script: Script, *arguments: str, urgent: bool = False) -> None:
        self.notifier.begin_state(subject)
        self.notifier.run(subject, state_script, *arguments, urgent=urgent)

    def pids(self) -> list[int]:
        return list(map(int, self._pids.read_text().split()))

    def calls(self) -> list[str]:
        return self._calls.read_text().split()


@pytest.fixture
def short_delay(long_delay: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notify_scripts, "MAX_DELAY_S", 0.2)


@pytest.mark.usefixtures("short_delay")
@pytest.mark.parametrize("urgent", [False, True])
async def test_running_script_delays_the_next_only_briefly_and_keeps_running(tmp_path: Path, urgent: bool) -> None:
    rig = Endless(tmp_path)
    rig.enter_state("VI_1", rig.endless, urgent=urgent)
    rig.notifier.run("VI_1", rig.fast, "MASTER", urgent=urgent)
    await async_wait_until(lambda: rig.calls() and rig.pids(), 20)
    rig.enter_state("VI_1", rig.fast, "BACKUP", urgent=urgent)
    await async_wait_until(lambda: rig.calls() == ["MASTER", "BACKUP"], 20)
    assert (alive(*rig.pids()), rig.reports) == (True, [])
    await rig.notifier.flush(0.0)


async def test_delays_of_queued_scripts_do_not_add_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notify_scripts, "MAX_DELAY_S", 1.0)  # 30 delays would exceed the limit of `until`
    rig = Endless(tmp_path)
    for _ in range(30):
        rig.enter_state("VI_1", rig.endless, urgent=True)
    await async_wait_until(lambda: len(rig.pids()) == 30, 20)
    await rig.notifier.flush(0.0)


@pytest.mark.usefixtures("short_delay")
@pytest.mark.time_limit(20)
async def test_stop_runs_its_script_and_does_not_wait_for_an_outdated_one(tmp_path: Path) -> None:
    rig = Endless(tmp_path)
    rig.enter_state("VI_1", rig.endless, urgent=True)
    await async_wait_until(rig.pids, 20)
    rig.enter_state("VI_1", rig.fast, "STOP", urgent=True)
    await rig.notifier.flush(50.0)
    assert rig.calls() == ["STOP"]
    (report,) = rig.reports
    assert report.startswith(f"script {tmp_path}/endless: terminated: still running")
    assert_exit(*rig.pids())


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # the process is left running on purpose
def test_script_may_take_any_time_to_exit_after_the_stop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_command, "KILL_AFTER_S", 0.05)
    ready, end, ended = tmp_path / "ready", tmp_path / "end", tmp_path / "ended"
    shut_down = f"until [ -e {end} ]; do sleep 0.02; done; touch {ended}; exit"

    async def stop_daemon() -> None:
        rig = Endless(tmp_path)
        rig.enter_state("VI_1", shell(f"trap '{shut_down}' TERM; touch {ready}; while :; do sleep 0.02; done"))
        await async_wait_until(ready.exists, 20)
        await rig.notifier.flush(0.0)

    asyncio.run(stop_daemon())
    gc.collect()
    end.touch()
    asyncio.run(async_wait_until(ended.exists, 20))


async def test_long_script_is_a_problem_until_it_ends_and_is_not_terminated(tmp_path: Path) -> None:
    rig = Endless(tmp_path, script_timeout_s=0.05)
    rig.enter_state("VI_1", shell(f"until [ -e {tmp_path}/end ]; do sleep 0.02; done; touch {tmp_path}/ended"))
    await async_wait_until(lambda: rig.reports.problems, 20)
    assert "script /bin/sh: still running after 0.05 s; set script_timeout" in rig.reports.problems[0]
    (tmp_path / "end").touch()
    await async_wait_until(lambda: not rig.reports.problems, 20)
    assert (tmp_path / "ended").exists()


async def test_long_script_is_no_problem_with_script_timeout_0(tmp_path: Path) -> None:
    rig = Endless(tmp_path, script_timeout_s=0.01, script_timeout_action=TimeoutAction.NONE)
    rig.enter_state("VI_1", shell("sleep 0.1"))
    await rig.notifier.flush(20.0)
    assert (rig.notifier.failed, rig.reports) == (0, [])


@pytest.mark.usefixtures("short_delay")
async def test_oldest_copy_of_an_endless_script_is_terminated_at_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notify_scripts, "MAX_COPIES", 2)
    rig = Endless(tmp_path)
    for count in (1, 2, 3):
        rig.enter_state("VI_1", rig.endless, urgent=True)
        await async_wait_until(lambda count=count: len(rig.pids()) == count, 20)
    await async_wait_until(lambda: list(map(alive, rig.pids())) == [False, True, True], 20)
    assert rig.reports == [f"script {tmp_path}/endless: terminated: it is the oldest of 2 copies that are still running for VI_1"]
    await rig.notifier.flush(0.0)


async def test_flood_of_identical_calls_is_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notify_scripts, "MAX_COPIES", 2)
    rig = Endless(tmp_path)
    for argument in "aaab":
        rig.notifier.run("VI_1", rig.fast, argument, urgent=True)
    await rig.notifier.flush(20.0)
    assert rig.calls() == ["a", "a", "b"]
    assert rig.reports[0].endswith("not run: 2 identical calls are already queued")


@pytest.mark.usefixtures("short_delay")
async def test_scripts_of_servers_wait_at_the_limit_but_urgent_scripts_do_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notify_scripts, "MAX_STARTING", 1)
    monkeypatch.setattr(notify_scripts, "MAX_RUNNING", 2)
    rig = Endless(tmp_path)
    rig.enter_state("web1", rig.endless)
    rig.enter_state("web2", rig.endless)
    rig.enter_state("web3", rig.fast, "web3")
    await async_wait_until(lambda: rig.reports.problems and len(rig.pids()) == 2, 20)
    assert "delayed: 2 notify scripts are still running" in rig.reports.problems[0]
    rig.enter_state("VI_1", rig.fast, "VI_1", urgent=True)
    await async_wait_until(rig.calls, 20)
    os.kill(rig.pids()[0], signal.SIGKILL)
    await async_wait_until(lambda: rig.calls() == ["VI_1", "web3"], 20)
    assert not any("delayed" in problem for problem in rig.reports.problems)
    await rig.notifier.flush(0.0)


# -- users and script security---------------------------------------------------------------------------------------------


@ROOT_ONLY
def test_script_runs_as_its_user_or_the_script_user(tmp_path: Path) -> None:
    nobody = Script(("/bin/sh", "-c", 'test "$(id -un)" = nobody'), user="nobody")
    inherited = Script(("/bin/sh", "-c", 'test "$(id -un):$(id -G)" = "nobody:$(id -g nobody)"'))
    notifier, lines = run((nobody, ()), (inherited, ()), script_user="nobody")
    assert (notifier.failed, lines) == (0, [])


@ROOT_ONLY
def test_script_with_unknown_user_is_not_run() -> None:
    notifier, lines = run((Script(("/bin/true",), user="no-such-user"), ()))
    assert notifier.failed == 1
    assert lines[0].startswith("script /bin/true: not run: no such user or group:")


@ROOT_ONLY
def test_world_writable_script_is_rejected_only_with_script_security(tmp_path: Path) -> None:
    out = tmp_path / "out"
    open_ = script(tmp_path, "open", f"echo ran >> {out}")
    Path(open_.argv[0]).chmod(0o777)
    notifier, lines = run((open_, ()), enable_script_security=True)
    assert not out.exists()
    assert lines == [f"script {tmp_path}/open: not run: {insecure_reason(open_.argv[0])}"]
    notifier, lines = run((open_, ()))
    assert out.read_text() == "ran\n"
    assert notifier.failed == 0


def shell(text: str) -> Script:
    return Script(("/bin/sh", "-c", text))


def test_escaped_stderr_tail_is_logged_separately_from_the_failure() -> None:
    _, lines = run((shell(r"yes | head -c 999998 >&2; printf 'token\033[2J expired\n\n' >/dev/stderr; exit 1"), ()))
    assert lines == [r"Last output of script /bin/sh: token\x1b[2J expired", "script /bin/sh: exited with status 1"]


def test_background_process_can_write_to_stderr_after_daemon_exits(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "go")
    os.mkfifo(tmp_path / "done")
    run((shell(f"(read x <{tmp_path}/go; head -c 200000 /dev/zero >&2; echo $? >{tmp_path}/done) &"), ()))
    (tmp_path / "go").write_text("\n")
    assert (tmp_path / "done").read_text() == "0\n"


async def test_failure_is_a_problem_until_next_state_or_script_removal() -> None:
    reports, failing = FakeReporter(), shell("exit 1")
    notifier = new_notifier(reports)
    for subject in ("VI_1", "VI_2", "VI_3"):
        notifier.run(subject, failing)
        notifier.run(subject, shell("exit 0"))  # notify, after notify_master
    notifier.begin_state("VI_3")  # while its scripts are still queued
    await notifier.flush(5.0)
    assert sorted(line.split()[0] for line in reports.problems) == ["VI_1", "VI_2"]
    notifier.begin_state("VI_1")
    notifier.prune_failures({failing})
    assert [line.split()[0] for line in reports.problems] == ["VI_2"]
    notifier.prune_failures(set())
    assert reports.problems == []


async def test_failure_for_removed_subject_is_an_incident_not_a_problem() -> None:
    reports = FakeReporter()
    notifier = Notifier(reports, owners_of=lambda subject: None)
    notifier.configure(GlobalDefs(**SCRIPT_USER))
    notifier.run("VI_1", shell("exit 1"))
    await notifier.flush(5.0)
    assert (reports, reports.problems) == (["script /bin/sh: exited with status 1"], [])


@pytest.mark.parametrize("limit_s", [0.2, 60.0], ids=["until the limit", "until the release"])
async def test_held_script_starts_after_the_scripts_of_servers(tmp_path: Path, limit_s: float) -> None:
    log = tmp_path / "log"
    log.touch()
    notifier = new_notifier(FakeReporter())
    notifier.hold(limit_s)
    notifier.run("VI_1", shell(f"echo instance >> {log}"), urgent=True)
    if limit_s > 1:
        notifier.run("server", shell(f"sleep 0.2; echo server >> {log}"))
        await async_wait_until(lambda: log.read_text() == "server\n", 10.0)
        notifier.release()
    await async_wait_until(lambda: log.read_text().endswith("instance\n"), 10.0)
    await notifier.flush(5.0)


async def test_only_the_script_of_a_failover_to_the_current_state_is_urgent(tmp_path: Path) -> None:
    notifier, endless = new_notifier(FakeReporter()), script(tmp_path, "endless", "exec sleep 600")
    notifier.run("server", endless)
    assert not notifier.has_urgent_scripts
    notifier.run("VI_1", endless, urgent=True)
    assert notifier.has_urgent_scripts
    notifier.begin_state("VI_1")
    assert not notifier.has_urgent_scripts
    await notifier.flush(0)


@pytest.mark.parametrize(("general", "is_problem"), [(shell("exit 1"), False), (Script(("/absent.sh",)), True)])
async def test_exit_status_of_a_general_script_is_logged_but_is_no_problem(general: Script, is_problem: bool) -> None:
    reports = FakeReporter()
    notifier = new_notifier(reports)
    notifier.run("VI_1", general, is_general=True)
    await notifier.flush(5.0)
    assert (bool(reports.problems), notifier.failed, general.argv[0] in " ".join(reports)) == (is_problem, 1, True)
