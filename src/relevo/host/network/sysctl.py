"""A setting of the kernel that the daemon changes while it runs, and puts back at its end."""

from __future__ import annotations

import contextlib
from pathlib import Path


class KernelSetting:
    """The file ``path`` below /proc/sys. ``former`` is what it was, ``None`` while it is unchanged."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.former: str | None = None

    def read(self) -> str:
        """Return the present value; ``OSError`` if there is none."""
        return self.path.read_text().strip()

    def change(self, value: str) -> None:
        """Set a value; ``OSError`` if the kernel refuses it."""
        present = self.read()
        if present != value:
            self.path.write_text(f"{value}\n")
            self.former = present if self.former is None else self.former

    def restore(self) -> None:
        """Put the former value back."""
        if self.former is not None:
            with contextlib.suppress(OSError):  # a namespace that has gone, or is not ours any more
                self.path.write_text(f"{self.former}\n")
            self.former = None
