"""A sysctl that the daemon changes while it runs and restores at shutdown."""

from __future__ import annotations

import contextlib
from pathlib import Path


class Sysctl:
    """The file ``path`` below /proc/sys. ``previous`` is the original value, or ``None`` while it is unchanged."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.previous: str | None = None

    def read(self) -> str:
        """Return the current value. Raises ``OSError`` if the setting does not exist."""
        return self.path.read_text().strip()

    def change(self, value: str) -> None:
        """Set the value. Raises ``OSError`` if the kernel rejects it."""
        current = self.read()
        if current != value:
            self.path.write_text(f"{value}\n")
            self.previous = current if self.previous is None else self.previous

    def restore(self) -> None:
        if self.previous is not None:
            with contextlib.suppress(OSError):  # the namespace has been deleted, or is no longer accessible
                self.path.write_text(f"{self.previous}\n")
            self.previous = None
