"""Compiles the objects whose sources have changed. ``build`` defines the commands."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

TIMEOUT_S: Final = 300

Command = Sequence[str]


class Target(NamedTuple):
    """A build target. ``commands`` returns the commands that build it at a path, or raises ``OSError`` without a compiler."""

    path: Path
    sources: Iterable[Path]
    commands: Callable[[Path], Sequence[Command]]
    check: Callable[[Path], str] | None = None
    """Returns why a newly built object is rejected, or an empty string."""

    def is_stale(self) -> bool:
        return not self.path.exists() or any(source.stat().st_mtime > self.path.stat().st_mtime for source in self.sources)

    def make(self) -> str:
        """Build the object; return an error message, or an empty string on success."""
        self.path.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=self.path.parent) as directory:  # same file system, as ``replace`` requires
            fresh = Path(directory, self.path.name)
            try:
                for command in self.commands(fresh):
                    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
                    if done.returncode:
                        return done.stderr.strip()
            except (OSError, subprocess.TimeoutExpired) as error:
                return str(error)
            if self.check and (message := self.check(fresh)):
                return message
            fresh.replace(self.path)  # atomic, so a partial object is never loaded
        return ""


def build(targets: Iterable[Target]) -> int:
    """Build the stale objects; return 0, or print the error and return 1."""
    for target in targets:
        if not target.is_stale():
            continue
        print(f"build: compiling {target.path.name}", file=sys.stderr)  # noqa: T201
        if message := target.make():
            print(f"build: {target.path.name}: {message}", file=sys.stderr)  # noqa: T201
            return 1
    return 0
