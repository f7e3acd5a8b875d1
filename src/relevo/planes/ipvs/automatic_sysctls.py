"""The IPVS sysctls that Relevo changes for its own purposes. A value of ``lvs_sysctls`` or of the host takes precedence."""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Collection
from pathlib import Path
from typing import Final

from relevo.host.network.sysctl import Sysctl


class Purpose(enum.Enum):
    PORT_REUSE = enum.auto()
    """With DR and TUN, a closed connection stays in FIN_WAIT. A SYN with its ports must be scheduled again."""
    SYNC = enum.auto()
    """The peers receive a connection when its handshake ends, so that it need not wait for a listing in a handover."""
    SLOW_TRANSFER = enum.auto()
    """The kernel sends every connection that has traffic, because the listing may omit it."""


_KERNEL_DEFAULTS: Final = {"conn_reuse_mode": "1", "sync_refresh_period": "0", "sync_threshold": "3 50"}
_VALUES: Final = {
    Purpose.PORT_REUSE: {"conn_reuse_mode": "2"},
    Purpose.SYNC: {"sync_threshold": "2 50"},
    Purpose.SLOW_TRANSFER: {"sync_refresh_period": "5", "sync_threshold": "0 1"},
}
"""The values of one purpose work only together. A later purpose overrides an earlier one."""


class AutomaticSysctls:
    """All calls need the lock of the table. Nothing is changed before ``configure``."""

    def __init__(self, directory: Path) -> None:
        self._files = {name: Sysctl(directory / name) for name in _KERNEL_DEFAULTS}
        self._unconfigured: list[str] = []
        self._purposes = {Purpose.PORT_REUSE}

    def configure(self, configured: Collection[str]) -> None:
        """Call this after the sysctls of ``lvs_sysctls`` have been set."""
        self._unconfigured = [name for name in self._files if name not in configured]
        self._update()

    def require(self, purpose: Purpose, *, is_required: bool) -> None:
        if is_required != (purpose in self._purposes):
            self._purposes ^= {purpose}
            self._update()

    def restore(self) -> None:
        self._purposes.clear()
        self._update()

    def _update(self) -> None:
        # If the sysctls are read-only, that has been reported for expire_quiescent_template.
        with contextlib.suppress(OSError):
            wanted: dict[str, str] = {}
            for purpose, values in _VALUES.items():
                if purpose in self._purposes and all(map(self._may_change, values)):
                    wanted |= values
            for name in self._unconfigured:
                if name in wanted:
                    self._files[name].change(wanted[name])
                else:
                    self._files[name].restore()

    def _may_change(self, name: str) -> bool:
        if name not in self._unconfigured:
            return False
        original = self._files[name].previous or self._files[name].read()
        return original.split() == _KERNEL_DEFAULTS[name].split()
