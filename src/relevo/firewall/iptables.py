"""Reads and replaces the tables of ``iptables-legacy``, which nftables does not list.

The kernel returns a table through getsockopt(2), in two steps (linux/netfilter_ipv4/ip_tables.h):

    IPT_SO_GET_INFO       its size, and for each hook the offsets of its first rule and of the policy that ends its rules
    IPT_SO_GET_ENTRIES    all rules, concatenated; each contains its own length
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import socket
import struct
import time
from collections.abc import Iterator
from ctypes import CDLL, addressof, byref, c_uint32, create_string_buffer, get_errno
from pathlib import Path
from typing import Final

from relevo.wire.firewall.xtables import DROP, Info, Table

LOCK_FILE: Final = "/run/xtables.lock"
LOCK_TIMEOUT_S: Final = 1.0
"""The wait delays changes of the data plane, and iptables usually holds the lock for milliseconds."""
_LOCK_POLL_S: Final = 0.01

_PREFIXES: Final = {4: "ip", 6: "ip6"}
_FAMILIES: Final = {4: (socket.AF_INET, socket.IPPROTO_IP), 6: (socket.AF_INET6, socket.IPPROTO_IPV6)}
_TABLES: Final = ("filter", "mangle", "nat", "raw", "security")
_GET_INFO, _GET_ENTRIES = 64, 65
_SET_REPLACE, _SET_ADD_COUNTERS = 64, 65
_NAME_AND_COUNT: Final = struct.Struct("32sI0Q")  # struct ipt_get_entries and struct xt_counters_info
_REPLACE: Final = struct.Struct("32s3I5I5IIP0Q")  # struct ipt_replace
_COUNTERS_SIZE: Final = 16


class LegacyIptables:
    """The tables of this network namespace. Their list needs root or the file's group, so it is opened early and kept open."""

    def __init__(self) -> None:
        self._lists: dict[int, int] = {}
        for version, prefix in _PREFIXES.items():
            with contextlib.suppress(OSError):  # no such tables yet, or no permission
                # thread-self, because this thread may be in another network namespace than the process (/proc/self/net).
                self._lists[version] = os.open(f"/proc/thread-self/net/{prefix}_tables_names", os.O_RDONLY | os.O_CLOEXEC)

    def present(self) -> bool:
        return any(map(self._has_tables, _PREFIXES))

    def has_unlisted_tables(self) -> bool:
        return any(self._has_tables(version) for version in _PREFIXES if version not in self._lists)

    def _has_tables(self, version: int) -> bool:
        if version in self._lists:
            return bool(self._names(version))
        prefix = _PREFIXES[version]
        if not Path(f"/sys/module/{prefix}_tables").exists():  # a kernel with built-in tables gives no indication of their use
            return Path(f"/proc/thread-self/net/{prefix}_tables_names").exists()
        # Without the list, a loaded module is the best indication, although another namespace may be using it.
        return any(Path(f"/sys/module/{prefix}table_{table}").exists() for table in _TABLES)

    def hooks_in_use(self, table: str) -> set[int]:
        """Return the hooks that have rules or a drop policy. Raise ``OSError`` if the table cannot be read."""
        hooks: set[int] = set()
        for version in self.versions_with(table):
            info = _info(version, table)
            hooks.update(hook for hook in info.hooks() if info.rules_at(hook) or _has_drop_policy(version, table, hook))
        return hooks

    def versions_with(self, table: str) -> list[int]:
        """Return the IP versions that have a table. Querying any other version for it would make the kernel create the table."""
        return [version for version in self._lists if table in self._names(version)]

    def _names(self, version: int) -> list[str]:
        # Reading from offset 0 makes the kernel regenerate the list.
        return os.pread(self._lists[version], 256, 0).decode().split()

    def close(self) -> None:
        while self._lists:
            os.close(self._lists.popitem()[1])


class XtablesLock:
    """The lock that iptables holds between reading and replacing a table. Only root can open it.

    Without it, the kernel still rejects the replacement of a table whose number of rules has changed meanwhile.
    """

    def __init__(self) -> None:
        self._descriptor: int | None = None

    def open(self) -> None:
        self.close()
        with contextlib.suppress(OSError):  # /run is read-only
            self._descriptor = os.open(LOCK_FILE, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)

    @contextlib.contextmanager
    def held(self) -> Iterator[None]:
        if self._descriptor is None:
            yield
            return
        deadline = time.monotonic() + LOCK_TIMEOUT_S
        while not _try_lock(self._descriptor):
            if time.monotonic() > deadline:
                raise OSError(errno.EAGAIN, f"another program holds {LOCK_FILE}")
            time.sleep(_LOCK_POLL_S)
        try:
            yield
        finally:
            fcntl.flock(self._descriptor, fcntl.LOCK_UN)

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


def read_table(version: int, name: str) -> Table:
    """Return a table, which the kernel creates if necessary. Raise ``OSError``, with EAGAIN if it changes meanwhile."""
    info = _info(version, name)
    reply = _getsockopt(version, _GET_ENTRIES, _NAME_AND_COUNT.pack(info.name, info.size), extra_bytes=info.size)
    return Table(version, info, reply[_NAME_AND_COUNT.size :])


def _has_drop_policy(version: int, name: str, hook: int) -> bool:
    table = read_table(version, name)
    offset = table.info.underflow[hook]
    _, policy = next(table.entries(range(offset, offset + 1)))
    return policy.verdict == DROP


def replace_table(old: Table, new: Table) -> None:
    """Replace a table atomically, and keep the counters of its entries. Raise ``OSError`` on failure."""
    info = new.info
    old_counters = create_string_buffer(old.info.num_entries * _COUNTERS_SIZE)  # the kernel requires room for them
    layout = (info.valid_hooks, info.num_entries, info.size, *info.hook_entry, *info.underflow)
    header = _REPLACE.pack(info.name, *layout, old.info.num_entries, addressof(old_counters))
    counters = b"".join(bytes(entry.header.counters) for _, entry in new.entries())
    domain, level = _FAMILIES[new.version]
    with socket.socket(domain, socket.SOCK_DGRAM) as sock:
        sock.setsockopt(level, _SET_REPLACE, header + new.data)
        sock.setsockopt(level, _SET_ADD_COUNTERS, _NAME_AND_COUNT.pack(info.name, info.num_entries) + counters)


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _getsockopt(version: int, option: int, request: bytes, extra_bytes: int = 0) -> bytes:
    """Return the request as filled in by the kernel, followed by ``extra_bytes`` of reply."""
    domain, level = _FAMILIES[version]
    reply = create_string_buffer(request, len(request) + extra_bytes)
    with socket.socket(domain, socket.SOCK_DGRAM) as sock:  # Python's own getsockopt cannot pass a request in
        if CDLL(None, use_errno=True).getsockopt(sock.fileno(), level, option, reply, byref(c_uint32(len(reply)))):
            raise OSError(get_errno(), os.strerror(get_errno()))
    return reply.raw


def _info(version: int, table: str) -> Info:
    return Info.from_buffer_copy(_getsockopt(version, _GET_INFO, bytes(Info(name=table.encode()))))
