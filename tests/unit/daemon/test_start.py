"""Daemon startup: signals and commands that arrive before it is ready, and the state that it finds."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from relevo.api import schema
from relevo.api.client import send_request
from relevo.daemon.select_plane import PlaneSelector
from relevo.errors import NoResponse
from relevo.host.files.run_dir import lock_directory
from relevo.model import Configuration
from relevo.model.problem_kinds import Kind
from relevo.planes.registry import Choice
from tests.forked import in_child
from tests.support.waiting import wait_until
from tests.unit.in_process_daemon import FIRST, RunningDaemon, following, instance, service

SERVED = "global_defs {\ndata_plane memory\n}\n" + service(4180, FIRST, check="")
INTERRUPTED = """
import os, signal, sys
sys.addaudithook(lambda event, about: event == "import" and about[0] == "msgspec" and os.kill(os.getpid(), signal.SIGHUP))
from {module} import main
main()
"""


def blocked_startup(directory: Path) -> str:
    """Return a configuration whose startup script creates ``waits`` and then blocks until ``go`` exists."""
    script = f"/bin/sh -c 'touch {directory}/waits; until test -e {directory}/go; do sleep 0.02; done'"
    return f'{SERVED}global_defs {{\nstartup_script "{script}"\n}}\n'


@pytest.mark.parametrize(("module", "words"), [("cli.main", ["run"]), ("compat.keepalived.program", [])])
def test_signal_during_the_first_import_is_not_fatal(tmp_path: Path, module: str, words: list[str]) -> None:
    command = [sys.executable, "-c", INTERRUPTED.format(module=f"relevo.{module}"), *words, "--help"]
    assert subprocess.run(command, capture_output=True, check=False).returncode == 0


def test_scripts_do_not_inherit_the_signals_that_the_parent_ignores() -> None:
    daemon = """
import signal, subprocess
from relevo.host.processes import early_signals
early_signals.defer()
signal.raise_signal(signal.SIGQUIT)  # still has no effect
subprocess.run(["grep", "SigIgn", "/proc/self/status"], check=True)
"""
    command = ["/bin/sh", "-c", 'trap "" QUIT INT HUP ALRM TTOU; exec "$@"', "sh", sys.executable, "-c", daemon]
    ignored = int(subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()[1], 16)
    assert [number for number in signal.valid_signals() if ignored >> (number - 1) & 1] == []


def test_run_directory_is_locked_before_the_first_import(tmp_path: Path) -> None:
    script = f"""
import os, pathlib, sys
from relevo.cli.main import main
from relevo.host.files.run_dir import is_locked
look = lambda: os._exit(7 if is_locked(pathlib.Path("{tmp_path}")) else 0)
sys.addaudithook(lambda event, about: event == "import" and about[0] == "msgspec" and look())
main()
"""
    assert subprocess.run([sys.executable, "-c", script, "run", "--run-dir", tmp_path], check=False).returncode == 7


def test_command_reports_that_a_daemon_without_a_socket_is_starting(tmp_path: Path) -> None:
    with pytest.raises(NoResponse, match="is starting"):
        in_child(lambda: lock_directory(tmp_path) and send_request(tmp_path, schema.Status(), timeout_s=0.1))


def test_early_signals_and_commands_are_handled_once_the_daemon_is_ready(tmp_path: Path) -> None:
    with RunningDaemon(tmp_path, blocked_startup(tmp_path)) as daemon:
        wait_until((tmp_path / "waits").exists, 30, "the script")
        for number in (signal.SIGHUP, signal.SIGUSR1):
            os.kill(daemon.pid, number)
        with following("status", "--run-dir", daemon.run_dir) as lines:
            with pytest.raises(NoResponse, match="timed out"):
                send_request(daemon.run_dir, schema.Status(), timeout_s=0.4)
            (tmp_path / "go").touch()
            wait_until(lambda: any("data plane memory" in line for line in lines()), 30, "the answer")
        wait_until((daemon.run_dir / "relevo.data.json").exists, 30, "the dump")
        wait_until(lambda: "Reloaded the configuration" in daemon.log(), 30, "the reload")


def test_a_request_waits_until_the_plane_is_chosen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    choose = PlaneSelector.choose

    async def slowly(chooser: PlaneSelector, configuration: Configuration) -> Choice:
        while not (tmp_path / "go").exists():
            await asyncio.sleep(0.005)
        return await choose(chooser, configuration)

    monkeypatch.setattr(PlaneSelector, "choose", slowly)
    monkeypatch.setattr("relevo.api.request.RESPONSE_TIMEOUT_S", 0.02)
    with RunningDaemon(tmp_path, SERVED) as daemon:
        wait_until((daemon.run_dir / "control.sock").exists, 30, "the socket")
        try:
            with pytest.raises(NoResponse, match="is still starting"):
                daemon.request(schema.Plane())
        finally:
            (tmp_path / "go").touch()
            wait_until(lambda: "data plane: memory" in daemon.log(), 30, "the start")
        assert not daemon.request(schema.Reload()).problems


def test_instance_waiting_for_a_script_reports_the_reason_and_time(tmp_path: Path) -> None:
    slow = 'vrrp_script slow {\nscript "/bin/sleep 60"\ninterval 90\n}\n'
    with RunningDaemon(tmp_path, slow + instance(4181, "track_script {\nslow\n}")) as daemon:
        snapshot = daemon.wait_for(lambda snapshot: "slow" in snapshot.vrrp.instances[0].reason)
        assert snapshot.vrrp.instances[0].since_at > snapshot.started_at - 1
        ran = daemon.relevo("status", "--problems")
        assert (ran.status, f"V {Kind.STARTING.sentence}" in ran.out) == (3, True)


def test_second_daemon_is_rejected_before_it_runs_a_script(tmp_path: Path) -> None:
    scripts = "".join(f'{name}_script "/bin/touch {tmp_path}/ran"\n' for name in ("startup", "shutdown"))
    with RunningDaemon(tmp_path, SERVED) as daemon:
        daemon.wait_for(lambda snapshot: snapshot.balancer)
        second = RunningDaemon(tmp_path, f"{SERVED}global_defs {{\n{scripts}}}\n")
        assert (second.wait_for_exit(), "another Relevo" in second.log(), (tmp_path / "ran").exists()) == (1, True, False)
