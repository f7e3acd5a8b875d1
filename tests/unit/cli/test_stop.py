"""``relevo stop`` returns when the daemon has exited. Like every release, the fake daemon replies before it exits."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from relevo.cli import stop
from relevo.errors import ControlError, NoResponse
from relevo.host.processes.wait_for_exit import RunningDaemon
from tests.support.waiting import wait_until
from tests.unit import in_process_daemon

DAEMON = """
import socket, sys
from pathlib import Path
from relevo.host.files.run_dir import lock_directory
directory = Path(sys.argv[1])
lock_directory(directory)
listener = socket.socket(socket.AF_UNIX)
listener.bind(str(directory / "control.sock"))
listener.listen()
print(flush=True)
while not (client := listener.accept()[0]).recv(999):
    pass
client.sendall(b'{"done":true}\\n')
(directory / "control.sock").unlink()
sys.stdin.read()
"""


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Start a fake daemon that exits after a stop request, once its standard input is closed."""
    with subprocess.Popen([sys.executable, "-c", DAEMON, tmp_path], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        yield process
        process.kill()


@pytest.mark.parametrize("seen", [True, False], ids=["by pid", "by run directory lock"])
def test_stop_prints_a_waiting_message_and_returns_after_the_exit(
    seen: bool, daemon: subprocess.Popen[bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    printed = []

    def let_it_end(text: str, err: bool) -> None:
        assert daemon.stdin is not None
        printed.append(text)
        daemon.stdin.close()

    monkeypatch.setattr(stop, "QUIET_S", 0.05)
    monkeypatch.setattr(stop, "echo", let_it_end)
    if not seen:
        monkeypatch.setattr(RunningDaemon, "at", lambda directory: RunningDaemon(directory, 0))
    assert CliRunner().invoke(stop.stop, ["--run-dir", str(tmp_path)]).exit_code == 0
    assert printed == [f"waiting for the daemon (pid {daemon.pid}) to exit" if seen else "waiting for the daemon to exit"]
    assert not seen or daemon.poll() == 0


def test_default_timeout_includes_the_configured_delays(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    timeouts = []
    monkeypatch.setattr(stop, "_wait", lambda _, timeout_s: timeouts.append(timeout_s))
    with in_process_daemon.RunningDaemon(
        tmp_path, "global_defs {\nshutdown_script /bin/true\nshutdown_script_timeout 90\n}"
    ) as daemon:
        wait_until((daemon.run_dir / "control.sock").exists, 30)
        assert CliRunner().invoke(stop.stop, ["--run-dir", str(daemon.run_dir)]).exit_code == 0
        daemon.wait_for_exit()
    assert timeouts == [150]


def test_daemon_that_does_not_exit_in_time_is_an_error(daemon: subprocess.Popen[bytes], tmp_path: Path) -> None:
    error = CliRunner().invoke(stop.stop, ["--run-dir", str(tmp_path), "--timeout", "1"]).exception
    assert isinstance(error, ControlError)
    assert str(error) == f"the daemon (pid {daemon.pid}) did not exit within 1 s"


@pytest.mark.usefixtures("daemon")
def test_unresponsive_daemon_keeps_its_data_plane(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def silence(*_: object) -> None:
        raise NoResponse("no answer in time")

    monkeypatch.setattr(stop, "send_request", silence)
    monkeypatch.setattr(stop, "_remove_leftovers", lambda _: True)
    assert isinstance(CliRunner().invoke(stop.stop, ["--run-dir", str(tmp_path)]).exception, NoResponse)


def test_child_of_the_daemon_is_detected(daemon: subprocess.Popen[bytes], tmp_path: Path) -> None:
    assert RunningDaemon(tmp_path, os.getppid()).is_our_ancestor()
    assert not RunningDaemon(tmp_path, daemon.pid).is_our_ancestor()
    assert not RunningDaemon(tmp_path, 0).is_our_ancestor()
