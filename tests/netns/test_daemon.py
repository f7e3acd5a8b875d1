"""The daemon: service manager notifications, control commands, exit statuses and worker restarts."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import stat
import subprocess
from pathlib import Path

import pytest

from tests.netns.single_daemon import CONF, daemon, directory, no_daemon_is_left, relevo
from tests.support.waiting import wait_until

__all__ = ["directory", "no_daemon_is_left"]

pytestmark = pytest.mark.slow


def test_service_manager_is_notified_of_start_reload_and_stop(directory: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(directory / "notify"))
        manager.settimeout(30)

        def receive(wanted: str) -> str:
            while True:
                message = manager.recv(4096).decode()
                if wanted in message:
                    return message

        process = daemon(directory, NOTIFY_SOCKET=str(directory / "notify"))
        receive("READY=1")
        receive("STATUS=master of: VI_1")
        process.send_signal(signal.SIGHUP)
        assert "MONOTONIC_USEC=" in receive("RELOADING=1")
        receive("READY=1")
        process.send_signal(signal.SIGTERM)
        receive("STOPPING=1")
        assert process.wait(10) == 0
        process.communicate()


def test_commands_reach_the_daemon_and_its_files_are_private(directory: Path) -> None:
    process = daemon(directory)
    control = directory / "run" / "control.sock"
    wait_until(control.exists, 15.0, "the control socket")
    wait_until(lambda: "VI_1: MASTER" in relevo(directory, "status").stdout, 15.0, "status reports MASTER")
    assert stat.S_IMODE(control.stat().st_mode) == 0o600
    assert stat.S_IMODE((directory / "run").stat().st_mode) == 0o700
    second = subprocess.run(process.args, capture_output=True, text=True, timeout=20, check=False)
    assert second.returncode == 1
    assert "another Relevo daemon is listening" in second.stderr
    assert "Traceback" not in second.stderr
    (directory / "conf").write_text("vrrp_instance {")
    refused = relevo(directory, "reload")
    assert refused.returncode == 1
    assert "conf:1:1" in refused.stderr
    assert relevo(directory, "stop").returncode == 0
    assert process.wait(10) == 0
    assert "Traceback" not in process.communicate()[1]
    gone = relevo(directory, "status")
    assert gone.returncode == 1
    assert "no daemon is running" in gone.stderr
    assert "hint" in gone.stderr


@pytest.mark.parametrize(
    ("text", "status"),
    [("vrrp_instance V {\nvirtual_router_id\n}\n", 2), ("\0\1\2", 4)],
    ids=["missing argument", "not text"],
)
def test_invalid_configuration_exits_with_the_keepalived_status(directory: Path, text: str, status: int) -> None:
    process = daemon(directory, text)
    err = process.communicate(timeout=60)[1]
    assert process.returncode == status, err
    assert "not started" in err
    assert "Traceback" not in err


def test_missing_configuration_exits_with_status_6(directory: Path) -> None:
    done = relevo(directory, "run", "-f", str(directory / "nowhere"))
    assert done.returncode == 6
    assert "cannot read" in done.stderr


def test_worker_that_keeps_dying_is_restarted_with_backoff(directory: Path) -> None:
    log = directory / "log"
    with log.open("w") as file:
        process = daemon(directory, stderr=file)
    wait_until(lambda: "Entering MASTER" in log.read_text(), 15.0, "master")
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
    killed: set[str] = set()

    def kill_workers() -> bool:
        for pid in children.read_text().split():
            killed.add(pid)
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
        return "times in a row" in log.read_text()

    wait_until(kill_workers, 15.0, "the supervisor delays the next restart")
    assert len(killed) < 40
    process.kill()
    process.wait()


def test_locked_memory_can_grow_without_privileges(directory: Path) -> None:
    """After dropping CAP_IPC_LOCK, the VRRP process survives a reload that increases its memory use."""
    if os.geteuid() != 0:
        pytest.skip("only root may lock memory")
    log = directory / "log"
    text = f"global_defs {{\n vrrp_no_swap\n}}\n{CONF}"
    with log.open("w") as file:
        process = daemon(directory, text, stderr=file)
    wait_until(lambda: "Entering MASTER" in log.read_text(), 15.0, "master")
    director = next(int(each) for each in Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split())
    locked = next(line for line in Path(f"/proc/{director}/status").read_text().splitlines() if line.startswith("VmLck"))
    assert int(locked.split()[1]) > 4096
    more = [
        CONF.replace("VI_1", f"VI_{n}").replace("router_id 9", f"router_id {n + 20}").replace("6.69", f"7.{n}")
        for n in range(2, 200)
    ]
    (directory / "conf").write_text(text + "".join(more))
    assert relevo(directory, "reload").returncode == 0
    wait_until(lambda: "VI_199: MASTER" in relevo(directory, "status").stdout, 30.0, "the new instances are master")
    process.terminate()
    assert process.wait(20) == 0
    assert "Traceback" not in log.read_text()
    assert "VRRP process" not in log.read_text()
