"""Reads the tables of ``iptables-legacy``, which nftables does not list: which exist, and which hooks have rules.

The kernel returns a table through getsockopt(2), in two steps (linux/netfilter_ipv4/ip_tables.h):

    IPT_SO_GET_INFO       its size, and for each hook the offsets of its first rule and of the policy that ends its rules
    IPT_SO_GET_ENTRIES    all rules, concatenated; each contains its own length
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from ctypes import CDLL, Structure, byref, c_char, c_uint8, c_uint16, c_uint32, c_uint64, create_string_buffer, sizeof
from pathlib import Path
from typing import Final

from relevo.wire.nftables import Source

_FAMILIES: Final = {"ip": (socket.AF_INET, socket.IPPROTO_IP), "ip6": (socket.AF_INET6, socket.IPPROTO_IPV6)}
_TABLES: Final = ("filter", "mangle", "nat", "raw")
_GET_INFO, _GET_ENTRIES = 64, 65
_HOOKS: Final = 5
_INVERTED_SOURCE: Final = 8  # IPT_INV_SRCIP


class _Info(Structure):
    """``struct ipt_getinfo``."""

    _fields_ = [
        ("name", c_char * 32),
        ("valid_hooks", c_uint32),
        ("hook_entry", c_uint32 * _HOOKS),
        ("underflow", c_uint32 * _HOOKS),
        ("num_entries", c_uint32),
        ("size", c_uint32),
    ]

    def rules_at(self, hook: int) -> range:
        """Return the offset range of the rules of a hook, excluding its policy."""
        return range(self.hook_entry[hook], self.underflow[hook]) if self.valid_hooks & (1 << hook) else range(0)


class _GetEntries(Structure):
    """``struct ipt_get_entries``; the kernel writes the rules after it."""

    _fields_ = [("name", c_char * 32), ("size", c_uint32), ("entrytable", c_uint64 * 0)]


def _rule_structure(address_bytes: int, flag_bytes: int) -> type[Structure]:
    """Return the beginning of ``struct ipt_entry`` or ``struct ip6t_entry``, which differ in these sizes only."""

    class Rule(Structure):
        _fields_ = [
            *((name, c_uint8 * address_bytes) for name in ("src", "dst", "smsk", "dmsk")),
            ("interfaces", c_char * 64),
            ("proto", c_uint16),
            ("flags", c_uint8 * flag_bytes),
            ("invflags", c_uint8),
            ("nfcache", c_uint32),
            ("target_offset", c_uint16),
            ("next_offset", c_uint16),
        ]

    return Rule


_RULES: Final = {"ip": _rule_structure(address_bytes=4, flag_bytes=1), "ip6": _rule_structure(address_bytes=16, flag_bytes=2)}


class LegacyIptables:
    """The tables of this network namespace. Only root can open the list of tables, so it is opened early and kept open."""

    def __init__(self) -> None:
        self._lists: dict[str, int] = {}
        for family in _FAMILIES:
            with contextlib.suppress(OSError):  # no such tables yet, or no permission
                # thread-self, because this thread may be in another network namespace than the process (/proc/self/net).
                self._lists[family] = os.open(f"/proc/thread-self/net/{family}_tables_names", os.O_RDONLY | os.O_CLOEXEC)

    def present(self) -> bool:
        return any(map(self._has_tables, _FAMILIES))

    def _has_tables(self, family: str) -> bool:
        if family in self._lists:
            return bool(self._names(family))
        # Without the list, a loaded module is the best indication, although another namespace may be using it.
        return any(Path(f"/sys/module/{family}table_{table}").exists() for table in _TABLES)

    def hooks_in_use(self, table: str) -> set[int]:
        infos = [_info(family, table) for family in self._families_with(table)]
        return {hook for info in infos for hook in range(_HOOKS) if info.rules_at(hook)}

    def sources(self, table: str, hook: int) -> list[Source | None]:
        """Return the source network that each rule at a hook matches; ``None`` where it cannot be determined."""
        return [source for family in self._families_with(table) for source in _sources(family, table, hook)]

    def _families_with(self, table: str) -> list[str]:
        """Return the families that have a table. Querying any other family for it would make the kernel create the table."""
        return [family for family in self._lists if table in self._names(family)]

    def _names(self, family: str) -> list[str]:
        # Reading from offset 0 makes the kernel regenerate the list.
        return os.pread(self._lists[family], 256, 0).decode().split()

    def close(self) -> None:
        while self._lists:
            os.close(self._lists.popitem()[1])


def _getsockopt(family: str, option: int, request: bytes, extra_bytes: int = 0) -> bytes:
    """Return the request as filled in by the kernel, followed by ``extra_bytes`` of reply; empty if the call fails."""
    domain, level = _FAMILIES[family]
    reply = create_string_buffer(request, len(request) + extra_bytes)
    with socket.socket(domain, socket.SOCK_DGRAM) as sock:  # Python's own getsockopt cannot pass a request in
        failed = CDLL(None).getsockopt(sock.fileno(), level, option, reply, byref(c_uint32(len(reply))))
    return b"" if failed else reply.raw


def _info(family: str, table: str) -> _Info:
    reply = _getsockopt(family, _GET_INFO, bytes(_Info(name=table.encode())))
    return _Info.from_buffer_copy(reply) if reply else _Info()


def _sources(family: str, table: str, hook: int) -> Iterator[Source | None]:
    info = _info(family, table)
    offsets = info.rules_at(hook)
    if not offsets:
        return
    reply = _getsockopt(family, _GET_ENTRIES, bytes(_GetEntries(name=info.name, size=info.size)), extra_bytes=info.size)
    if not reply:  # the table has changed meanwhile
        yield None
        return
    offset = offsets.start
    while offset in offsets:
        rule = _RULES[family].from_buffer_copy(reply, sizeof(_GetEntries) + offset)
        yield None if rule.invflags & _INVERTED_SOURCE else Source(bytes(rule.src), bytes(rule.smsk))
        offset += rule.next_offset
