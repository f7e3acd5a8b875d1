"""Starts, queries and stops a Relevo daemon on a host of a test network."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from relevo.api import schema
from relevo.api.client import send_request
from relevo.errors import ControlError
from relevo.lab.namespaces import mount_private_bpffs
from relevo.model.snapshot import Snapshot
from tests.support.network import Host, kill_group
from tests.support.waiting import wait_until

RELEVO: Final = (sys.executable, "-m", "relevo")
LIMIT_S: Final = 90.0
"""The limit for a start, a stop or a command. Each takes many seconds in a user-mode kernel."""


class Daemon:
    """The daemon of a host. Its files are in ``directory``, and remain across restarts."""

    def __init__(self, host: Host, directory: Path, program: Sequence[str] = RELEVO) -> None:
        mount_private_bpffs()
        directory.mkdir(parents=True, exist_ok=True)
        self.host = host
        self.program = program
        self.file = directory / "keepalived.conf"
        self.run_dir = directory / "run"
        self.state_dir = directory / "state"
        self.log_file = directory / "log"
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def start(self, *arguments: str, **options: Any) -> None:
        """Start the daemon with ``file``, without waiting for it. The options are those of ``Popen``."""
        files = ("-f", self.file, "--run-dir", self.run_dir, "--state-dir", self.state_dir)
        self.start_program([*self.program, "run", "-l", *files, *arguments], **options)

    def start_program(self, argv: Sequence[str | Path], **options: Any) -> None:
        """Start any command as this daemon, such as keepalived for a comparison."""
        with self.log_file.open("a") as log:
            self.process = self.host.start(argv, stdout=log, stderr=log, **options)

    def stop(self, limit_s: float = LIMIT_S) -> None:
        """Send SIGTERM, as systemd does, and wait for the exit."""
        if self.process is not None:
            self.process.terminate()
            self.process.wait(limit_s)

    def kill(self) -> None:
        """Kill the supervisor and its workers."""
        if self.process is not None:
            kill_group(self.process)

    def command(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a ``relevo`` command against this daemon."""
        argv = [*self.program, *words, "--run-dir", str(self.run_dir)]
        with self.host.inside():
            return subprocess.run(argv, capture_output=True, text=True, timeout=LIMIT_S, check=False)

    def snapshot(self) -> Snapshot:
        return send_request(self.run_dir, schema.Status())

    def state(self) -> str:
        """Return the state of the first VRRP instance, or an empty string if VRRP is not running."""
        with contextlib.suppress(ControlError, IndexError):
            return self.snapshot().vrrp.instances[0].state
        return ""

    def wait_for_state(self, state: str, limit_s: float = LIMIT_S) -> float:
        def has_state() -> bool:
            assert self.is_running, f"the daemon of {self.host.name} has exited:\n{self.log()}"
            return self.state() == state

        return wait_until(has_state, limit_s, f"{self.host.name} is {state}")

    def log(self) -> str:
        return self.log_file.read_text(errors="replace")


def count_servers_in_plane(run_dir: Path) -> int:
    """Return the number of real servers in a daemon's data plane, or 0 if the daemon does not respond yet."""
    with contextlib.suppress(ControlError):
        return sum(server.in_plane for server in send_request(run_dir, schema.Status()).balancer.servers)
    return 0


def write_key(file: Path) -> Path:
    """Write a random key for heartbeats or connection sync, which only the owner can read."""
    file.touch(0o600)
    file.write_text(os.urandom(32).hex())
    return file
