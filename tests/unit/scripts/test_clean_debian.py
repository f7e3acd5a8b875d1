"""The error of ``scripts/in-clean-debian`` if no clean system can be created, and the progress messages of all scripts."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).parents[3] / "scripts"
TOOLS = (
    "bash",
    "dirname",
    "env",
    "findmnt",
    "grep",
    "awk",
    "sort",
    "sed",
    "xargs",
    "rm",
    "id",
    "git",
    "setpriv",
    "mktemp",
    "tail",
    "tr",
    "sleep",
    "echo",
)


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A directory with the scripts and a minimal PATH: no unshare, debootstrap or apt-get."""
    made = tmp_path / "checkout"
    shutil.copytree(SCRIPTS, made / "scripts")
    tools = made / "tools"
    tools.mkdir()
    for name in TOOLS:
        if found := shutil.which(name, path=os.environ["PATH"] + ":/usr/sbin:/sbin"):
            (tools / name).symlink_to(found)
    return made


def run(checkout: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PATH": str(checkout / "tools")}
    return subprocess.run(arguments, cwd=checkout, env=environment, capture_output=True, text=True, check=False, timeout=60)


def test_without_a_clean_system_the_reason_is_printed_and_the_command_does_not_run(checkout: Path) -> None:
    done = run(checkout, "scripts/in-clean-debian", "bash", "-c", "echo in $PWD; exit 7")
    assert (done.returncode, done.stdout) == (1, "")
    (line,) = done.stderr.splitlines()
    reason = "apt-get is not installed" if os.geteuid() == 0 else "that needs root privileges"
    assert line.startswith(f"in-clean-debian: cannot use a Debian root: {reason}")


def test_missing_command_prints_usage(checkout: Path) -> None:
    done = run(checkout, "scripts/in-clean-debian")
    assert (done.returncode, done.stdout) == (2, "")
    assert "usage: scripts/in-clean-debian" in done.stderr


def test_only_a_failed_step_prints_the_tail_of_its_output(checkout: Path) -> None:
    script = """
        . scripts/progress
        run_with_progress "one step" bash -c 'echo all is well'
        run_with_progress "another step" bash -c 'printf "%s\\\\n" {1..100}; echo no such mirror >&2; exit 100' || say "status $?"
    """
    done = run(checkout, "bash", "-c", script, "setup")
    first, *others = done.stderr.splitlines()
    assert first == "setup: one step"
    assert others[0] == "setup: another step"
    assert others[-2:] == ["    no such mirror", "setup: status 100"]
    assert len(others) < 30
