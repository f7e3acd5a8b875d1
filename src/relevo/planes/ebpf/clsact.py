"""Programs as filters of traffic control, where the kernel has no TCX links (before 6.6), or where other filters go first.

Such a filter belongs to nobody: it outlives the daemon without a pin, and every tool can delete it.
"""

from __future__ import annotations

import contextlib
import errno
from typing import Final

from relevo.host.network.netlink import ROUTE, NetlinkError, ask_once
from relevo.wire import traffic_control

PRIORITY: Final = traffic_control.PRIORITY


def filters(index: int) -> set[int]:
    """Return the priorities of an interface's filters for incoming packets."""
    return {traffic_control.priority_of(answer) for answer in ask_once(ROUTE, traffic_control.list_filters, index)}


def programs(index: int) -> set[int]:
    """Return the numbers of the programs that these filters run."""
    return {traffic_control.program_of(answer) for answer in ask_once(ROUTE, traffic_control.list_filters, index)} - {0}


def remove_filter(index: int) -> None:
    """Delete our filter from ``clsact``; the qdisc stays, because other tools may use it."""
    with contextlib.suppress(OSError):
        ask_once(ROUTE, traffic_control.delete_filters, index, PRIORITY)


def add_filter(index: int, program: int) -> None:
    """Attach ``program`` as a ``clsact`` filter; the qdisc is added if it is missing. ``OSError`` with the kernel's reason."""
    try:
        ask_once(ROUTE, traffic_control.add_clsact, index)
    except NetlinkError as error:
        if error.errno != errno.EEXIST:  # another tool has added it, or we have
            raise OSError(error.errno, f"clsact: {error.strerror}") from error
    try:
        ask_once(ROUTE, traffic_control.put_filter, index, PRIORITY, program, "relevo")
    except NetlinkError as error:
        raise OSError(error.errno, f"filter: {error.strerror}") from error
