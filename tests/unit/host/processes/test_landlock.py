"""Landlock restrictions on file access and signals."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from relevo.host import libc
from relevo.host.processes import landlock
from tests.forked import errno_of, in_child

pytestmark = pytest.mark.skipif(not landlock.version(), reason="the kernel has no Landlock")


def test_each_path_has_only_the_rights_of_its_rule(tmp_path: Path) -> None:
    rules = {
        "read": landlock.READ,
        "write": landlock.WRITE,
        "own": landlock.OWN,
        "one/file": landlock.OWN,
        "missing": landlock.OWN,
    }
    directories = [tmp_path / name for name in ("read", "write", "own", "one", "other")]
    for directory in directories:
        directory.mkdir()
        (directory / "file").touch()

    def possible(directory: Path) -> str:
        file = directory / "file"
        attempts = {
            "list": lambda: os.listdir(directory),
            "read": file.read_bytes,
            "write": lambda: file.write_bytes(b""),
            "make": (directory / "new").touch,
            "link": lambda: (directory / "link").symlink_to(file),
            "remove": file.unlink,
        }
        return " ".join(name for name, attempt in attempts.items() if not errno_of(attempt))

    def restricted() -> tuple[list[str], int | None]:
        ruleset = landlock.prepare((tmp_path / name, access) for name, access in rules.items())
        assert ruleset is not None
        libc.no_new_privileges()
        landlock.restrict(ruleset)
        return [*map(possible, directories)], errno_of(os.kill, os.getppid(), 0)

    files, signalling = in_child(restricted)
    assert files == ["list read", "list read write", "list read write make remove", "read write", ""]
    assert signalling == (errno.EPERM if landlock.version() >= 6 else 0)
