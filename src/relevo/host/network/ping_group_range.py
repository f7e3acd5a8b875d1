"""Who may send ICMP echo requests without privilege: groups in a range, which is empty in a new network namespace (icmp(7))."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from relevo.errors import HostError
from relevo.host.network.sysctl import KernelSetting

SETTING: Final = Path("/proc/sys/net/ipv4/ping_group_range")
"""It is for IPv6 too."""


class EchoRange:
    """Widens the range while it is needed, and puts it back."""

    def __init__(self) -> None:
        self._setting = KernelSetting(SETTING)

    def allow(self, group: int) -> str:
        """Let a group send echo requests; return what was done, empty if nothing was needed. ``HostError`` if it cannot."""
        try:
            text = self._setting.read()
            first, last = map(int, text.split())
            if first <= group <= last:
                return ""
            if first > last:  # "1 0", which allows nobody
                first = last = group
            self._setting.change(f"{min(first, group)}\t{max(last, group)}")
        except (OSError, ValueError) as error:
            raise HostError(f"{SETTING} does not allow echo requests of group {group}, and cannot be changed: {error}") from error
        return f"PING_CHECK: {SETTING} was {' '.join(text.split())}, and allows group {group} now, until the stop"

    def restore(self) -> None:
        """Put the former range back."""
        self._setting.restore()
