"""Shell scripts for tests, and the state of the processes that they start."""

import ctypes
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

PR_SET_DUMPABLE = 4
INITIAL_USER_NAMESPACE_ONLY = pytest.mark.skipif(
    "4294967295" not in Path("/proc/self/uid_map").read_text(), reason="requires root in the initial user namespace"
)
ROOT_ONLY = pytest.mark.skipif(os.geteuid() != 0, reason="not root: commands keep this user")


def write_script(path: Path, body: str) -> str:
    """Write an executable shell script, and return its path."""
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)
    return str(path)


def restore_user(uid: int) -> None:
    """Undo ``os.seteuid``. It also hides the descriptors of this process and its forks from a root without CAP_SYS_PTRACE."""
    os.seteuid(uid)
    ctypes.CDLL(None).prctl(PR_SET_DUMPABLE, 1, 0, 0, 0)


def alive(pid: int) -> bool:
    """Whether a process exists and is not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] not in "ZX"
    except OSError:
        return False


def assert_exit(*pids: int, within_s: float = 10.0) -> None:
    """Assert that the processes exit in time. Kill those that do not, so that a failed test leaves none behind."""
    ends = time.monotonic() + within_s
    while any(map(alive, pids)) and time.monotonic() < ends:
        time.sleep(0.01)
    survivors = list(filter(alive, pids))
    for pid in survivors:
        os.kill(pid, signal.SIGKILL)
    assert not survivors, f"still running after {within_s:g} s: {survivors}"


def printed_by(script: str) -> list[str]:
    return subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.split()
