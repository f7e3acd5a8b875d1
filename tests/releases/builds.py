"""Builds a commit from git. It runs with the Python and the dependencies of the working tree."""

from __future__ import annotations

import fcntl
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).parents[2]
WORKING_TREE: Final = ROOT / "src"
RELEASE: Final = "e974e48"
"""The commit of the current release, 0.4.0."""
BUILD_TIMEOUT_S: Final = 600


def built_release(commit: str = RELEASE) -> Path:
    """Return the directory in which ``python -m relevo`` runs a release. A commit never changes, so its build is kept."""
    source = ROOT / "build" / "releases" / commit
    source.parent.mkdir(parents=True, exist_ok=True)
    with source.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # test processes run in parallel
        if not (source / "built").exists():
            _build(commit, source)
            (source / "built").touch()
    return source


def program_of(source: Path) -> tuple[str, ...]:
    """Return the command that runs Relevo from ``WORKING_TREE`` or from a ``built_release``."""
    return "env", f"--chdir={source}", sys.executable, "-m", "relevo"


def released_package(commit: str = RELEASE) -> Path:
    """Return the Debian package that the release's own script builds. Unlike ``built_release``, it has its own dependencies."""
    directory = ROOT / "build" / "releases" / f"{commit}-deb"
    if not directory.exists():
        directory.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=directory.parent) as clone:
            subprocess.run(["git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, clone], check=True)
            if subprocess.run(["git", "-C", clone, "checkout", "--quiet", commit], check=False).returncode:
                pytest.skip(f"commit {commit} is not in this clone")
            subprocess.run(["packaging/deb"], cwd=clone, check=True, timeout=BUILD_TIMEOUT_S)
            Path(clone, "dist").rename(directory)
    (package,) = directory.glob("*.deb")
    return package


def _build(commit: str, source: Path) -> None:
    archive = subprocess.run(["git", "-C", ROOT, "archive", f"{commit}:src"], capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"commit {commit} is not in this clone")
    shutil.rmtree(source, ignore_errors=True)
    source.mkdir()
    subprocess.run(["tar", "-x", "-C", source], input=archive.stdout, check=True)
    for plane in ("ebpf", "proxy"):
        if (source / "relevo" / "planes" / plane / "build.py").exists():
            subprocess.run(
                [sys.executable, "-m", f"relevo.planes.{plane}.build"], cwd=source, check=True, timeout=BUILD_TIMEOUT_S
            )
