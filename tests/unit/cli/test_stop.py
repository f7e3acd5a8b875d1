"""``relevo stop`` comes back when the daemon has ended. The daemon here does what every release does: it answers at once."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from relevo.cli import stop
from relevo.errors import ControlError, NoAnswer
from relevo.host.processes.wait_for_exit import RunningDaemon

DAEMON = """
import socket, sys
from pathlib import Path
from relevo.host.files.run_dir import take
folder = Path(sys.argv[1])
take(folder)
listener = socket.socket(socket.AF_UNIX)
listener.bind(str(folder / "control.sock"))
listener.listen()
print(flush=True)
while not (client := listener.accept()[0]).recv(999):
    pass
client.sendall(b'{"done":true}\\n')
(folder / "control.sock").unlink()
sys.stdin.read()
"""


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """It ends when it was asked to, and its input is closed."""
    with subprocess.Popen([sys.executable, "-c", DAEMON, tmp_path], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        yield process
        process.kill()


@pytest.mark.parametrize("seen", [True, False], ids=["by its process", "by the lock of its folder"])
def test_it_says_that_it_waits_and_comes_back_after_the_end(
    seen: bool, daemon: subprocess.Popen[bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    said = []

    def let_it_end(text: str, err: bool) -> None:
        assert daemon.stdin is not None
        said.append(text)
        daemon.stdin.close()

    monkeypatch.setattr(stop, "QUIET_S", 0.05)
    monkeypatch.setattr(stop, "echo", let_it_end)
    if not seen:
        monkeypatch.setattr(RunningDaemon, "at", lambda folder: RunningDaemon(folder, 0))
    assert CliRunner().invoke(stop.stop, ["--run-dir", str(tmp_path)]).exit_code == 0
    assert said == [f"waiting for the daemon (process {daemon.pid}) to end" if seen else "waiting for the daemon to end"]
    assert not seen or daemon.poll() == 0


def test_a_daemon_that_does_not_end_is_an_error(daemon: subprocess.Popen[bytes], tmp_path: Path) -> None:
    error = CliRunner().invoke(stop.stop, ["--run-dir", str(tmp_path), "--timeout", "1"]).exception
    assert isinstance(error, ControlError)
    assert str(error) == f"the daemon (process {daemon.pid}) has not ended within 1 s"


@pytest.mark.usefixtures("daemon")
def test_a_daemon_that_does_not_answer_keeps_its_data_plane(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def silence(*_: object) -> None:
        raise NoAnswer("no answer in time")

    monkeypatch.setattr(stop, "ask", silence)
    monkeypatch.setattr(stop, "_remove_kept_connections", lambda _: True)
    assert isinstance(CliRunner().invoke(stop.stop, ["--run-dir", str(tmp_path)]).exception, NoAnswer)


def test_a_script_of_the_daemon_knows_that_it_is_one(daemon: subprocess.Popen[bytes], tmp_path: Path) -> None:
    assert RunningDaemon(tmp_path, os.getppid()).has_started_us()
    assert not RunningDaemon(tmp_path, daemon.pid).has_started_us()
    assert not RunningDaemon(tmp_path, 0).has_started_us()
