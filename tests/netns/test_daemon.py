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

from tests.support.site import Node
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

CONF = """
vrrp_instance VI_1 {
    interface lo
    vrrp_transport udp 3117
    unicast_src_ip 127.0.6.61
    unicast_peer {
        127.0.6.62
    }
    version 3
    advert_int 0.05
    virtual_router_id 9
    virtual_ipaddress {
        127.0.6.69
    }
}
"""


def test_service_manager_is_notified_of_start_reload_and_stop(node: Node) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(node.directory / "notify"))
        manager.settimeout(30)

        def receive(wanted: str) -> str:
            while True:
                message = manager.recv(4096).decode()
                if wanted in message:
                    return message

        node.start_with(CONF, env=os.environ | {"NOTIFY_SOCKET": manager.getsockname()})
        receive("READY=1")
        receive("STATUS=master of: VI_1")
        node.process.send_signal(signal.SIGHUP)
        assert "MONOTONIC_USEC=" in receive("RELOADING=1")
        receive("READY=1")
        node.process.send_signal(signal.SIGTERM)
        receive("STOPPING=1")
        assert node.process.wait(10) == 0


def test_commands_reach_the_daemon_and_its_files_are_private(node: Node) -> None:
    node.start_with(CONF)
    wait_until(lambda: "VI_1: MASTER" in node.command("status").stdout, 30.0, "status reports MASTER")
    assert stat.S_IMODE((node.run_dir / "control.sock").stat().st_mode) == 0o600
    assert stat.S_IMODE(node.run_dir.stat().st_mode) == 0o700
    second = subprocess.run(node.process.args, capture_output=True, text=True, timeout=20, check=False)
    assert second.returncode == 1
    assert "another Relevo daemon is listening" in second.stderr
    assert "Traceback" not in second.stderr
    node.file.write_text("vrrp_instance {")
    refused = node.command("reload")
    assert refused.returncode == 1
    assert "conf:1:1" in refused.stderr
    node.run("stop")
    assert node.process.wait(10) == 0
    assert "Traceback" not in node.log()
    gone = node.command("status")
    assert gone.returncode == 1
    assert "no daemon is running" in gone.stderr
    assert "hint" in gone.stderr


@pytest.mark.parametrize(
    ("text", "status"),
    [("vrrp_instance V {\nvirtual_router_id\n}\n", 2), ("\0\1\2", 4)],
    ids=["missing argument", "not text"],
)
def test_invalid_configuration_exits_with_the_keepalived_status(node: Node, text: str, status: int) -> None:
    node.start_with(text)
    assert node.process.wait(60) == status, node.log()
    assert "not started" in node.log()
    assert "Traceback" not in node.log()


def test_missing_configuration_exits_with_status_6(node: Node) -> None:
    done = node.command("run", "-f", str(node.file))
    assert done.returncode == 6
    assert "cannot read" in done.stderr


def test_worker_that_keeps_dying_is_restarted_with_backoff(node: Node) -> None:
    node.start_with(CONF)
    node.wait_for_log("Entering MASTER", 15.0)
    children = Path(f"/proc/{node.process.pid}/task/{node.process.pid}/children")
    killed: set[str] = set()

    def kill_workers() -> bool:
        for pid in children.read_text().split():
            killed.add(pid)
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
        return "times in a row" in node.log()

    wait_until(kill_workers, 15.0, "the supervisor delays the next restart")
    assert len(killed) < 40
    node.kill()


def test_locked_memory_can_grow_without_privileges(node: Node) -> None:
    """After dropping CAP_IPC_LOCK, the VRRP process survives a reload that increases its memory use."""
    if os.geteuid() != 0:
        pytest.skip("only root may lock memory")
    text = f"global_defs {{\n vrrp_no_swap\n}}\n{CONF}"
    node.start_with(text)
    node.wait_for_log("Entering MASTER", 15.0)
    status = Path(f"/proc/{node.worker_pid('vrrp')}/status").read_text()
    locked = next(line for line in status.splitlines() if line.startswith("VmLck"))
    assert int(locked.split()[1]) > 4096
    more = [
        CONF.replace("VI_1", f"VI_{n}").replace("router_id 9", f"router_id {n + 20}").replace("6.69", f"7.{n}")
        for n in range(2, 200)
    ]
    node.file.write_text(text + "".join(more))
    node.run("reload")
    wait_until(lambda: "VI_199: MASTER" in node.command("status").stdout, 30.0, "the new instances are master")
    node.process.terminate()
    assert node.process.wait(20) == 0
    assert "Traceback" not in node.log()
    assert "VRRP process" not in node.log()
