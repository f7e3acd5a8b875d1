"""Sets the configured sysctls of IPVS (``net.ipv4.vs``), and restores those that are no longer configured."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from relevo.host.network.original_settings import OriginalSettings
from relevo.host.network.sysctl import Sysctl as SysctlFile
from relevo.model import Sysctl
from relevo.model.sysctls import EXPIRE_QUIESCENT

_CONFIGURED: Final = "lvs_sysctls"
"""The entry of the record that names the configured sysctls. Other modules change and restore further ones."""


class ConfiguredSysctls:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._originals = OriginalSettings()
        self._expires_quiescent = False

    def set(self, sysctls: Sequence[Sysctl]) -> list[str]:
        """Make ``sysctls`` the configured ones; return a message for each failure."""
        names = [sysctl.name for sysctl in sysctls]
        for name in (self._originals.get(_CONFIGURED) or "").split():
            if name not in names:
                self._file(name).restore()
        self._originals.set(_CONFIGURED, " ".join(names) or None)
        self._expires_quiescent = EXPIRE_QUIESCENT in sysctls
        return [error for sysctl in sysctls if (error := self._change(sysctl))]

    def renew(self) -> None:
        """Set Relevo's default again if this daemon found it set: the daemon that had set it restores it when it stops."""
        file = self._file(EXPIRE_QUIESCENT.name)
        if self._expires_quiescent and file.previous is None:
            with contextlib.suppress(OSError):  # ``set`` has reported it
                file.change("1")

    def _file(self, name: str) -> SysctlFile:
        return SysctlFile(self._directory / name, self._originals)

    def _change(self, sysctl: Sysctl) -> str:
        try:
            self._file(sysctl.name).change(" ".join(map(str, sysctl.values)))
        except FileNotFoundError:
            return f"net.ipv4.vs.{sysctl.name} does not exist in this kernel"
        except OSError as error:
            return f"cannot set net.ipv4.vs.{sysctl}: {error.strerror}"
        return ""
