"""A daemon on a file system that fsfreeze(8) has frozen, so that each write blocks in the kernel.

Each test runs in a child process, which mounts a small ext4 image in a mount namespace of its own.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.api import schema
from relevo.errors import ControlError
from relevo.host import libc
from relevo.host.files import disk_thread
from relevo.host.files.state_file import StateName
from relevo.model import ServerMode
from relevo.model.problem_kinds import Kind
from tests.conftest import program, shell
from tests.forked import in_child
from tests.support.waiting import wait_until
from tests.unit.file_system import in_own_process
from tests.unit.in_process_daemon import FIRST, RunningDaemon, instance, real_server, service

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("lone_host")]

PORT = 8000
CONFIGURATION = f"""
    vrrp_script service {{
        TCP_CHECK {{
            connect_ip {FIRST}
            connect_port {PORT}
        }}
        interval 0.1
    }}
""" + instance(PORT, "track_script {\nservice\n}")


@pytest.fixture
def image(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(disk_thread, "STALL_S", 1.0)
    program("fsfreeze")
    path = tmp_path / "image"
    shell(f"{program('mkfs.ext4')} -q {path} 16M")
    if in_child(lambda: mount(path, tmp_path / "trial")):
        pytest.skip("cannot mount a loop device")
    return path


def mount(image: Path, directory: Path) -> int:
    libc.unshare(libc.CLONE_NEWNS)
    libc.make_mounts_private()
    directory.mkdir(parents=True)
    return subprocess.run([program("mount"), "-o", "loop", image, directory], check=False).returncode


@contextlib.contextmanager
def frozen(directory: Path) -> Iterator[None]:
    shell(f"{program('fsfreeze')} --freeze {directory}")
    try:
        yield
    finally:
        shell(f"{program('fsfreeze')} --unfreeze {directory}")


def problems(snapshot) -> set[tuple[Kind, str]]:
    return {(problem.kind, problem.subject) for problem in snapshot.raised_problems}


@in_own_process
def test_checks_and_status_continue_and_everything_is_written_after_the_thaw(image: Path, tmp_path: Path) -> None:
    """The state, the log and the run directory are all frozen."""
    disk = tmp_path / "disk"
    stalled = {(Kind.STATE_NOT_SAVED, "state directory"), (Kind.NOT_IN_EFFECT, "log file on standard error")}
    assert mount(image, disk) == 0
    with RunningDaemon(disk, CONFIGURATION) as daemon:
        with real_server(FIRST, PORT):
            daemon.wait_for_state("MASTER")
        daemon.wait_for_state("FAULT")
        with frozen(disk):
            for _ in range(2):
                with real_server(FIRST, PORT):
                    daemon.wait_for_state("MASTER")
                daemon.wait_for_state("FAULT")
                os.kill(daemon.pid, signal.SIGUSR1)
            daemon.wait_for(lambda snapshot: stalled <= problems(snapshot))
            daemon.request(schema.Reload())
        daemon.wait_for(lambda snapshot: not stalled & problems(snapshot))
    numbers = [json.loads(line)["event"]["number"] for line in (disk / "state" / StateName.EVENTS).read_text().splitlines()]
    assert list(dict.fromkeys(numbers)) == list(range(1, max(numbers) + 1))
    assert daemon.log().count("Entering MASTER STATE") == 3


@in_own_process
def test_unsaved_commands_are_reported_and_survive_a_stop_during_the_freeze(image: Path, tmp_path: Path) -> None:
    state = tmp_path / "state"
    alerts = "global_defs {\ndata_plane proxy\nwebhook http://127.0.0.1:1/\n}\n"  # the mail process blocks too
    text = alerts + CONFIGURATION + service(PORT + 1, FIRST)
    assert mount(image, state) == 0
    state.chmod(0o700)
    with RunningDaemon(tmp_path, text) as daemon:
        daemon.wait_for_state("FAULT")
        with frozen(state):
            daemon.request(schema.TestAlert())
            result = daemon.request(schema.Server("all", FIRST, ServerMode.MAINT, keep=True))
            assert result.write_error == f"{state / StateName.OVERRIDES}: the disk is not responding"
            with pytest.raises(ControlError, match=r"may not survive a reboot: .* the disk is not responding"):
                daemon.request(schema.Failover("V", keep=True))
            os.kill(daemon.pid, signal.SIGTERM)
            # The kernel keeps the blocked thread, and with it the PID, until the thaw.
            wait_until(lambda: ") Z " in Path(f"/proc/{daemon.pid}/stat").read_text(), 30, "the end of the main thread")
        daemon.wait_for_exit()
    assert not (state / StateName.MAINTENANCE).exists()
    with RunningDaemon(tmp_path, text) as daemon:
        daemon.wait_for_state("FAULT")
        assert json.loads((state / StateName.MAINTENANCE).read_text())["names"] == ["V"]
        assert "restored after the restart" in daemon.log()
        assert "ended abnormally" not in daemon.log()
