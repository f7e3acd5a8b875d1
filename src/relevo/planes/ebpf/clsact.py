"""Programs as filters of traffic control, where the kernel has no TCX links (before 6.6), or where other filters go first.

Such a filter belongs to nobody: it outlives the daemon without a pin, and every tool can delete it.
"""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Iterator
from typing import Final

from relevo.host.network.netlink import ROUTE, NetlinkError, NetlinkSocket
from relevo.wire import traffic_control
from relevo.wire.netlink import Message

PRIORITY: Final = traffic_control.PRIORITY


@contextlib.contextmanager
def _netlink() -> Iterator[NetlinkSocket]:
    with contextlib.closing(NetlinkSocket(ROUTE)) as sock:
        yield sock


def _listing(index: int) -> list[Message]:
    with _netlink() as sock:
        sequence = sock.next_sequence()
        return sock.converse(traffic_control.list_filters(sequence, index), sequence)


def filters(index: int) -> set[int]:
    """Return the priorities of an interface's filters for incoming packets."""
    return {traffic_control.priority_of(answer) for answer in _listing(index)}


def programs(index: int) -> set[int]:
    """Return the numbers of the programs that these filters run."""
    return {traffic_control.program_of(answer) for answer in _listing(index)} - {0}


def remove_filter(index: int) -> None:
    """Delete our filter from ``clsact``; the qdisc stays, because other tools may use it."""
    with contextlib.suppress(OSError), _netlink() as sock:
        sequence = sock.next_sequence()
        sock.converse(traffic_control.delete_filters(sequence, index, PRIORITY), sequence)


def add_filter(index: int, program: int) -> None:
    """Attach ``program`` as a ``clsact`` filter; the qdisc is added if it is missing. ``OSError`` with the kernel's reason."""
    with _netlink() as sock:
        sequence = sock.next_sequence()
        try:
            sock.converse(traffic_control.add_clsact(sequence, index), sequence)
        except NetlinkError as error:
            if error.errno != errno.EEXIST:  # another tool has added it, or we have
                raise OSError(error.errno, f"clsact: {error.strerror}") from error
        sequence = sock.next_sequence()
        try:
            sock.converse(traffic_control.put_filter(sequence, index, PRIORITY, program, "relevo"), sequence)
        except NetlinkError as error:
            raise OSError(error.errno, f"filter: {error.strerror}") from error
