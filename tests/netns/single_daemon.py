"""Runs one daemon in the network namespace of the test."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import pytest

from tests.netns.conftest import daemon_command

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


@pytest.fixture
def directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="r-") as made:  # short: paths of Unix sockets are limited
        yield Path(made)


_running: list[subprocess.Popen[str]] = []


@pytest.fixture(autouse=True)
def no_daemon_is_left() -> Iterator[None]:
    """Stop any daemon that a failed test left running, because the next test uses the same addresses."""
    yield
    for process in _running:
        if process.poll() is None:
            process.terminate()
            try:
                process.wait(20)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
    _running.clear()


def daemon(
    directory: Path, text: str = CONF, *, stderr: IO[str] | int = subprocess.PIPE, **environment: str
) -> subprocess.Popen[str]:
    (directory / "conf").write_text(text)
    _running.append(subprocess.Popen(daemon_command(directory), stderr=stderr, text=True, env={**os.environ, **environment}))
    return _running[-1]


def relevo(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    argv = [sys.executable, "-m", "relevo", *arguments, "--run-dir", str(directory / "run")]
    return subprocess.run(argv, capture_output=True, text=True, timeout=20, check=False)
