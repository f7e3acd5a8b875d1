"""Temporary values of ``expire_nodest_conn``. The sysctl has three effects, on the services of all programs:

- The removal of any server deletes the entries of all removed servers (since Linux 5.9).
- A packet for a removed server deletes its entry, so the host resets the client.
- A SYN that matches an entry of a server with weight 0 is scheduled again, even with persistence.

It has only the last two if it is off during every change of the table.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from relevo.host.network.original_settings import OriginalSettings
from relevo.model.sysctls import EXPIRE_NODEST_CONN

_RECORDED: Final = f"overridden {EXPIRE_NODEST_CONN.name}"


class NodestSysctl:
    """All calls need the lock of the table."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / EXPIRE_NODEST_CONN.name
        self._record = OriginalSettings()

    @property
    def is_set_by_administrator(self) -> bool:
        try:
            return self._permanent_value() != "0"
        except OSError:
            return False

    def override(self, value: int | None) -> bool:
        """Set a temporary value, or with ``None`` the administrator's. Return whether that has succeeded."""
        if value is None and self._record.get(_RECORDED) is None:
            return True
        try:
            permanent = self._permanent_value()
            wanted = permanent if value is None else str(value)
            self._record.set(_RECORDED, permanent)
            self._path.write_text(wanted, encoding="ascii")
            if wanted == permanent:
                self._record.set(_RECORDED, None)
        except OSError:  # a container's sysctls are read-only
            return False
        return True

    def _permanent_value(self) -> str:
        return self._record.get(_RECORDED) or self._path.read_text(encoding="ascii").strip()
