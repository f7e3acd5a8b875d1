"""Reads and deletes entries of the kernel's connection tracking table. Failures raise ``OSError``."""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from relevo.host.network.netlink import NETFILTER, NetlinkSocket, request_once
from relevo.wire import conntrack
from relevo.wire.conntrack import Direction, Entry
from relevo.wire.netlink import Message

SYSCTLS: Final = Path("/proc/sys/net/netfilter")


class Usage(NamedTuple):
    entries: int
    limit: int
    """0 means no limit."""


def usage() -> Usage:
    return Usage(*(int((SYSCTLS / name).read_text(encoding="ascii")) for name in ("nf_conntrack_count", "nf_conntrack_max")))


def find(directions: Iterable[Direction]) -> list[Entry]:
    """Return the entries that exist."""
    return list(conntrack.read_entries(_request_each(conntrack.get_entry, directions)))


def delete(directions: Iterable[Direction]) -> None:
    list(_request_each(conntrack.delete_entry, directions))


def unanswered_without_snat() -> list[Entry]:
    entries = conntrack.read_entries(request_once(NETFILTER, conntrack.list_unanswered_without_snat))
    return [entry for entry in entries if entry.is_unanswered_without_snat]


def _request_each(encode: Callable[[int, Direction], bytes], directions: Iterable[Direction]) -> Iterator[Message]:
    with contextlib.closing(NetlinkSocket(NETFILTER)) as sock:
        for direction in directions:
            try:
                yield from sock.request(encode, direction)
            except OSError as error:
                if error.errno != errno.ENOENT:
                    raise
