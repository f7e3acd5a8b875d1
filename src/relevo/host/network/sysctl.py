"""A sysctl that the daemon changes while it runs and restores at shutdown."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

from relevo.host.network.original_settings import OriginalSettings

NETWORK_SYSCTLS: Final = "/proc/sys/net/"


class Sysctl:
    """The file ``path`` below /proc/sys. Its original value survives the process (``original_settings``)."""

    def __init__(self, path: Path, originals: OriginalSettings | None = None) -> None:
        self.path = path
        self._originals = originals or OriginalSettings()

    @property
    def previous(self) -> str | None:
        """The original value, or ``None`` while the sysctl is unchanged."""
        return self._originals.get(str(self.path))

    def read(self) -> str:
        """Return the current value. Raises ``OSError`` if the setting does not exist."""
        return self.path.read_text().strip()

    def change(self, value: str) -> None:
        """Set the value. Raises ``OSError`` if the kernel rejects it."""
        current, previous = self.read(), self.previous
        if current.split() == value.split():
            return
        if previous is None:
            self._originals.set(str(self.path), current)
        try:
            self.path.write_text(f"{value}\n")
        except OSError:
            self._originals.set(str(self.path), previous)
            raise

    def keep(self) -> None:
        """Leave the current value in place, also at shutdown."""
        self._originals.set(str(self.path), None)

    def restore(self) -> None:
        if self.previous is not None:
            with contextlib.suppress(OSError):  # the namespace has been deleted, or is no longer accessible
                self.path.write_text(f"{self.previous}\n")
            self._originals.set(str(self.path), None)


def restore_recorded() -> None:
    """Restore every sysctl in this process's record. A less privileged process may have written it, so the paths are checked."""
    for path in map(Path, OriginalSettings().names(NETWORK_SYSCTLS)):
        if ".." not in path.parts:
            Sysctl(path).restore()
