"""Runs commands on this host."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path(__file__).parents[3]


def run(*command: str | Path, check: bool = True, **options: Any) -> str:
    """Run a command and return its stdout and stderr. With ``check``, assert that it succeeds."""
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=1500, check=False, **options)
    output = done.stdout.decode(errors="replace")
    assert not check or done.returncode == 0, f"{command}\n{output[-4000:]}"
    return output


def clone(directory: Path, umask: int = 0o022) -> Path:
    """Check out the last commit in a new clone."""
    run("git", "clone", "--quiet", "--shared", ROOT, directory, umask=umask)
    return directory


def only(directory: Path, pattern: str) -> Path:
    """Return the one file that matches a pattern."""
    (file,) = directory.glob(pattern)
    return file
