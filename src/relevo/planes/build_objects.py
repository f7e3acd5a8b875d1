"""Compiles the objects of data planes whose sources have changed. The modules ``build`` of the planes say how."""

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
    """An object. The ``commands`` for a path make it there; they are an ``OSError`` where there is no compiler."""

    path: Path
    sources: Iterable[Path]
    commands: Callable[[Path], Sequence[Command]]

    def is_stale(self) -> bool:
        """Whether the object is missing or older than a source."""
        return not self.path.exists() or any(source.stat().st_mtime > self.path.stat().st_mtime for source in self.sources)

    def make(self) -> str:
        """Make the object; return an empty string, or why that failed."""
        self.path.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=self.path.parent) as folder:  # there, so that ``replace`` stays in a file system
            fresh = Path(folder, self.path.name)
            try:
                for command in self.commands(fresh):
                    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
                    if done.returncode:
                        return done.stderr.strip()
            except (OSError, subprocess.TimeoutExpired) as error:
                return str(error)
            fresh.replace(self.path)  # atomic: nobody ever loads half an object
        return ""


def build(targets: Iterable[Target]) -> int:
    """Make the objects that are stale; return 0, or 1 after a message when one cannot be made."""
    for target in targets:
        if not target.is_stale():
            continue
        print(f"build: compiling {target.path.name}", file=sys.stderr)  # noqa: T201
        if message := target.make():
            print(f"build: {target.path.name}: {message}", file=sys.stderr)  # noqa: T201
            return 1
    return 0
