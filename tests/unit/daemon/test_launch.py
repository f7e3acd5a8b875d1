"""The process that parses the command line, and the daemon that it starts."""

from __future__ import annotations

import subprocess
import sys

import pytest

ALONE = """
import socket
from pathlib import Path
from relevo.daemon import launch
from relevo.daemon.options import Options
from relevo.model import Configuration

daemon, launch._daemon = socket.socketpair()
daemon.close()
launch.send_to_daemon(launch.Start(Options("-", Path("/"), Path("/")), Configuration()))
"""


def test_parser_exits_silently_if_the_daemon_was_killed() -> None:
    done = subprocess.run([sys.executable, "-c", ALONE], capture_output=True, text=True, check=False, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")


BACKGROUND = """
import os, sys, time
from relevo.daemon.launch import _daemonise
from relevo.host.processes.fork import fork

leave = _daemonise()
print("must not reach the caller", file=sys.stderr, flush=True)
fork(lambda: time.sleep(60), "relevo-worker", [])
if sys.argv[1] == "dies":
    os._exit(7)
leave("start result\\n", int(sys.argv[1]))
"""


@pytest.mark.parametrize(("how", "status", "output"), [("0", 0, "start result\n"), ("1", 1, "start result\n"), ("dies", 1, "")])
def test_daemonising_waits_only_for_the_daemon_and_returns_its_status(how: str, status: int, output: str) -> None:
    """The output is closed although workers keep running."""
    command = [sys.executable, "-c", BACKGROUND, how]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert (done.returncode, done.stderr) == (status, output)
