"""An upgrade replaces the files of a running daemon. Until the restart, the daemon keeps working and loses no alert."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from aiosmtpd.controller import Controller

import relevo
from relevo.api import schema
from relevo.api.client import send_request
from relevo.errors import NoResponse
from tests.conftest import free_ports
from tests.support.waiting import wait_until
from tests.unit.alerts.smtp import Inbox
from tests.unit.in_process_daemon import FIRST, SECOND, VIRTUAL, real_server, serves, service

pytestmark = pytest.mark.slow

PACKAGE = Path(relevo.__file__).parent
TIMEOUT_S = 60.0
"""Long enough for a busy host to compile the modules that have no bytecode."""


def until(predicate: Callable[[], object], what: str) -> None:
    """Wait for a condition that cannot be read while the daemon restarts."""

    def holds() -> object:
        with contextlib.suppress(NoResponse, OSError):
            return predicate()
        return False

    wait_until(holds, TIMEOUT_S, what, interval_s=0.02)


@contextlib.contextmanager
def daemon(directory: Path, port: int, more: str = "") -> Iterator[Inbox]:
    """Run the package in ``directory`` with a mail server and two real servers, of which the caller runs the second."""
    (smtp,) = free_ports(1)
    mailing = f"global_defs {{\ndata_plane proxy\nnotification_email {{\nroot@localhost\n}}\nsmtp_server 127.0.0.1 {smtp}\n}}\n"
    (directory / "keepalived.conf").write_text(mailing + service(port, FIRST, SECOND) + more)
    server = Controller(inbox := Inbox(), hostname="127.0.0.1", port=smtp, server_hostname="test")
    server.start()
    command = [sys.executable, "-m", "relevo", "run", "-l", "-f", "keepalived.conf", "--run-dir", "run", "--state-dir", "state"]
    with (directory / "log").open("w") as log:
        process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
    try:
        yield inbox
    finally:
        process.terminate()
        status = process.wait(TIMEOUT_S)
        server.stop()
        sys.stderr.write(text := (directory / "log").read_text())
    assert (status, "Traceback" in text) == (0, False)


def is_reported_down(inbox: Inbox) -> bool:
    return any(SECOND in subject and subject.endswith("DOWN") for subject in inbox.subjects)


def test_alerts_reloads_and_worker_restarts_use_the_running_release(tmp_path: Path, served_port: int) -> None:
    installed = shutil.copytree(PACKAGE, tmp_path / "relevo")
    (web,) = free_ports(1)

    def workers() -> set[int]:
        return {worker.pid for worker in send_request(tmp_path / "run", schema.Status()).workers}

    with daemon(tmp_path, served_port, f"web {{\nlisten 127.0.0.1 {web}\n}}\n") as inbox:
        with real_server(SECOND, served_port):
            until(lambda: serves(served_port) == {FIRST, SECOND}, "both servers")
            for path in installed.rglob("*.*"):
                path.unlink()
                path.write_text("raise SystemExit('a file of another release') {% invalid")
        until(lambda: is_reported_down(inbox), "the alert")
        for pid in (killed := workers()):
            os.kill(pid, signal.SIGKILL)
        until(lambda: len(workers() - killed) == len(killed) and serves(served_port) == {FIRST}, "the new workers")
        with urllib.request.urlopen(f"http://127.0.0.1:{web}/", timeout=TIMEOUT_S) as page:
            assert VIRTUAL in page.read().decode()
        assert send_request(tmp_path / "run", schema.Plan()).refused == ""
        assert send_request(tmp_path / "run", schema.Reload()).problems == []
