"""The tables of iptables that are not kept in nftables (``iptables-legacy``): which there are, and which hooks have rules."""

from __future__ import annotations

import contextlib
import ctypes
import os
import socket
from pathlib import Path
from struct import Struct
from typing import Final

_FAMILIES: Final = {"ip": (socket.AF_INET, socket.IPPROTO_IP), "ip6": (socket.AF_INET6, socket.IPPROTO_IPV6)}
_TABLES: Final = ("filter", "mangle", "nat", "raw")
_GET_INFO: Final = 64
_HOOKS: Final = 5
_INFO: Final = Struct(f"=32sI{_HOOKS}I{_HOOKS}III")
"""``ipt_getinfo`` of linux/netfilter_ipv4/ip_tables.h: name, hooks as bits, where the rules of each hook begin, where its policy
is, entries, bytes."""


class Tables:
    """Those of this network namespace. Only root may open their list, so it is opened when this is made."""

    def __init__(self) -> None:
        self._lists: dict[str, int] = {}
        for family in _FAMILIES:
            with contextlib.suppress(OSError):  # no such tables yet, or no right
                # Of this thread, which may be in another network namespace than the process (/proc/self/net).
                self._lists[family] = os.open(f"/proc/thread-self/net/{family}_tables_names", os.O_RDONLY | os.O_CLOEXEC)

    def present(self) -> bool:
        """Return whether there are any now. Without a list, their modules are a hint: another namespace may use them."""
        return any(
            self._names(family)
            if family in self._lists
            else any(Path(f"/sys/module/{family}table_{name}").exists() for name in _TABLES)
            for family in _FAMILIES
        )

    def hooks_in_use(self, table: str) -> set[int]:
        """Return the hooks at which a table has rules. One that is not listed is not asked for: the kernel would make it."""
        return {hook for family in self._lists if table in self._names(family) for hook in _hooks_in_use(family, table)}

    def _names(self, family: str) -> list[str]:
        return os.pread(self._lists[family], 256, 0).decode().split()  # from the beginning: the kernel makes the list anew

    def close(self) -> None:
        """Close the lists."""
        while self._lists:
            os.close(self._lists.popitem()[1])


def _hooks_in_use(family: str, table: str) -> list[int]:
    domain, level = _FAMILIES[family]
    info, size = ctypes.create_string_buffer(table.encode(), _INFO.size), ctypes.c_uint32(_INFO.size)
    with socket.socket(domain, socket.SOCK_DGRAM) as sock:  # Python's getsockopt can give the kernel no name
        if ctypes.CDLL(None).getsockopt(sock.fileno(), level, _GET_INFO, info, ctypes.byref(size)):
            return []
    _, valid, *places = _INFO.unpack(info.raw)
    return [hook for hook in range(_HOOKS) if valid >> hook & 1 and places[hook] != places[_HOOKS + hook]]
