"""A sysctl that the daemon changes while it runs and restores at shutdown."""

from __future__ import annotations

import contextlib
from pathlib import Path


class KernelSetting:
    """The file ``path`` below /proc/sys. ``former`` is the original value, or ``None`` while it is unchanged."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.former: str | None = None

    def read(self) -> str:
        """Return the current value. Raises ``OSError`` if the setting does not exist."""
        return self.path.read_text().strip()

    def change(self, value: str) -> None:
        """Set the value. Raises ``OSError`` if the kernel rejects it."""
        present = self.read()
        if present != value:
            self.path.write_text(f"{value}\n")
            self.former = present if self.former is None else self.former

    def restore(self) -> None:
        """Restore the original value."""
        if self.former is not None:
            with contextlib.suppress(OSError):  # the namespace has been deleted, or is no longer accessible
                self.path.write_text(f"{self.former}\n")
            self.former = None
